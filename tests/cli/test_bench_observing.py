"""`shmcache bench observing`."""

import json
import subprocess
import sys

import pytest

from shmcache.cli.bench.host.observing import summary
from tests.support import preloaded
from tests.support.tiers import scaled


@pytest.mark.parametrize(("cost", "verdict"), [(1.005, "yes"), (1.02, "no")])
def test_a_slower_instance_and_a_pause_do_not_move_the_ratio(cost: float, verdict: str):
    found = summary([[(110 * cost, 100)] * 50, [(100 * cost, 110)] * 50 + [(5000, 110)]])
    assert (found["ratio"], found["verdict"]) == (pytest.approx(1 / cost), verdict)
    assert found["mean_ratio"] < 0.9


@pytest.mark.slow
def test_it_runs():
    options = ["--seconds", scaled("1", "2"), "--curve", "--json"]
    words = [sys.executable, "-m", "shmcache.cli", "bench", "observing", *options]
    found = json.loads(preloaded.run(words, stdout=subprocess.PIPE, check=True, timeout=180).stdout)
    assert [0 < row["low"] <= row["ratio"] <= row["high"] for row in found["rows"]] == [True] * 3
    assert set(found["observer_cores"]) == {"top", "scraper", "curve", "metrics process"}
