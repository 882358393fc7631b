"""A sharded node spreads its slots over all workers, and its data survive a change of the slot table."""

import contextlib

import pytest

import shmcache
from shmcache._engine import key_slot
from shmcache.protocol.attach import open_reader
from shmcache.protocol.shm.directory import SLOTS
from shmcache.protocol.shm.slot_table import SlotTable
from shmcache.protocol.wire import control
from shmcache.protocol.wire.topology import QUESTION, read_topology, read_write_slots
from tests.support.instance import remove_objects, running_instance
from tests.support.sharded import sharded_cluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("workers", [2, 3, 16, 64])
def test_any_short_range_of_slots_uses_all_workers(workers):
    table = SlotTable(workers, is_spread=True)
    for first in range(0, SLOTS - 2 * workers, 37):
        assert len({table.shard_of(slot) for slot in range(first, first + 2 * workers)}) == workers
    assert len({table.shard_of(slot) for slot in range(5, SLOTS, 256)}) == workers
    plain = SlotTable(workers)
    assert [SlotTable.of(one.packed, workers) for one in (table, plain)] == [table, plain]
    assert table.code != plain.code


def keys_of(cluster, slots):
    keys = (f"key{number}" for number in range(20_000))
    return [key for key in keys if key_slot(key) in slots and cluster.owners.by_slot[key_slot(key)] == "s0"]


def test_writes_through_a_replica_reach_all_workers_of_the_primary(etcd):
    with sharded_cluster(etcd, ((3, 2), (1,)), failover_after="20s") as cluster:
        primary, replica = cluster.sets["s0"].settle()
        keys = keys_of(cluster, range(40))
        with shmcache.connect(replica.url, timeout=30) as client:
            for key in keys:
                assert (client.set(key, key), client.get(key)) == (True, key.encode())
            assert client.delete(*keys[:5]) == 5
        with shmcache.connect(primary.tcp, timeout=30) as client:
            assert client.mget(keys) == [None] * 5 + [key.encode() for key in keys[5:]]
        for node in (primary, replica):
            reader, shards = open_reader(node.snapshot()), len(node.snapshot().shards)
            assert all(reader.shard_info(shard)["keys"] for shard in range(shards))
            assert node.snapshot().table == (shards, True)
        full, compact = (control.call(replica.tcp, "topology", asked, 10) for asked in ({}, QUESTION))
        assert (len(full["slots"]) > SLOTS / 2, compact["slots"]) == (True, len(replica.snapshot().shards))
        assert read_topology(full)[0] == read_topology(compact)[0]
        assert read_write_slots(full) == read_write_slots(compact)
        assert read_write_slots(full).table == primary.snapshot().table


@pytest.mark.parametrize("source", ["memory", "snapshot", "aof"])
def test_a_plain_instance_opens_the_data_of_a_sharded_node(etcd, tmp_path, source):
    """Both have two workers, and differ in the table."""
    with sharded_cluster(etcd, ((2,), (1,)), starts=False, ephemeral=False) as cluster:
        node, options = cluster.sets["s0"].nodes["s0a"], {}
        if source != "memory":
            options = {"data_dir": str(tmp_path / "data"), "aof": "always" if source == "aof" else "off"}
        node.start(**options)
        keys = keys_of(cluster, range(0, SLOTS, 11))
        with shmcache.connect(node.url, timeout=30) as client:
            client.mset(dict.fromkeys(keys, b"value"))
            if source == "snapshot":
                control.call(node.tcp, "administer", {"words": ["SAVE"]}, 30)
        node.stop()
        if source != "memory":
            remove_objects(node.name)
        with contextlib.ExitStack() as stack:
            plain = stack.enter_context(running_instance(name=node.name, workers=2, **options))
            client = stack.enter_context(shmcache.connect(plain.url))
            assert plain.snapshot().table == SlotTable(2)
            assert [client.get(key) for key in keys] == [b"value"] * len(keys)
