"""`shmcache bench scaling` runs every one of its commands."""

import pytest

from shmcache.cli.bench.scaling_cases import CASES
from shmcache.cli.bench.scaling_rows import run


@pytest.mark.slow
def test_every_row_is_measured():
    rows = run(200, [2], ["allkeys-density"], list(CASES))
    assert [row.work for row in rows] == list(CASES)
    assert all(row.value > 0 for row in rows)
