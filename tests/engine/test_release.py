"""The limit bounds the memory that a shard takes, and free memory goes back to the system."""

import contextlib
import itertools
import os
import random
import subprocess
import time

import msgpack
import pytest

from shmcache import _engine
from tests.engine.damage import Regions
from tests.engine.releasing import releasing_shard
from tests.support.instance import wait_until

MB = 1 << 20
BATCH = 250


@pytest.fixture
def regions():
    with contextlib.closing(Regions.anonymous()) as regions:
        yield regions


def blocks(regions):
    """Bytes that the kernel has given to data and hints."""
    return sum(os.fstat(fd).st_blocks * 512 for fd in (regions.data, regions.hints))


def settle(owner):
    while owner.tick():
        pass


def run(owner, commands):
    commands = list(commands)
    for start in range(0, len(commands), BATCH):
        results = msgpack.unpackb(owner.execute(msgpack.packb(commands[start : start + BATCH])))
        assert not any(isinstance(result, msgpack.ExtType) for result in results)


def scatter(owner, count, sizes, kept_one_in):
    """Write `count` keys and delete all but a random part of them. Returns that part."""
    chance = random.Random(0)
    values = {b"%d" % number: bytes([number % 251]) * chance.choice(sizes) for number in range(count)}
    run(owner, (("SET", key, value) for key, value in values.items()))
    kept = {key: value for key, value in values.items() if chance.randrange(kept_one_in) == 0}
    run(owner, (("DEL", key) for key in values if key not in kept))
    return kept


def assert_holds(regions, owner, values):
    reader = regions.reader()
    assert all(reader.get(key) == value for key, value in values.items())
    assert owner.verify()["keys"] == len(values)


def changing_sizes(regions, limit, policy, phases):
    """Write 1.2 times the limit in each range of sizes. Returns the most memory that was taken."""
    owner = regions.create(limit, capacity_bytes=4 * limit, policy=policy)
    numbers, chance, peak = itertools.count(), random.Random(0), 0
    for sizes in phases:
        mean_bytes = (sizes.start + sizes.stop) // 2 + 40
        count = max(1, limit // 128 // mean_bytes)
        for _ in range(int(1.2 * limit / mean_bytes / count)):
            run(owner, (("SET", next(numbers), bytes(chance.choice(sizes))) for _ in range(count)))
            peak = max(peak, blocks(regions))
            settle(owner)
        stats = owner.stats()
        assert stats["used_bytes"] > 0.9 * limit and stats["taken_bytes"] <= limit * 33 // 32
    owner.verify()
    return peak


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["allkeys-lru", pytest.param("allkeys-random", marks=pytest.mark.slow)])
def test_the_bound_holds_while_value_sizes_change(regions, policy):
    phases = range(13_000, 13_001), range(200, 201), range(300, 3000), range(20_000, 200_000), range(400, 401)
    assert changing_sizes(regions, 32 * MB, policy, phases) <= 1.05 * 32 * MB


def test_a_shard_that_cannot_evict_keeps_its_bound_and_takes_all_that_fits(regions):
    owner = regions.create(16 * MB, capacity_bytes=64 * MB)
    scatter(owner, 30_000, [450], 2)
    for number in itertools.count():
        try:
            owner.command("SET", f"other:{number}", bytes(30_000 if number % 50 == 0 else 2000))
        except _engine.CommandError:
            break
    assert owner.stats()["used_bytes"] > 16 * MB - 40_000
    assert blocks(regions) <= 1.05 * 16 * MB


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    "sizes", [[8], [100, 700, 5000], [300, 20_000, 60_000]], ids=["tiny", "small", "large"]
)
def test_a_lowered_limit_returns_the_memory_between_scattered_keys(regions, sizes):
    owner = regions.create(64 * MB)
    kept = scatter(owner, 60_000 if sizes == [8] else 24 * MB * len(sizes) // sum(sizes), sizes, 10)
    before, stats = blocks(regions), owner.stats()
    limit = stats["heap_used_bytes"] + MB // 2
    owner.configure(memory_bytes=limit)
    settle(owner)
    stats = owner.stats()
    assert stats["held_bytes"] <= limit + 4096 and stats["evicted"] == 0
    assert blocks(regions) <= limit * 33 // 32 + MB // 4
    assert stats["released_bytes"] >= before - blocks(regions) > before // 2
    assert_holds(regions, owner, kept)


def test_the_next_owner_knows_the_holes_and_returns_what_was_left(regions):
    owner = regions.create(64 * MB)
    run(owner, (("SET", number, bytes(300)) for number in range(40_000)))
    owner.command("FLUSHALL")
    owner.configure(memory_bytes=8 * MB)
    settle(owner)
    owner.configure(memory_bytes=64 * MB)
    run(owner, (("SET", number, b"") for number in range(60_000)))
    owner.command("FLUSHALL")
    before = owner.stats()["taken_bytes"]
    owner = regions.attach()
    settle(owner)
    assert owner.stats()["taken_bytes"] == pytest.approx(before, abs=MB // 16)
    owner.configure(memory_bytes=1)
    settle(owner)
    assert blocks(regions) < MB // 4
    owner.configure(memory_bytes=64 * MB)
    # Reserved at once, not page by page at the first write.
    owner.command("SET", "key", "value")
    assert blocks(regions) >= owner.stats()["taken_bytes"] > MB
    assert_holds(regions, owner, {b"key": b"value"})


def test_a_value_that_cannot_fit_is_refused_at_once_in_a_heap_with_holes(regions):
    owner = regions.create(64 * MB, policy="allkeys-lru")
    kept = scatter(owner, 12_000, [2000], 4)
    owner.configure(memory_bytes=16 * MB)
    settle(owner)
    before = owner.stats()
    with pytest.raises(_engine.CommandError, match="larger than its shard's memory"):
        owner.command("SET", "large", bytes(17 * MB))
    assert all(owner.stats()[name] == before[name] for name in ("evicted", "compactions", "taken_bytes"))
    kept[b"large"] = bytes(9 * MB)
    owner.command("SET", "large", kept[b"large"])
    assert blocks(regions) <= 1.05 * 16 * MB
    assert_holds(regions, owner, kept)


@pytest.mark.slow
def test_memory_goes_back_by_itself_after_expiry(regions):
    owner = regions.create(64 * MB)
    run(owner, (("SET", number, bytes(100), "PX", 100) for number in range(200_000)))
    before, until = blocks(regions), time.monotonic() + 50
    while blocks(regions) > before / 10:
        assert time.monotonic() < until
        time.sleep(0.2)
        settle(owner)


@pytest.mark.slow
def test_the_bound_holds_on_huge_pages(tmp_path):
    mount = ["mount", "-t", "tmpfs", "-o", "size=512m,huge=always", "tmpfs", str(tmp_path)]
    if subprocess.run(mount, capture_output=True).returncode != 0:
        pytest.skip("needs root and a kernel with huge pages for tmpfs")
    try:
        fds = (os.open(tmp_path / name, os.O_RDWR | os.O_CREAT) for name in ("data", "hints", "log"))
        with contextlib.closing(Regions(*fds)) as regions:
            phases = range(400, 401), range(1000, 5000), range(600, 601)
            # The header, the heap, the index and its marks each end in a huge page.
            rounding = 4 * 2 * MB
            assert changing_sizes(regions, 256 * MB, "allkeys-random", phases) <= 264 * MB + rounding
            owner = regions.attach()
            owner.configure(memory_bytes=64 * MB)
            # A tick reports no work while it waits for a grace period.
            wait_until(lambda: settle(owner) or blocks(regions) <= 66 * MB + rounding, what="the release")
    finally:
        subprocess.run(["umount", "--lazy", str(tmp_path)], check=True)


def test_a_transaction_is_refused_whole_if_its_overflow_buckets_get_no_marks():
    """The heap has free pages, but the file system has none."""
    with releasing_shard() as shard:
        shard.owner.configure(policy="noeviction")
        shard.owner.command("FLUSHALL")
        shard.disk.fill()
        with pytest.raises(_engine.CommandError) as refusal:
            shard.owner.command("MSET", *range(3000))
        assert refusal.value.code == "NOSPACE"
        assert shard.owner.verify()["keys"] == 0


def test_a_write_at_the_bound_does_not_wait_for_the_whole_walk_after_an_attach(regions):
    owner = regions.create(64 * MB)
    for number in range(56):
        owner.command("SET", number, bytes(MB))
    owner.command("FLUSHALL")
    owner.configure(memory_bytes=52 * MB)
    owner = regions.attach()
    owner.command("SET", "key", "value")
    assert owner.stats()["rebuilding"]
    # Each size takes another slab, and only a few may exceed the bound.
    run(owner, (("SET", number, bytes(number * 40)) for number in range(1, 9)))
    assert not owner.stats()["rebuilding"]


def test_subkeys_without_a_root_are_freed_if_the_walk_ends_inside_a_transaction(regions):
    owner = regions.create(4 * MB)
    run(owner, [("SADD", "set", *range(1000)), ("SET", "large", bytes(3 * MB))])
    owner = regions.attach()
    owner.command("DEL", "set")
    owner.execute(msgpack.packb([("SET", "other", bytes(2 * MB))]), _engine.FLAG_TRANSACTION)
    assert not owner.stats()["rebuilding"]
    owner.tick()
    settle(owner)
    assert owner.stats()["parts"] == 0
