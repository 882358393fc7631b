"""Filling a shard in bulk: an index that is sized in advance, and records that are not logged."""

import uuid
from contextlib import closing, suppress

import pytest

from shmcache import _engine
from shmcache.protocol.shm.replication import ReplicationRegion, Word
from tests.engine.regions import settle, walk
from tests.support.instance import remove_objects

KEYS = 40_000
LIMIT_BYTES = 2 << 20


@pytest.fixture
def source(writers):
    writer = writers()
    for first in range(0, KEYS, 1000):
        writer.command("MSET", *(word for n in range(first, first + 1000) for word in (f"key:{n}", "v" * 60)))
    return writer


def frames(source):
    return walk(source.regions.reader(), 16 << 10)


def buckets(writer):
    return writer.owner.stats()["buckets"]


def test_a_reserved_index_moves_no_entry(source, writers):
    """Each split would read the keys of a bucket again."""
    target = writers()
    steps = 1
    while not target.owner.reserve(KEYS, 0):
        steps += 1
    assert steps > 50
    for records in frames(source):
        target.owner.apply(records)
        target.owner.tick()
        assert buckets(target) == buckets(source)
    assert target.owner.digest() == source.owner.digest()
    target.owner.verify()


def test_reserving_keeps_the_entries(source):
    before = source.owner.digest()
    source.command("SET", "mortal", "v", "PX", 1)
    source.reattach()
    while not source.owner.reserve(4 * KEYS, 0):
        assert source.regions.reader().get("key:7") == b"v" * 60
    source.command("DEL", "mortal")
    assert source.owner.digest() == before
    source.owner.verify()


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_a_wrong_count_costs_no_key(source, writers, policy):
    def keys_that_fit(count):
        owner = writers(LIMIT_BYTES, policy=policy).owner
        owner.reserve(count)
        assert owner.memory[0] <= LIMIT_BYTES // 8
        with suppress(_engine.CommandError):
            for number in range(KEYS):
                owner.command("SET", number, bytes(1000))
        owner.verify()
        return owner.stats()["keys"]

    assert keys_that_fit((1 << 64) - 1) == pytest.approx(keys_that_fit(0), abs=2)


def test_a_load_ends_without_unused_buckets(source, writers):
    target = writers()
    target.owner.begin_load()
    target.owner.reserve(KEYS * 3 // 2)
    for records in frames(source):
        target.owner.apply(records)
    assert target.owner.end_load()
    assert buckets(target) == buckets(source)


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_a_load_keeps_a_collection_that_was_renamed_during_the_snapshot(writers, policy):
    source, target = writers(), writers(LIMIT_BYTES, policy=policy)

    def logged(*command):
        source.command(*command)
        return source.news()

    def fill(key):
        return logged("HSET", key, *(word for number in range(300) for word in (number, bytes(500))))

    records = []
    # Together these are several times the limit.
    for _ in range(100):
        old, renamed, new = fill("{a}now"), logged("RENAME", "{a}now", "{a}before"), fill("{a}now")
        # The snapshot has copied the new value before it reads the log.
        records += [old, new, renamed, new, logged("DEL", "{a}now")]
    target.owner.begin_load()
    for is_last_pass in False, True:
        for one in records:
            target.owner.apply(one, is_logged=False)
        assert target.owner.end_load() == is_last_pass
    settle(source.owner)
    assert (target.command("HLEN", "{a}before"), target.owner.digest()) == (300, source.owner.digest())


@pytest.fixture
def syncing_region():
    name = f"t{uuid.uuid4().hex[:10]}"
    with closing(ReplicationRegion.take(name, 1)) as region:
        region.store(Word.FULL_SYNCS, 1)
        yield region
    remove_objects(name)


def test_a_worker_that_starts_during_a_sync_keeps_a_renamed_collection(writers, syncing_region):
    source, target, records = writers(), writers(replica=True), []
    fill = ("HSET", "{a}now", *(word for number in range(300) for word in (number, bytes(500))))
    for command in fill, ("RENAME", "{a}now", "{a}before"), fill:
        source.command(*command)
        records.append(source.news())
    target.owner.follow_syncs(syncing_region.acks(is_in_cluster=False))
    for at in 0, 2, 1, 2:
        target.owner.apply(records[at])
        settle(target.owner)
    syncing_region.store(Word.FULL_SYNCS, 2)
    assert len(target.command("HKEYS", "{a}before")) == 300


def test_unlogged_records_leave_a_gap_in_the_log(source, writers):
    target = writers(log_bytes=64 << 10)
    for records in frames(source):
        target.owner.apply(records, is_logged=False)
    source.tailer.resume_at_oldest()
    source.news()
    source.command("SET", "key:1", "w" * 60)
    # A group that is too large for the target's ring.
    source.command("MSET", *(word for n in range(2000) for word in (f"key:{n}", "other")))
    source.command("DEL", "key:2")
    target.owner.apply(source.news(), is_logged=False)
    assert 0 < target.owner.log_position < KEYS
    with pytest.raises(_engine.Overtaken):
        target.news()
    target.reattach()
    settle(target.owner)
    assert target.owner.digest() == source.owner.digest()
    target.tailer.resume_at_oldest()
    target.command("SET", "next", "v")
    (record,) = target.records()
    assert record.key == b"next"
    assert record.stamp > source.owner.last_stamp


def test_the_records_before_a_corrupt_one_are_applied(source, writers):
    records = next(frames(source))
    count = len(_engine.decode_records(records))
    target = writers()
    with pytest.raises(_engine.EngineError, match="checksum"):
        target.owner.apply(records[:-1] + b"\1", is_logged=False)
    assert target.owner.stats()["keys"] == count - 1
    target.tailer.resume_at_oldest()
    target.command("SET", "next", "v")
    assert len(target.records()) == 1


def test_the_first_full_sync_walks_no_buckets(source, writers):
    target = writers(replica=True)
    target.owner.reserve(KEYS)
    assert target.owner.mark_stale(0, None, 0) == 0
    for records in frames(source):
        target.owner.apply(records)
    assert target.owner.sweep_stale(0, None, 0) == (0, 0)


def test_a_load_returns_scattered_pages_and_its_reserved_index(source, writers):
    owner = writers(memory_bytes=LIMIT_BYTES).owner
    owner.set_limit(4 * LIMIT_BYTES)
    owner.begin_load()
    owner.reserve(2 * KEYS)
    for records in frames(source):
        owner.apply(records, is_logged=False)
    owner.command("DEL", *(f"key:{n}" for n in range(KEYS) if n % 20))
    before, digest = owner.stats(), owner.digest()
    owner.shed_pages()
    assert all(owner.stats()[name] < before[name] / 4 for name in ("taken_bytes", "buckets"))
    assert (owner.verify()["keys"], owner.digest()) == (KEYS // 20, digest)


def test_loaded_data_that_fit_are_not_evicted_for_partly_filled_slabs(writers):
    source, keys = writers(memory_bytes=32 << 20), 6_000
    for size in range(keys):
        source.command("SET", f"key:{size}", bytes(size))
    owner = writers(memory_bytes=source.owner.memory[0] + (1 << 20), policy="allkeys-lru").owner
    owner.begin_load()
    for records in frames(source):
        owner.apply(records, is_logged=False)
    assert owner.end_load() and owner.stats()["keys"] == keys
    settle(owner)
    assert owner.stats()["keys"] == keys
