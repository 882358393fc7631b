"""A replica that has no room for the old and the new data of a full sync drops stale entries early."""

import os
import time
from contextlib import ExitStack, closing, suppress

import pytest

from shmcache import _engine
from tests.engine.regions import Regions, settle, walk
from tests.engine.test_stale import LOW, mark, sweep
from tests.engine.writers import Writer
from tests.support.small_disk import small_disk

MB = 1 << 20
DATA_BYTES = 12 * MB


@pytest.fixture
def tight_replicas():
    """Makes replicas on one file system, which has room for DATA_BYTES one and a half times."""
    with small_disk(DATA_BYTES * 3 // 2 + 2 * MB) as disk, ExitStack() as stack:

        def make(name="shard", limit_bytes=64 * MB):
            paths = [disk.folder / f"{name}.{part}" for part in ("data", "hints", "log")]
            regions = Regions(*(os.open(path, os.O_RDWR | os.O_CREAT) for path in paths))
            owner = regions.create(limit_bytes, log_bytes=64 << 10)
            owner.configure(replica=True)
            return stack.enter_context(closing(Writer(regions, owner, _engine.LogTailer(regions.log, "t"))))

        yield make


def fill(writer, prefix, value_bytes, total_bytes=DATA_BYTES):
    for number in range(total_bytes // value_bytes):
        writer.command("SET", f"{prefix}:{number}", bytes(value_bytes))
    return writer


def fill_hash(writer, key, prefix, total_bytes=DATA_BYTES):
    for number in range(total_bytes // 2000):
        writer.command("HSET", key, f"{prefix}:{number}", bytes(1900))
    return writer


def copy(primary, replica, between=lambda: None):
    for records in walk(primary.regions.reader(), 64 << 10):
        replica.owner.apply(records)
        replica.owner.tick()
        between()


def sync(primary, replica, between=lambda: None):
    mark(replica)
    copy(primary, replica, between)
    sweep(replica)
    settle(replica.owner)
    assert replica.owner.digest() == primary.owner.digest()
    replica.owner.verify()


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("old_bytes", "new_bytes"), [(1000, 1000), (1000, 3000), (1000, MB), (MB, 1000)])
def test_other_keys_replace_all_keys(writers, tight_replicas, old_bytes, new_bytes):
    replica = tight_replicas()
    sync(fill(writers(), "old", old_bytes), replica)
    sync(fill(writers(), "new", new_bytes), replica)


def test_the_elements_of_a_collection_replace_its_former_ones(writers, tight_replicas):
    """The root may arrive first, and then stands above stale elements."""
    primary, replica = fill_hash(writers(32 * MB), "hash", "old"), tight_replicas()
    sync(primary, replica)
    fill_hash(primary, "hash", "new")
    primary.command("HDEL", "hash", *(f"old:{number}" for number in range(DATA_BYTES // 2000)))
    mark(replica)
    records = b"".join(walk(primary.regions.reader()))
    at = 0
    for record in _engine.decode_records(records):
        size = int.from_bytes(records[at : at + 4], "little")
        if record.key == b"hash":
            assert replica.owner.apply(records[at : at + size]) == 1
        at += size
    copy(primary, replica)
    sweep(replica)
    assert replica.owner.digest() == primary.owner.digest()


def test_a_replica_keeps_within_its_limit_and_drops_no_more(writers):
    replica = writers(14 * MB, replica=True)
    sync(fill(writers(), "old", 1000), replica)

    def check():
        assert 12 * MB < replica.owner.memory[0] < 14.1 * MB

    sync(fill(writers(), "new", 1000), replica, check)


def test_a_collection_goes_as_a_whole_and_keeps_its_confirmed_elements(writers):
    primary = fill_hash(writers(), "hash", "field", 2 * MB)
    length = primary.command("HLEN", "hash")
    replica = writers(4 * MB, log_bytes=32 * MB, replica=True)
    sync(primary, replica)
    mark(replica)
    frames = [records for records in walk(primary.regions.reader(), 1 << 10)]
    early = [each for each in frames[::2] if all(r.key != b"hash" for r in _engine.decode_records(each))]
    for records in early:
        replica.owner.apply(records)
    others = fill(writers(), "new", 1000, 4 * MB)
    lengths = set()
    copy(others, replica, lambda: lengths.add(replica.command("HLEN", "hash")))
    assert len(lengths) == 2 and min(lengths) == 0 and max(lengths) < length
    for records in frames:
        if records not in early:
            replica.owner.apply(records)
    sweep(replica)
    settle(replica.owner)
    assert replica.command("HGETALL", "hash") == primary.command("HGETALL", "hash")


def test_readers_of_the_log_end_with_the_same_data(writers):
    """A key that was dropped comes back with its old stamp."""
    primary = fill(writers(), "kept", 1000, 3 * MB)
    replica, follower = writers(4 * MB, log_bytes=32 * MB, replica=True), writers(replica=True)
    sync(primary, replica)
    sync(fill(primary, "new", 1000, 3 * MB), replica)
    log = replica.news()
    assert any(record.kind == "delete" for record in _engine.decode_records(log))
    follower.owner.apply(log)
    assert follower.owner.digest() == primary.owner.digest()


def test_marks_from_before_a_promotion_drop_nothing(writers):
    replica = fill(writers(4 * MB), "own", 1000, 3 * MB)
    keys = replica.command("KEYS", "own:*")
    replica.owner.configure(replica=True)
    mark(replica)
    replica.owner.configure(replica=False)
    replica.owner.configure(replica=True)
    mark(replica, LOW)
    copy(fill(writers(), "new", 1000, 4 * MB), replica)
    high = {key for key in keys if _engine.key_slot(key) >= _engine.SLOT_COUNT // 2}
    assert set(replica.command("KEYS", "own:*")) == high


def test_new_data_that_do_not_fit_are_refused(writers, tight_replicas):
    replica = tight_replicas()
    sync(fill(writers(), "old", 1000), replica)
    with pytest.raises(_engine.NoSpace):
        sync(fill(writers(32 * MB), "new", 1000, 2 * DATA_BYTES), replica)
    replica.owner.verify()


@pytest.mark.slow
def test_a_shard_makes_room_for_another(writers, tight_replicas):
    """Free memory goes back to the system after ten seconds."""
    shrinking, growing = tight_replicas("one"), tight_replicas("two")
    sync(fill(writers(), "old", 1000), shrinking)
    primary, until = fill(writers(), "new", 1000), time.monotonic() + 60
    while growing.owner.digest() != primary.owner.digest():
        assert time.monotonic() < until
        mark(shrinking)
        with suppress(_engine.NoSpace):
            sync(primary, growing)
        settle(shrinking.owner)
        time.sleep(0.2)
