"""`allkeys-density` learns which keys come back, and its marks and counters are only advice."""

import os
import random
import time
from collections.abc import Iterable, Iterator

import pytest

from shmcache import _engine
from tests.engine.regions import Regions, execute, regions, settle

LIMIT_BYTES = 1 << 20
VALUE = b"v" * 960
CAPACITY = 950
"""About so many such values fit."""
POLICY_AT, MARK_MODE_AT, MARK_CLOCK_AT = 328, 152, 160
COUNTERS_AT, CLIENTS_AT, MARKS_AT = 256, 4096, 4096 + 1024 * 64


@pytest.fixture
def made() -> Iterator[Regions]:
    with regions() as found:
        yield found


@pytest.fixture
def owner(made: Regions) -> _engine.Owner:
    return made.create(LIMIT_BYTES, policy="allkeys-density")


def names(prefix: str, count: int) -> list[bytes]:
    return [f"{prefix}:{number}".encode() for number in range(count)]


def write(owner: _engine.Owner, keys: Iterable[bytes], value: bytes = VALUE) -> None:
    assert set(execute(owner, [("SET", key, value) for key in keys])) <= {"OK"}


def read_through(owner: _engine.Owner, reader: _engine.Reader, keys: list[bytes]) -> float:
    """Read from shared memory, write what is missing, and return the hit ratio."""
    misses = 0
    for start in range(0, len(keys), 10):
        some = keys[start : start + 10]
        missing = [key for key, value in zip(some, reader.mget(some), strict=True) if value is None]
        write(owner, missing)
        misses += len(missing)
    return 1 - misses / len(keys)


def test_a_loop_gets_half_of_the_optimal_hits(made, owner):
    """The best policy hits two thirds of a loop of 1.5 times the cache, and LRU nothing."""
    reader, loop = made.reader(), names("loop", CAPACITY * 3 // 2)
    # With about one hash seed in a hundred, the policy needs more than five rounds to learn the loop.
    ratios = [read_through(owner, reader, loop) for _ in range(12)]
    assert sum(ratios[-3:]) / 3 > 1 / 3
    assert owner.stats()["refaults"] > CAPACITY


def test_keys_that_come_back_outlive_those_that_do_not(made, owner):
    """They come back after more than a turnover, which is too late for LRU."""
    reader, regular = made.reader(), names("regular", CAPACITY // 3)
    for round_ in range(8):
        ratio = read_through(owner, reader, regular)
        write(owner, names(f"once{round_}", CAPACITY))
    assert ratio > 0.6


def test_large_values_go_before_small_ones(owner):
    small = names("small", 500)
    write(owner, small, b"v")
    write(owner, names("large", 150), VALUE * 10)
    assert owner.stats()["evicted"] > 40
    assert owner.command("EXISTS", *small) > 480


def test_a_large_collection_counts_whole_unless_it_is_in_use(owner):
    for key in ("idle", "busy"):
        owner.command("SADD", key, *names("member", 2000))
    for round_ in range(150):
        assert owner.command("SISMEMBER", "busy", "member:0")
        write(owner, names(f"new{round_}", 10))
        if round_ % 10 == 0:
            owner.command("MGET", *(f"new{earlier}:0" for earlier in range(round_ + 1)))
    assert not owner.command("EXISTS", "idle")


def test_a_value_in_use_outlives_smaller_keys_that_are_used_less(made, owner):
    """Its mark counts one hit a tick: ten times a small key's hits, for a hundred times its size."""
    rng, reader, small = random.Random(1), made.reader(), names("small", 16_000)
    write(owner, [b"hot"], VALUE * 10)
    for _ in range(200):
        keys = rng.sample(small, 200)
        write(
            owner,
            [key for key, value in zip(keys, reader.mget(keys), strict=True) if value is None],
            b"v" * 64,
        )
        assert reader.get(b"hot")
    assert owner.stats()["evicted"] > 5000


def test_a_large_value_stays_while_it_is_new(owner):
    write(owner, names("old", 2 * CAPACITY))
    kept = 0
    for round_ in range(20):
        owner.command("SET", "large", VALUE * 10)
        write(owner, names(f"new{round_}", 10))
        kept += owner.command("DEL", "large")
    assert kept >= 18


def test_ghosts_count_against_the_limit_and_yield_to_a_value(owner):
    def ghost_bytes() -> int:
        stats = owner.stats()
        return stats["used_bytes"] - stats["heap_used_bytes"] - stats["index_bytes"] * 9 // 8

    write(owner, names("first", CAPACITY // 2))
    assert ghost_bytes() == 0
    write(owner, names("small", 12_000), b"v" * 60)
    assert LIMIT_BYTES // 64 <= ghost_bytes() <= LIMIT_BYTES // 32
    assert owner.stats()["used_bytes"] <= LIMIT_BYTES
    assert owner.command("SET", "all", bytes(LIMIT_BYTES - 28_000)) == "OK"
    owner.command("FLUSHALL")
    assert ghost_bytes() == 0


def test_marks_tell_uses_and_idle_time(made, owner):
    write(owner, [b"read", b"unread", b"polled"])
    reader = made.reader()
    for round_ in range(3):
        # Two ticks or more, so that the sweep passes the key's bucket between the reads.
        write(owner, names(f"new{round_}", 100 << round_), b"v" * 100)
        reader.get(b"read")
    assert [owner.command("OBJECT", "FREQ", key) for key in ("read", "unread")] == [3, 0]
    time.sleep(1.05)
    began = time.time()
    reader.get(b"polled")
    assert owner.command("OBJECT", "IDLETIME", "unread") >= 1
    assert all(owner.command("OBJECT", "IDLETIME", key) <= time.time() - began for key in ("read", "polled"))


def test_marks_of_another_policy_are_cleared(made):
    owner, keys = made.create(LIMIT_BYTES, policy="allkeys-lfu"), names("key", 3000)
    write(owner, keys, b"v")
    owner.configure(policy="allkeys-density")
    assert set(execute(owner, [("OBJECT", "FREQ", key) for key in keys])) == {0}


def test_an_earlier_release_finds_lru_in_the_header(made, owner):
    """It would take an unknown policy for `noeviction`. It stores the clock's low byte, which means LRU."""
    assert (
        os.pread(made.data, 8, POLICY_AT) == os.pread(made.data, 8, MARK_MODE_AT) == (1).to_bytes(8, "little")
    )
    assert made.attach().stats()["policy"] == "allkeys-density"
    os.pwrite(made.data, bytes(7), MARK_CLOCK_AT + 1)
    assert made.attach().stats()["policy"] == "allkeys-lru"


def test_random_marks_and_counters_do_no_harm(made, owner):
    rng, reader = random.Random(1), made.reader()
    for round_ in range(30):
        os.pwrite(made.hints, rng.randbytes(CLIENTS_AT - COUNTERS_AT), COUNTERS_AT)
        os.pwrite(made.hints, rng.randbytes(owner.stats()["buckets"] * 8), MARKS_AT)
        values = {key: key * 80 for key in names(f"key{round_}", 100)}
        for key, value in values.items():
            owner.command("SET", key, value)
            assert reader.get(key) == value
        assert all(reader.get(key) in (None, value) for key, value in values.items())
        assert owner.stats()["used_bytes"] <= LIMIT_BYTES
    assert owner.stats()["evicted"] > 1000
    settle(owner)
    owner.verify()
