"""The order of large collections counts against the limit, by the same rule in every owner."""

import gc
from collections.abc import Iterator

import psutil
import pytest

from shmcache import _engine
from shmcache.cli.bench.common.region import key_of
from shmcache.cli.bench.memory.memory_types import TYPES
from tests.engine.regions import Regions, execute, regions, settle

MB = 1 << 20


@pytest.fixture
def made() -> Iterator[Regions]:
    with regions() as found:
        yield found


def anonymous_bytes() -> int:
    gc.collect()
    info = psutil.Process().memory_info()
    return int(info.rss - info.shared)


def counted_bytes(owner: _engine.Owner) -> int:
    stats = owner.stats()
    return int(stats["used_bytes"] - stats["heap_used_bytes"] - stats["index_bytes"] * 9 // 8)


@pytest.mark.parametrize("kind", [kind for kind in TYPES if "strings" not in kind])
def test_orders_count_the_same_after_a_restart_and_nothing_after_deletion(made: Regions, kind: str) -> None:
    owner, keys = made.create(), [key_of(number) for number in range(5)]
    execute(owner, [command for key in keys for command in TYPES[kind](key)])
    counted = counted_bytes(owner)
    assert counted > 16 * owner.stats()["parts"] + 100 * len(keys)
    owner.close()
    owner = made.attach()
    # It needs the orders before the walk has found them.
    assert owner.command("MEMORY", "USAGE", keys[0], "SAMPLES", 0) > counted // len(keys)
    owner.verify()
    assert counted_bytes(owner) == counted
    owner.command("DEL", *keys)
    settle(owner)
    assert counted_bytes(owner) == 0


def test_the_memory_of_orders_goes_back_from_between_those_that_stay(made: Regions) -> None:
    owner, members = made.create(64 * MB), ["a", *range(149)]
    for key in range(1200):
        owner.command("SADD", key, *members)
    counted, taken = counted_bytes(owner), anonymous_bytes()
    owner.command("DEL", *(key for key in range(1200) if key % 4))
    settle(owner)
    assert taken - anonymous_bytes() > 0.85 * (counted - counted_bytes(owner)) > 2 * MB
    assert owner.verify()["keys"] == 300


def test_a_write_during_the_walk_after_an_attach_evicts_only_what_it_needs(made: Regions) -> None:
    owner = made.create(2 * MB, policy="allkeys-lru")
    for key in range(200):
        owner.command("SADD", key, "a", *range(199))
    keys = owner.stats()["keys"]
    owner.close()
    owner = made.attach()
    execute(owner, [("SET", f"new:{number}", bytes(1000)) for number in range(50)])
    assert owner.verify()["keys"] > keys
