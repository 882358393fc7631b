"""What release d4b18a8b stored of a cluster still opens.

The fixtures are of node s0a, the primary of s0 with two workers, after slots 0-1023 have moved to s1.
"""

import contextlib
import json
import zlib
from pathlib import Path

from shmcache.cluster.registry import Registry
from shmcache.protocol.connections.kernel import memfd_create
from shmcache.protocol.shm.cluster import ClusterRegion
from shmcache.protocol.shm.directory import Directory
from shmcache.protocol.wire.slot_owners import SlotOwners, mask_of

FIXTURES = Path(__file__).parents[1] / "fixtures/cluster"
OF_S0 = SlotOwners.initial(["s0", "s1"]).mask("s0") & ~mask_of("0-1023")
PRIMARY, STANDBY = "s0a.b95e975c10efdf12", "s0b.2d5a81ccc794c8aa"


def opened(kind, name):
    with open(memfd_create(name), "wb") as file:
        file.write(zlib.decompress((FIXTURES / name).read_bytes()))
        file.flush()
        return kind("fixture", file.fileno())


def test_the_records_in_etcd():
    registry = Registry.parse(json.loads((FIXTURES / "etcd-1.json").read_text()))
    assert {name: node.set for name, node in registry.nodes.items()} == {
        "s0a": "s0",
        "s0b": "s0",
        "s1a": "s1",
    }
    state = registry.sets["s0"]
    assert (state.epoch, state.primary, state.standby) == (2, PRIMARY, STANDBY)
    assert (registry.owners.mask("s0"), registry.moves.version) == (OF_S0, 3)


def test_the_cluster_region():
    with contextlib.closing(opened(ClusterRegion, "cluster-2.zlib")) as region:
        memory = region.memory()
        assert (memory.node.id, memory.state.primary, memory.state.standby) == (PRIMARY, PRIMARY, STANDBY)
        assert region.served().mask == memory.owners.mask("s0") == OF_S0


def test_the_directory_of_a_sharded_node():
    directory = opened(Directory, "directory-3.zlib")
    snapshot = directory.snapshot()
    assert snapshot.is_sharded
    assert [shard.state for shard in snapshot.shards] == ["serving"] * 2
