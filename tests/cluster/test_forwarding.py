"""Every node of a cluster takes every command: a replica forwards writes to the primary."""

import pytest

from shmcache.protocol import control
from tests.support.replica_set import memory_of, replica_set


@pytest.fixture(scope="module")
def nodes(etcd):
    with replica_set(etcd, workers=(3, 2), failover_after="10s") as found:
        yield found


def test_the_topology_names_the_roles_and_addresses(nodes):
    primary, standby = (memory_of(node) for node in nodes.settle())
    found = control.call(standby.node.router, "topology", {}, 30)["cluster"]
    assert found["node"] == standby.node.name
    assert found["version"] == standby.state.version
    roles = {"epoch": primary.state.epoch, "primary": primary.node.name, "standby": standby.node.name}
    assert found["sets"] == {"s0": roles}
    address = {"set": "s0", "router": primary.node.router, "resp": "", "key": ""}
    assert found["nodes"][primary.node.name] == address
