"""Housekeeping deletes every key soon after its deadline, and none before it."""

import random
import time

import pytest

from shmcache import _engine
from tests.engine.regions import execute, regions, settle

TICK_MS = 128
CLOCK_SLACK_MS = 2
NEVER_MS = 1 << 62
LIFETIMES_MS = (50, 150, 300, 600, 100 * 365 * 86_400_000)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def check(owner: _engine.Owner, deadlines: dict[str, int]) -> None:
    """The clock is read before and after, so a slow machine only makes the limits wider."""
    overdue_ms = now_ms() - TICK_MS - CLOCK_SLACK_MS
    settle(owner)
    stored = owner.stats()["keys"]
    assert stored <= sum(deadline > overdue_ms for deadline in deadlines.values())
    end_ms = now_ms() + CLOCK_SLACK_MS
    assert stored >= sum(deadline > end_ms for deadline in deadlines.values())


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 6))])
def test_deadlines_survive_splits_merges_flushes_and_attaches(seed: int) -> None:
    """The index grows with each burst of writes and shrinks as the keys expire."""
    chance = random.Random(seed)
    deadlines: dict[str, int] = {}
    with regions() as made:
        owner = made.create(16 << 20)
        for event in ("flush", "nothing", "attach"):
            for _ in range(4):
                start_ms = now_ms()
                keys = [f"key:{chance.randrange(6000)}" for _ in range(1000)]
                written = {key: start_ms + chance.randint(1, chance.choice(LIFETIMES_MS)) for key in keys}
                # Equal sizes are overwritten in place.
                execute(
                    owner,
                    [("SET", key, "v" * chance.choice((8, 40)), "PXAT", at) for key, at in written.items()],
                )
                execute(owner, [("SET", key, "v") for key in keys[:20]])
                deadlines |= written | dict.fromkeys(keys[:20], NEVER_MS)
            check(owner, deadlines)
            if event == "flush":
                execute(owner, [("FLUSHALL",)])
                deadlines.clear()
                continue
            if event == "attach":
                owner.close()
                owner = made.attach()
            until_ms = now_ms() + LIFETIMES_MS[-2] + TICK_MS + CLOCK_SLACK_MS
            while now_ms() < until_ms:
                time.sleep(0.05)
                check(owner, deadlines)
            check(owner, deadlines)
        owner.verify()
