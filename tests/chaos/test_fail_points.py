"""Workers that die in the middle of a change, at named points of the engine, while clients write and read."""

import json
import os
from pathlib import Path

import pytest

from shmcache import _engine
from tests.chaos.accounts import check_accounts, check_contents, wait_for_expiry
from tests.chaos.crowd import Crowd
from tests.chaos.fail_points import OF_TRANSACTIONS, FailPoints, churn
from tests.support.instance import running_instance
from tests.support.tiers import scaled

SHARDS = scaled(2, 16)
POINTS_MIN = scaled(3, 12)
SECONDS = float(os.environ.get("CHAOS_S", scaled(6, 1800)))


def attack(folder: Path, patch: pytest.MonkeyPatch, seconds: float) -> int:
    """Let workers die for that long under load, then reckon up; returns how many points ended one."""
    patch.setenv("PYTHONPATH", str(folder))
    points = FailPoints(folder, sorted(set(_engine.FAIL_POINTS).difference(OF_TRANSACTIONS)))
    with (
        running_instance(workers=SHARDS, memory="256MB", policy="noeviction", ephemeral=False) as instance,
        Crowd(instance, writers=4, readers=1) as crowd,
    ):
        crowd.wait_busy()
        with churn(instance.url):
            points.attack(instance, seconds)
            # On a slow machine, fewer workers reach their point in that time.
            for _ in range(10):
                if len(points.died_at()) < POINTS_MIN:
                    points.attack(instance, 6)
        counted = crowd.stop()
        died = points.died_at()
        print(f"{died.total()} workers died at {len(died)} points: {dict(died.most_common())}")
        print(f"not reached: {sorted(set(_engine.FAIL_POINTS) - set(died))}", json.dumps(counted), sep="\n")
        wait_for_expiry(instance, crowd)
        keys = check_contents(instance, crowd)
        instance.stop()
        check_accounts(instance.name, SHARDS, keys)
    assert counted["acknowledged"] > 100
    return len(died)


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 300)
def test_workers_die_at_fail_points(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whatever a worker was just changing, the next one repairs it: nothing acknowledged is lost, half a
    transaction is never seen, and the memory accounts add up.
    """
    assert attack(tmp_path, monkeypatch, SECONDS) >= POINTS_MIN
