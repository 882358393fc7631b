"""Generated pairs: if the undecorated calls differ, the memoized calls do too, or raise DataError."""

import collections
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.memoize_pairs import run_pairs
from tests.support.tiers import scaled

ROOT = Path(__file__).resolve().parents[2]


def long(*values):
    return pytest.param(*values, marks=[pytest.mark.long, pytest.mark.timeout(1800)])


def with_outcome(outcome, results):
    return [(seed, names) for seed, names, outcomes in results if outcome in outcomes]


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(250), long(range(1_000, 21_000))], ids=["quick", "long"])
def test_pairs_in_one_process(instance, seeds):
    results = list(run_pairs(instance.url, seeds))
    assert not with_outcome("wrong", results)
    assert not with_outcome("uncached", results)
    counts = collections.Counter(outcome for *_, outcomes in results for outcome in outcomes)
    assert counts["loaded"] > 1.7 * len(seeds), counts


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "count"), [(500, scaled(30, 60)), long(30_000, 5_000)], ids=["quick", "long"]
)
@pytest.mark.needs_server
def test_pairs_in_two_processes(instance, first, count):
    """Processes have different hash seeds. The same call hits; the other call of the pair is right."""

    def run(side, hash_seed):
        command = [sys.executable, "-m", "tests.support.memoize_pairs", instance.url, first, count, side]
        environment = os.environ | {"PYTHONHASHSEED": hash_seed}
        return json.loads(subprocess.check_output(list(map(str, command)), cwd=ROOT, env=environment))

    loaded, again, other = run(0, "1"), run(0, "2"), run(1, "3")
    assert not with_outcome("wrong", loaded + again + other)
    missed = [one for one in with_outcome("loaded", again) if "connection" not in one[1]]
    # A key pattern contains the text of a set, whose order depends on the hash seed.
    assert not [one for one in missed if not ("pattern field" in one[1] and {"set", "frozenset"} & {*one[1]})]
