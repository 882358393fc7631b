"""How the slots are divided among replica sets, and how nodes agree on that."""

import pytest

from shmcache.protocol.shm.directory import SLOTS
from shmcache.protocol.shm.slot_table import SlotTable
from shmcache.protocol.wire.slot_owners import SlotOwners
from tests.support.replica_set import memory_of
from tests.support.sharded import sharded_cluster


@pytest.mark.parametrize("sets", [1, 2, 3, 7, 40, 64])
def test_each_set_has_its_share_in_every_worker(sets):
    names = [f"s{number}" for number in range(sets)]
    owners = SlotOwners.initial(names)
    assert owners == SlotOwners.from_json(owners.to_json()) == SlotOwners.initial(names[::-1])
    assert all(abs(owners.count(name) * sets / SLOTS - 1) < 0.15 for name in names)
    for table in map(SlotTable, (2, 3, 16, 64) * 2, [False] * 4 + [True] * 4):
        assert (
            len({(name, table.shard_of(slot)) for slot, name in enumerate(owners.by_slot)})
            == sets * table.shards
        )
    bitmap = owners.bitmap(names[-1])
    assert [bool(bitmap[slot // 8] >> slot % 8 & 1) for slot in range(SLOTS)] == [
        name == names[-1] for name in owners.by_slot
    ]


@pytest.mark.parametrize(
    "ranges", ["0-99", "0-100,100-16383", "0-98,100-16383", "0-16384", "1-16383", "0-16383,", "all", 7]
)
def test_every_slot_needs_one_owner(ranges):
    with pytest.raises(ValueError, match="slot"):
        SlotOwners.from_json({"owners": {"s0": ranges}, "version": 1})


@pytest.mark.slow
def test_the_nodes_of_several_sets_agree(etcd):
    with sharded_cluster(etcd) as cluster:
        assert [memory_of(node).owners for node in cluster.running()] == [cluster.owners] * 2
