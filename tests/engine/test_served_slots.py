"""Shards and readers of a cluster node obey the served slots in a cluster region that the test writes."""

import itertools
import os
import time
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import msgpack
import pytest

from shmcache import _engine
from shmcache.protocol.shm.cluster import FOREVER_US, ClusterRegion
from shmcache.protocol.shm.names import cluster_name
from shmcache.protocol.shm.regions import open_region, unlink_region
from shmcache.protocol.wire.slot_owners import ALL_SLOTS, bitmap_of, mask_of
from tests.engine.regions import ONE_SHARD, execute, settle, unpack
from tests.engine.writers import Writer, Writers

KEPT, MOVING = mask_of("0-8191"), mask_of("8192-16383")
SLOTS = bitmap_of(MOVING)
OWN, OWN2, MOVER, MOVER2 = b"{b}1", b"{b}2", b"{a}1", b"{a}2"
FIELDS = [word for number in range(600) for word in (b"field%d" % number, b"v")]


def keys_in(mask: int, count: int) -> list[bytes]:
    keys = (b"key%d" % number for number in itertools.count())
    return list(itertools.islice((key for key in keys if mask >> _engine.key_slot(key) & 1), count))


class Node:
    """One shard and its cluster region, with a lease that never ends."""

    def __init__(self, writer: Writer, name: str) -> None:
        self.writer, self.command = writer, writer.command
        self.region = ClusterRegion.take(name)
        self.fd = open_region(cluster_name(name))
        unlink_region(cluster_name(name))
        self.region.store_lease(1, FOREVER_US)
        writer.owner.set_cluster(self.fd)
        self.reader = _engine.Reader([(writer.regions.data, writer.regions.hints)], ONE_SHARD, False, self.fd)

    @property
    def owner(self) -> _engine.Owner:
        return self.writer.owner

    @property
    def stored(self) -> int:
        """Keys and heads in memory, served or not. `stats` brings the header up to date."""
        self.owner.stats()
        info = self.reader.shard_info(0)
        return info["keys"] + info["parts"]

    def serve(self, mask: int, is_cutover: bool = False) -> None:
        self.region.store_served_slots(bitmap_of(mask), is_cutover)

    def fill(self, keys: list[bytes], value: bytes = b"v") -> None:
        assert set(execute(self.owner, [("SET", key, value) for key in keys])) == {"OK"}

    def restart(self) -> None:
        self.writer.reattach()
        self.owner.set_cluster(self.fd)

    def drop(self) -> int:
        """The number of calls."""
        return next(calls for calls in range(1, 10_000) if self.owner.drop_slots(SLOTS, 0))

    def code(self, *command: Any) -> str:
        return execute(self.owner, [command])[0].code


Nodes = Callable[..., Node]


@pytest.fixture
def nodes(writers: Writers) -> Iterator[Nodes]:
    made: list[Node] = []

    def make(served: int | None = ALL_SLOTS, **options: Any) -> Node:
        made.append(Node(writers(**options), f"t{uuid.uuid4().hex[:10]}"))
        if served is not None:
            made[-1].serve(served)
        return made[-1]

    yield make
    for node in made:
        node.owner.verify()
        node.region.close()
        os.close(node.fd)


def test_readers_give_neither_hit_nor_miss_for_an_unserved_slot(nodes: Nodes):
    """Also a reader that attached before the node became sharded."""
    node = nodes(None)
    node.fill([OWN, MOVER])
    node.command("HSET", b"{a}hash", *FIELDS)
    reader = node.reader
    reads = {
        lambda: reader.get(MOVER): b"v",
        lambda: reader.get(MOVER2): None,
        lambda: reader.get_stamped(MOVER)[0]: b"v",
        lambda: tuple(reader.mget([OWN, MOVER])): (b"v", b"v"),
        lambda: reader.hget(b"{a}hash", b"field1"): b"v",
        lambda: reader.command("EXISTS", OWN, MOVER2): 1,
    }
    node.serve(KEPT)
    for read in [*reads, lambda: reader.command("DBSIZE"), lambda: reader.command("RANDOMKEY")]:
        with pytest.raises(_engine.Busy):
            read()
    assert reader.mget([OWN, OWN2]) == [b"v", None]
    assert reader.command("KEYS", "*") == reader.scan(0, 0, None, 1000, None)[1] == [OWN]
    node.serve(ALL_SLOTS)
    assert [read() for read in reads] == list(reads.values())


def test_a_reader_that_ignores_the_slots_is_locked_out(nodes: Nodes):
    """As those of earlier releases, it accepts only the plain serving state."""
    node = nodes(None)
    unaware = node.writer.regions.reader()
    assert unaware.get(MOVER) is None
    node.serve(KEPT)
    node.owner.barrier(SLOTS)
    for _ in range(2):
        for read in (lambda: unaware.get(MOVER), lambda: unaware.scan(0, 0, None, 10, None)):
            with pytest.raises(_engine.Retired):
                read()
        node.writer.reattach()
    node.owner.set_cluster(None)
    assert unaware.get(MOVER) is None


def test_foreign_keys_are_refused_and_not_counted(nodes: Nodes):
    node = nodes()
    node.fill([OWN, MOVER])
    node.command("SET", MOVER2, "v", "EX", 1000)
    node.serve(KEPT)
    for _ in range(2):
        assert node.code("GET", MOVER) == node.code("MSET", OWN2, 1, MOVER, 1) == "WRONGSET"
        results = execute(node.owner, [("DBSIZE",), ("KEYS", "*"), ("SCAN", 0), *[("RANDOMKEY",)] * 9])
        assert results == [1, [OWN], [b"0", [OWN]], *[OWN] * 9]
        assert b"db0:keys=1,expires=0" in node.command("INFO")
        assert (node.owner.stats()["keys"], node.owner.stats()["expires"]) == (1, 0)
        node.restart()
    node.serve(ALL_SLOTS)
    assert node.command("DBSIZE") == 3


def test_foreign_keys_expire_once_they_are_served(nodes: Nodes):
    source, target = nodes(), nodes(KEPT)
    source.command("SET", MOVER, "v", "PX", 1)
    target.owner.import_records(source.writer.news(), SLOTS)
    target.command("SET", OWN, "v", "PX", 1)
    # Deadlines are found in steps of 128 ms.
    time.sleep(0.3)
    settle(target.owner)
    assert target.stored == 1
    target.serve(ALL_SLOTS)
    settle(target.owner)
    assert [(record.kind, record.key) for record in target.writer.records()[-2:]] == [
        ("expired", OWN),
        ("expired", MOVER),
    ]


def test_foreign_keys_are_not_evicted(nodes: Nodes):
    node = nodes(memory_bytes=2 << 20, policy="allkeys-random")
    foreign = keys_in(MOVING, 100)
    node.fill(foreign, bytes(5000))
    node.serve(KEPT)
    node.fill(keys_in(KEPT, 1000), bytes(5000))
    assert node.owner.stats()["evicted"] > 500
    node.serve(ALL_SLOTS)
    assert node.command("EXISTS", *foreign) == len(foreign)


@pytest.mark.parametrize("sweep", [("FLUSHALL",), ("FLUSHDB", "SWEEP", 0), ("FLUSHDB", "SWEEP", 0, 1)])
def test_sweeps_spare_foreign_keys_and_wait_for_a_cutover(nodes: Nodes, sweep: tuple[Any, ...]):
    node, replica = nodes(), nodes(replica=True)
    node.fill([OWN, MOVER])
    node.serve(KEPT, is_cutover=True)
    assert node.code(*sweep) == "WRONGSET"
    assert node.command("GET", OWN) == b"v"
    node.serve(KEPT)
    node.command(*sweep)
    node.serve(ALL_SLOTS)
    replica.owner.apply(node.writer.news())
    assert node.command("MGET", OWN, MOVER) == replica.command("MGET", OWN, MOVER) == [None, b"v"]


def test_the_calls_of_a_move_refuse_served_slots_and_replicas(nodes: Nodes):
    calls = [lambda owner: owner.import_records(b"", SLOTS), lambda owner: owner.drop_slots(SLOTS, 0)]
    fenced = nodes(KEPT)
    fenced.region.store_lease(1, 0)
    for node, code, more in [
        (nodes(None), "WRONGSET", [lambda owner: owner.barrier(SLOTS)]),
        (nodes(KEPT | 1 << 9000), "WRONGSET", [lambda owner: owner.barrier(SLOTS)]),
        (nodes(KEPT, replica=True), "UNAVAILABLE", []),
        (fenced, "UNAVAILABLE", []),
    ]:
        for call in calls + more:
            with pytest.raises(_engine.CommandError, match=code):
                call(node.owner)


def test_an_import_repeats_the_source_in_the_moving_slots_only(nodes: Nodes):
    source, target, standby = nodes(), nodes(KEPT), nodes(KEPT, replica=True)
    target.command("SET", OWN, "the target's")
    standby.owner.apply(target.writer.news())
    commands = [
        ("MSET", b"{a}flushed", 1, OWN, 1),
        ("FLUSHALL",),
        ("MSET", OWN2, 1, MOVER, bytes(5000), MOVER2, 1),
        ("APPEND", MOVER, "tail"),
        ("INCR", MOVER2),
        ("EXPIRE", MOVER2, 1000),
        ("EXPIRE", MOVER2, 2000),
        ("HSET", b"{a}hash", *FIELDS),
        ("HSET", b"{a}hash", "field1", "w"),
        ("RENAME", b"{a}hash", b"{a}renamed"),
        ("SET", b"{a}deleted", 1),
        ("DEL", b"{a}deleted"),
    ]
    execute(source.owner, commands)
    target.owner.import_records(source.writer.news(), SLOTS)
    logged = target.writer.news()
    assert {record.event for record in _engine.decode_records(logged)} == {"imported"}
    standby.owner.apply(logged)
    assert {record.event for record in standby.writer.records()[1:]} == {"imported"}
    reads = [
        ("GET", MOVER),
        ("PEXPIRETIME", MOVER2),
        ("HGETALL", b"{a}renamed"),
        ("EXISTS", b"{a}flushed", b"{a}deleted"),
    ]
    for node in (target, standby):
        node.serve(ALL_SLOTS)
        assert execute(node.owner, reads) == execute(source.owner, reads)
        assert node.reader.get_stamped(MOVER) == source.reader.get_stamped(MOVER)
        assert node.command("MGET", OWN, OWN2) == [b"the target's", None]


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-density"])
def test_an_import_evicts_only_served_keys(nodes: Nodes, policy):
    source, target = nodes(), nodes(KEPT, memory_bytes=2 << 20, policy=policy)
    own, moving = keys_in(KEPT, 200), keys_in(MOVING, 250)
    target.fill(own, bytes(5000))
    source.fill(moving, bytes(5000))
    target.owner.import_records(source.writer.news(), SLOTS)
    target.serve(ALL_SLOTS)
    assert target.command("EXISTS", *moving) == len(moving)
    assert 0 < len(own) - target.command("EXISTS", *own) == target.owner.stats()["evicted"]
    assert target.owner.stats()["used_bytes"] <= 2 << 20


def test_the_end_of_a_copy_gives_replicas_a_newer_stamp_and_no_key(nodes: Nodes):
    source, target, replica = nodes(), nodes(KEPT), nodes(KEPT)
    source.command("SET", MOVER, 1)
    target.command("SET", OWN, 1)
    target.owner.import_records(source.writer.news(), SLOTS)
    replica.owner.apply(target.writer.news())
    before = replica.owner.last_stamp
    target.owner.import_records(b"", SLOTS)
    assert replica.owner.apply(target.writer.news()) and replica.owner.last_stamp > before
    replica.serve(ALL_SLOTS)
    assert replica.command("DBSIZE") == 2


@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
def test_an_import_fails_if_the_policy_evicts_nothing(nodes: Nodes, policy):
    source, target = nodes(), nodes(KEPT, memory_bytes=2 << 20, policy=policy)
    own = keys_in(KEPT, 200)
    target.fill(own, bytes(5000))
    source.fill(keys_in(MOVING, 300), bytes(5000))
    with pytest.raises(_engine.CommandError, match="OOM the target has no room"):
        target.owner.import_records(source.writer.news(), SLOTS)
    assert target.command("EXISTS", *own) == len(own)
    assert target.owner.stats()["used_bytes"] <= 2 << 20


def test_an_imported_lock_is_evicted_last(nodes: Nodes):
    source, target = nodes(), nodes(KEPT, memory_bytes=1 << 20, policy="allkeys-lru")
    source.command("SET", MOVER, "holder", "NX", "EX", 600)
    source.command("SET", MOVER2, "value", "EX", 600)
    target.owner.import_records(source.writer.news(), SLOTS)
    target.serve(ALL_SLOTS)
    target.fill(keys_in(KEPT, 1000), bytes(5000))
    assert target.command("MGET", MOVER, MOVER2) == [b"holder", None]


def subkeys_and_roots(records: bytes) -> tuple[bytes, dict[bytes, bytes]]:
    subkeys, roots = b"", {}
    while records:
        length = int.from_bytes(records[:4], "little")
        record, records = records[:length], records[length:]
        if (key := _engine.decode_records(record)[0].key) in (MOVER, MOVER2):
            roots[key] = roots.get(key, b"") + record
        else:
            subkeys += record
    return subkeys, roots


def test_a_replica_frees_imported_subkeys_without_a_root_like_its_primary(nodes: Nodes):
    source, target, replica = nodes(), nodes(KEPT), nodes(KEPT, replica=True)
    for key in (MOVER, MOVER2):
        source.command("HSET", key, *FIELDS)
    subkeys, roots = subkeys_and_roots(source.writer.news())
    target.owner.import_records(subkeys + roots[MOVER], SLOTS)
    replica.owner.apply(target.writer.news())
    for node in (target, replica):
        node.serve(ALL_SLOTS)
        settle(node.owner)
    assert target.stored == replica.stored == 2


def test_imported_subkeys_wait_for_their_root(nodes: Nodes):
    """Also across a restart. Those whose root never comes are freed when their slot is served."""
    source, target = nodes(), nodes(KEPT)
    for key in (MOVER, MOVER2):
        source.command("HSET", key, *FIELDS)
    subkeys, roots = subkeys_and_roots(source.writer.news())
    target.owner.import_records(subkeys, SLOTS)
    target.restart()
    settle(target.owner)
    target.owner.import_records(roots[MOVER], SLOTS)
    target.serve(ALL_SLOTS)
    settle(target.owner)
    assert (target.command("HLEN", MOVER), target.stored) == (600, 2)


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_drop_takes_slices_and_few_records(nodes: Nodes, writers: Writers, is_killed: bool):
    node, replica, from_disk = nodes(), nodes(replica=True), writers()
    node.fill(keys_in(KEPT, 500) + keys_in(MOVING, 500))
    node.command("HSET", MOVER, *FIELDS)
    before = node.writer.news()
    node.serve(KEPT)
    assert not node.owner.drop_slots(SLOTS, 0)
    assert 500 < node.stored < 1002
    with pytest.raises(_engine.CommandError, match="still being dropped"):
        node.owner.import_records(b"", SLOTS)
    begin = node.writer.news()
    replica.owner.apply(before + begin)
    settle(replica.owner)
    assert replica.stored == 1002, "it still serves the slots"
    replica.serve(KEPT)
    settle(replica.owner)
    if is_killed:
        node.restart()
    assert node.drop() > 2
    end = node.writer.news()
    events = [record.event for record in _engine.decode_records(begin + end)]
    assert events == ["dropping"] * (1 + is_killed) + ["dropped"]
    assert replica.owner.stats()["parts"] == 0
    replica.owner.apply(end)
    from_disk.owner.apply(before + begin + end)
    assert node.stored == replica.stored == 500
    assert node.owner.digest() == replica.owner.digest() == from_disk.owner.digest()


def test_slots_come_back_with_stamps_from_before_their_drop(nodes: Nodes):
    node, replica = nodes(), nodes(KEPT, replica=True)
    node.fill([OWN, MOVER])
    copy = node.writer.news()
    node.serve(KEPT)
    node.drop()
    node.owner.import_records(copy, SLOTS)
    replica.owner.apply(copy + node.writer.news())
    for one in (node, replica):
        settle(one.owner)
        one.serve(ALL_SLOTS)
        assert one.command("GET", MOVER) == b"v"


def test_leases_and_their_waits_end_with_their_slot(nodes: Nodes):
    node = nodes()
    tokens = {key: node.command("LEASE", key, "first", 60_000)[1] for key in (OWN, MOVER)}
    waiting = msgpack.packb([["LEASE", MOVER, "second", 60_000, "WAIT", 60_000]])
    assert (node.owner.execute_for(waiting, 0, 0, 7), node.owner.next_waiter()) == (0, None)
    node.serve(KEPT)
    node.owner.barrier(SLOTS)
    assert node.owner.next_waiter() == 7
    assert unpack(node.owner.execute_for(waiting, 0, 0, 7))[0].code == "WRONGSET"
    node.serve(ALL_SLOTS)
    assert node.command("FILL", MOVER, tokens[MOVER], "stale") is None
    assert node.command("FILL", OWN, tokens[OWN], "v") is not None


@pytest.mark.slow
def test_permits_of_a_gained_slot_go_to_their_holders_first(nodes: Nodes):
    node = nodes(KEPT)
    node.owner.barrier(SLOTS)
    # The same grace follows the start of the primary lease.
    time.sleep(2.1)
    node.serve(ALL_SLOTS)

    def ask(key: bytes, *options: str) -> str:
        return execute(node.owner, [("LEASE", key, "holder", 60_000, "PERMITS", 1, *options)])[0][0]

    assert [ask(MOVER), ask(MOVER, "RECLAIM"), ask(OWN, "RECLAIM"), ask(OWN)] == [
        "BUSY",
        "LOAD",
        "VOID",
        "LOAD",
    ]


def test_near_caches_are_not_notified_of_imported_records(nodes: Nodes):
    source, target, watched = nodes(), nodes(), _engine.WatchedKeys()
    target.serve(KEPT)
    for key in (OWN, MOVER):
        watched.add(key)
    source.command("SET", MOVER, 1)
    target.owner.import_records(source.writer.news(), SLOTS)
    target.command("SET", OWN, 1)
    assert target.stored == 2
    assert [key for key, _ in watched.changes(target.writer.tailer)] == [OWN]
