"""Restarts and planned failovers of every node under load: no sync, and no acknowledged write lost.

With `-s`, the tests print the longest write pause of each step.
"""

import pytest

import shmcache
from shmcache.server.common.supervisor_requests import ask_supervisor
from tests.cluster.load import Load, syncs
from tests.support.collections import fill_collections
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, agent_call, memory_of, replica_set


@pytest.fixture(scope="module")
def nodes(etcd):
    with replica_set(etcd, ephemeral=False, failover_after="3s") as found:
        with shmcache.connect(found.settle()[0].url, timeout=30) as client:
            fill_collections(client)
        yield found


@pytest.fixture
def load(nodes):
    before = syncs(*nodes.nodes.values())
    with Load(nodes) as found:
        yield found
    assert b"hash-large" in found.check()
    assert syncs(*nodes.nodes.values()) == before


def roll(node):
    """A rolling restart; returns its error."""

    def ended():
        found = ask_supervisor(node.folder, node.name, "restarting")
        return found["is_over"] and found

    ask_supervisor(node.folder, node.name, "restart", timeout=SETTLE_S)
    return wait_until(ended, SETTLE_S, "the end of the rolling restart")["error"]


@pytest.mark.parametrize("turns", [1, pytest.param(3, marks=pytest.mark.long)])
def test_rolling_restarts_cause_no_failover(nodes, load, turns):
    roles = nodes.settle()
    epoch = memory_of(roles[0]).state.epoch
    for node in roles[:turns]:
        pids = set(node.child_pids())
        assert roll(node) == ""
        assert len(node.child_pids()) == len(pids)
        assert pids.isdisjoint(node.child_pids())
        print("rolling restart of the", memory_of(node).role, load.wait())
    assert memory_of(nodes.settle()[0]).state.epoch == epoch


@pytest.mark.parametrize("turns", [3, pytest.param(12, marks=pytest.mark.long)])
def test_repeated_planned_failovers(nodes, load, turns):
    for turn in range(turns):
        primary, *replicas = nodes.settle()
        target = replicas[turn % 3 // 2]
        agent_call(primary, "hand_over", to=target.options["node_name"])
        assert nodes.primary(other_than=primary) is target
        print("planned failover", load.wait())


@pytest.mark.long
def test_each_node_stops_and_starts_with_its_memory(nodes, load):
    for role in (2, 1, 0, 0):
        node = nodes.settle()[role]
        assert node.stop() == 0
        print("stop of role", role, load.wait())
        node.start()
        nodes.settle()
        print("start", load.wait())
