"""Random edits of generated projects, in real processes (`edit_oracle.py`)."""

import pytest

from tests.cache.edit_oracle import EDITS, run
from tests.support.seeds import run_seed
from tests.support.tiers import scaled


@pytest.mark.slow
@pytest.mark.timeout(scaled(180, 3600))
def test_no_edit_gives_a_stale_result_and_an_unchanged_project_hits():
    found = run(run_seed(), scaled(len(EDITS), 2000))
    assert (dict(found.stale), dict(found.needless_misses)) == ({}, {})
