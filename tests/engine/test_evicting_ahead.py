"""Housekeeping keeps headroom in a shard that has had to evict, and only there."""

import time
from collections.abc import Iterator

import pytest

from shmcache import _engine
from tests.engine.regions import regions, settle

LIMIT_BYTES = 64 << 20
HEADROOM_BYTES = LIMIT_BYTES // 64
VALUE = bytes(200_000)


def free_bytes(owner: _engine.Owner) -> int:
    return LIMIT_BYTES - owner.stats()["used_bytes"]


def write(owner: _engine.Owner, prefix: str, count: int) -> None:
    for number in range(count):
        owner.command("SET", f"{prefix}:{number}", VALUE)


def evicted_by_housekeeping(owner: _engine.Owner) -> int:
    before = owner.stats()["evicted"]
    settle(owner)
    return owner.stats()["evicted"] - before


@pytest.fixture
def owner() -> Iterator[_engine.Owner]:
    """A shard whose data only just fit."""
    with regions() as made:
        owner = made.create(LIMIT_BYTES, policy="allkeys-lru")
        write(owner, "old", 333)
        assert free_bytes(owner) < HEADROOM_BYTES // 2
        yield owner


def test_headroom_is_kept_from_the_first_eviction_on(owner):
    assert evicted_by_housekeeping(owner) == 0
    write(owner, "over", 3)
    assert evicted_by_housekeeping(owner) > 0
    assert HEADROOM_BYTES <= free_bytes(owner) < 2 * HEADROOM_BYTES
    evicted = owner.stats()["evicted"]
    write(owner, "first", 1)
    assert evicted_by_housekeeping(owner) == 0
    write(owner, "more", 3)
    assert owner.stats()["evicted"] == evicted
    assert evicted_by_housekeeping(owner) > 0
    owner.verify()


@pytest.mark.parametrize("change", [{"replica": True}, {"policy": "noeviction"}, {"policy": "volatile-lru"}])
def test_no_headroom_where_nothing_may_be_evicted(owner, change):
    write(owner, "over", 3)
    owner.configure(**change)
    assert evicted_by_housekeeping(owner) == 0


def test_a_value_that_fills_the_shard_is_not_evicted_for_headroom(owner):
    owner.command("SET", "all", bytes(LIMIT_BYTES - 100_000))
    assert evicted_by_housekeeping(owner) == 0
    write(owner, "next", 1)
    assert not owner.command("EXISTS", "all")


def test_a_shard_that_lends_memory_deletes_expired_keys_before_it_evicts():
    with regions() as made:
        owner = made.create(LIMIT_BYTES, policy="allkeys-lru")
        write(owner, "live", 5)
        for number in range(4000):
            owner.command("SET", number, bytes(1000), "PX", 1)
        time.sleep(0.2)
        owner.lower_limit(2 << 20, LIMIT_BYTES, False)
        owner.tick(0)
        settle(owner)
        assert (owner.stats()["keys"], owner.stats()["evicted"]) == (5, 0)
