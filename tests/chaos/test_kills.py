"""`kill -9` of workers, routers, supervisors and clients, at random moments and under load."""

import json
import os
from collections.abc import Iterator
from typing import Any

import pytest

from tests.chaos.accounts import check_accounts, check_contents
from tests.chaos.crowd import Crowd
from tests.chaos.killer import Killer
from tests.support.instance import RunningInstance, running_instance
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

SHARDS = scaled(2, 16)
SECONDS = float(os.environ.get("CHAOS_S", scaled(6, 3600)))


@pytest.fixture
def instance() -> Iterator[RunningInstance]:
    # Nothing may be evicted, and the regions are looked at after the end.
    with running_instance(workers=SHARDS, memory="256MB", policy="noeviction", ephemeral=False) as running:
        yield running


def attack(instance: RunningInstance, seconds: float) -> dict[str, Any]:
    """Writers and readers at work, a killer among them; then the reckoning. Returns what was counted."""
    seed = run_seed()
    print(f"seed {seed}")
    with Crowd(instance) as crowd:
        crowd.wait_busy()
        killer = Killer(instance, crowd, seed)
        killer.run(seconds)
        counted = crowd.stop()
        print(killer.summary(), json.dumps(counted), sep="\n")
        keys = check_contents(instance, crowd)
        instance.stop()
        check_accounts(instance.name, SHARDS, keys)
    assert counted["acknowledged"] > 100
    assert counted["reads"] > 100
    return counted


@pytest.mark.slow
@pytest.mark.timeout(SECONDS + 300)
def test_kills_under_load(instance: RunningInstance) -> None:
    """No acknowledged write is lost, no value is read that was not written, counters count once, transactions
    are whole, the instance heals each time, and the memory accounts add up at the end.
    """
    attack(instance, SECONDS)
