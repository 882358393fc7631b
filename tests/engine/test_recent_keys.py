"""The promise of `allkeys-density`: a key that was used recently is evicted only if no other key can be."""

import itertools
import random
from collections import deque
from collections.abc import Iterator

import pytest

from shmcache import _engine
from tests.engine.regions import Regions, execute, regions

LIMIT_BYTES = 2 << 20
RECENT_BYTES = LIMIT_BYTES // 5


class Traffic:
    """Reads keys of a Zipf distribution from shared memory, and writes those that are missing."""

    def __init__(self, made: Regions, value_bytes: int = 300) -> None:
        self.owner: _engine.Owner = made.create(LIMIT_BYTES, policy="allkeys-density")
        self.reader = made.reader()
        self._value, self._chance = bytes(value_bytes), random.Random(1)
        self._keys = [b"key:%d" % number for number in range(10 * LIMIT_BYTES // value_bytes)]
        self._weights = list(itertools.accumulate(rank**-0.8 for rank in range(1, len(self._keys) + 1)))
        self.add(3 * LIMIT_BYTES)

    def add(self, wanted_bytes: int) -> None:
        """Go on until keys and values of at most so many bytes were written."""
        count = wanted_bytes // (len(self._value) + len(self._keys[-1]))
        while count:
            keys = self._chance.choices(self._keys, cum_weights=self._weights, k=50)
            missing = [key for key, value in zip(keys, self.reader.mget(keys), strict=True) if value is None]
            execute(self.owner, [("SET", key, self._value) for key in missing[:count]])
            count -= len(missing[:count])


@pytest.fixture
def traffic() -> Iterator[Traffic]:
    with regions() as made:
        yield Traffic(made)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("value_bytes", [20, 2000, 10_000])
def test_a_key_outlives_the_promised_writes_after_it_was_written(traffic: Traffic, value_bytes: int) -> None:
    steps, sessions, lost = 10, deque[str](), 0
    for number in range(110):
        sessions.append(f"session:{number}")
        traffic.owner.command("SET", sessions[-1], bytes(value_bytes))
        traffic.add(RECENT_BYTES // steps - value_bytes - len(sessions[-1]))
        if len(sessions) == steps:
            lost += 1 - traffic.owner.command("DEL", sessions.popleft())
    assert lost <= 1


def test_a_collection_outlives_them_after_each_use(traffic: Traffic) -> None:
    traffic.owner.command("SADD", "set", *range(2000))
    for _ in range(10):
        traffic.add(RECENT_BYTES)
        assert traffic.owner.command("SINTERCARD", 1, "set") == 2000


def test_the_window_counts_bytes_not_keys() -> None:
    """Tiny keys worth a fifth of the memory outnumber the keys of the full shard many times."""
    with regions() as made:
        traffic = Traffic(made, value_bytes=4000)
        sessions = [f"session:{number}" for number in range(5)]
        execute(traffic.owner, [("SET", key, bytes(10_000)) for key in sessions])
        evicted = traffic.owner.stats()["evicted"]
        execute(
            traffic.owner, [("SET", number, bytes(20)) for number in range((RECENT_BYTES - 50_000) // 40)]
        )
        assert traffic.owner.stats()["evicted"] > evicted + 20
        assert traffic.owner.command("EXISTS", *sessions) == len(sessions)


def test_a_few_idle_keys_go_before_many_recent_ones() -> None:
    """The recent keys are larger, so each would rank below every idle one."""
    with regions() as made:
        owner, reader = made.create(LIMIT_BYTES, policy="allkeys-density"), made.reader()
        recent = [b"recent:%d" % number for number in range(2500)]
        execute(owner, [("SET", key, bytes(480)) for key in recent])
        for start in range(0, 3000, 20):
            reader.mget(recent)
            execute(owner, [("SET", number, bytes(400)) for number in range(start, start + 20)])
        assert owner.stats()["evicted"] > 1000
        assert owner.command("EXISTS", *recent) >= 0.99 * len(recent)


def test_a_large_value_that_is_read_four_times_a_turnover_stays(traffic: Traffic) -> None:
    hits = []
    for _ in range(24):
        hits.append(traffic.reader.get(b"large") is not None)
        if not hits[-1]:
            traffic.owner.command("SET", "large", bytes(100_000))
        traffic.add(LIMIT_BYTES // 4)
    assert sum(hits[4:]) >= 19, hits
