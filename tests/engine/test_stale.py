"""Marks of a full sync: what the primary does not confirm goes, the rest is served all the time."""

import time
from collections.abc import Callable

import pytest

from shmcache import _engine
from tests.engine.regions import settle, walk
from tests.engine.writers import Writer, Writers

HALF = _engine.SLOT_COUNT // 2
LOW = bytes([255] * (HALF // 8) + [0] * (HALF // 8))


def mark(writer: Writer, slots: bytes | None = None, between: Callable[[], object] = lambda: None) -> int:
    """Mark everything, in the smallest slices; how many it took."""
    cursor, slices = writer.owner.mark_stale(0, slots, 0), 1
    while cursor:
        between()
        cursor, slices = writer.owner.mark_stale(cursor, slots, 0), slices + 1
    return slices


def sweep(writer: Writer, slots: bytes | None = None) -> int:
    cursor, deleted = writer.owner.sweep_stale(0, slots, 0)
    while cursor:
        cursor, more = writer.owner.sweep_stale(cursor, slots, 0)
        deleted += more
    return deleted


def test_full_sync_leaves_what_the_primary_has(writers: Writers):
    """Confirmed entries stay without a word in the log, changed ones are replaced, others deleted."""
    primary, replica = writers(log_bytes=16 << 20), writers(log_bytes=16 << 20)
    for number in range(5000):
        primary.command("SET", b"k%d" % number, b"v")
    snapshot = primary.news()
    replica.owner.apply(snapshot)
    extra = writers()
    for number in range(100):
        extra.command("SET", b"extra%d" % number, b"v")
    replica.owner.apply(extra.news())
    primary.command("SET", "k7", "other")
    snapshot += primary.news()
    replica.owner.configure(replica=True)
    replica.news()
    before = replica.owner.digest()
    assert mark(replica) > 5, "in slices"
    assert replica.owner.digest() == before
    assert replica.regions.reader().get("extra5") == b"v"
    assert replica.owner.apply(snapshot) == 1
    assert [record.key for record in replica.records()] == [b"k7"]
    assert sweep(replica) == 100
    assert {record.kind for record in replica.records()} == {"delete"}
    assert replica.owner.digest() == primary.owner.digest()
    assert sweep(replica) == 0
    replica.owner.verify()


def test_stale_entries_lose_to_older_records(writers: Writers):
    """An old primary's last writes do not outlive the sync, nor in a copy fed from the replica's log."""
    new_primary, old_primary, replica, copy = (writers() for _ in range(4))
    new_primary.command("SET", "k", "kept")
    new_primary.command("SET", "gone", "v")
    new_primary.command("DEL", "gone")
    news = new_primary.news()
    old_primary.owner.apply(news)
    old_primary.command("SET", "k", "lost", "PXAT", 4_102_444_800_000)
    old_primary.command("SET", "gone", "lost")
    replica.owner.apply(old_primary.news())
    copy.owner.apply(replica.news())
    mark(replica)
    assert replica.owner.apply(news) == 3
    sweep(replica)
    copy.owner.apply(replica.news())
    assert replica.owner.digest() == new_primary.owner.digest() == copy.owner.digest()
    assert replica.command("GET", "k") == b"kept"


def test_deadline_of_a_stale_entry_is_ignored(writers: Writers):
    """Which value it belongs to is not known."""
    primary, replica = writers(), writers()
    primary.command("SET", "k", "v", "PXAT", 4_102_444_800_000)
    first = primary.news()
    replica.owner.apply(first)
    primary.command("PEXPIREAT", "k", 4_102_444_800_001)
    mark(replica)
    assert replica.owner.apply(primary.news()) == 0
    assert replica.command("PEXPIRETIME", "k") == 4_102_444_800_000


def test_only_the_slots_that_are_meant(writers: Writers):
    """Marking and sweeping keep to the bitmap."""
    writer = writers()
    keys = [b"key:%d" % number for number in range(200)]
    for key in keys:
        writer.command("SET", key, "v")
    mark(writer, LOW)
    assert sweep(writer, bytes(2048)) == 0
    low = sum(_engine.key_slot(key) < HALF for key in keys)
    assert sweep(writer) == low
    assert writer.command("DBSIZE") == len(keys) - low
    writer.owner.verify()


def test_writes_during_the_marking_are_not_swept(writers: Writers):
    """Neither new keys nor new values, while the index grows under the walk; and old ones are all found."""
    writer = writers()
    for number in range(3000):
        writer.command("SET", b"old%d" % number, "v")
    count = 0

    def write() -> None:
        nonlocal count
        for _ in range(100):
            writer.command("SET", b"new%d" % count, "v")
            count += 1

    mark(writer, between=write)
    writer.command("SET", "old1", "again")
    assert count > 500
    assert sweep(writer) == 2999
    assert writer.command("DBSIZE") == count + 1
    assert writer.command("GET", "old1") == b"again"
    writer.owner.verify()


def test_the_same_stamp_does_not_make_two_values_one(writers: Writers):
    """Two primaries gave it at once, one of them already replaced: the lost value must not pass as confirmed."""
    new_primary, old_primary = writers(), writers()
    ahead = (time.time_ns() // 1_000_000 + 600_000) << 16
    for writer in (new_primary, old_primary):
        writer.owner.raise_stamp(ahead)
    equal = []
    for number in range(2000):
        key = b"k%d" % number
        new_primary.command("SET", key, "kept")
        old_primary.command("SET", key, "lost")
        (kept,), (lost,) = new_primary.records(), old_primary.records()
        equal += [key] if kept.stamp == lost.stamp else []
    assert equal, "both count from the same stamp"
    mark(old_primary)
    for records in walk(new_primary.regions.reader()):
        old_primary.owner.apply(records)
    sweep(old_primary)
    assert [old_primary.command("GET", key) for key in equal] == [b"kept"] * len(equal)
    assert old_primary.owner.digest() == new_primary.owner.digest()


def test_a_successor_goes_on_marking_where_the_dead_owner_was(writers: Writers):
    """A worker that is killed in the middle of the marking: the rest is asked of the next one, by the cursor, and nothing escapes."""
    writer = writers()
    for number in range(5000):
        writer.command("SET", b"old%d" % number, "v")
    writer.owner.configure(replica=True)
    cursor = writer.owner.mark_stale(0, None, 0)
    for _ in range(3):
        cursor = writer.owner.mark_stale(cursor, None, 0)
    assert cursor
    writer.reattach()
    while cursor:
        cursor = writer.owner.mark_stale(cursor, None, 0)
    assert sweep(writer) == 5000
    assert writer.command("DBSIZE") == 0
    writer.owner.verify()


def test_the_end_of_one_sweep_does_not_let_the_index_shrink_under_another(writers: Writers):
    """Each shard of the primary has its own sweep. Merged buckets would move keys behind a cursor."""
    replica = writers(log_bytes=16 << 20)
    keys = [b"k%d" % number for number in range(40_000)]
    for key in keys:
        replica.command("SET", key, "v")
    owner = replica.owner
    owner.configure(replica=True)
    slot_bytes = _engine.SLOT_COUNT // 8
    few = bytes([255] * 64 + [0] * (slot_bytes - 64))
    most = bytes(byte ^ 255 for byte in few)
    assert owner.mark_stale(0, None, 60_000_000) == 0
    cursor = 0
    for _ in range(20):
        cursor, _ = owner.sweep_stale(cursor, few, 0)
    assert cursor
    assert owner.sweep_stale(0, most, 60_000_000)[0] == 0
    settle(owner)
    while cursor:
        cursor, _ = owner.sweep_stale(cursor, few, 0)
    assert replica.command("DBSIZE") == 0


@pytest.mark.parametrize("restarts", [False, True])
def test_a_collection_that_has_another_key_after_a_full_sync_keeps_its_elements(writers: Writers, restarts: bool):
    """RENAME, MOVE and SWAPDB keep the id, so the collection has no root from the old key's new value until the new key arrives."""
    primary, replica = writers(log_bytes=16 << 20), writers(log_bytes=16 << 20)
    replica.owner.configure(replica=True)
    primary.command("SADD", "{t}old", *(b"m%d" % number for number in range(600)))
    elements = primary.news()
    replica.owner.apply(elements)
    primary.command("RENAME", "{t}old", "{t}new")
    renamed = primary.news()
    primary.command("SET", "{t}old", "text")
    mark(replica)
    if restarts:
        replica.reattach()
        replica.owner.configure(replica=True)
        settle(replica.owner)
    replica.owner.apply(elements)
    replica.owner.apply(primary.news())
    settle(replica.owner)
    replica.owner.apply(renamed)
    sweep(replica)
    settle(replica.owner)
    assert replica.command("SCARD", "{t}new") == 600


def test_the_deletions_of_a_sync_do_not_make_a_replica_newer_than_its_primary(writers: Writers):
    """The node with the newest stamp wins after a restart. A late sweep is like one on a clock that is ahead."""
    primary, replica = writers(), writers()
    replica.command("SET", "stale", "v")
    replica.owner.configure(replica=True)
    mark(replica)
    primary.command("SET", "copied", "v")
    replica.owner.apply(primary.news())
    time.sleep(0.002)
    primary.command("SET", "missed", "v")
    time.sleep(0.002)
    assert sweep(replica) == 1
    assert replica.owner.last_stamp < primary.owner.last_stamp
