"""`shmcache bench scaling` runs every one of its commands."""

import pytest

from shmcache.cli.bench.commands.scaling_cases import CASES
from shmcache.cli.bench.commands.scaling_rows import run


@pytest.mark.slow
def test_every_row_is_measured():
    names = [name for name, case in CASES.items() if not case.is_full] + ["MSET-full"]
    rows = run(200, [2], ["allkeys-density"], names)
    assert [row.work for row in rows] == names
    assert all(row.value > 0 for row in rows)
