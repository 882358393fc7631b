"""Each way in which a primary can be cut off, and which node writes then."""

import time

import pytest

import shmcache
from shmcache.cluster.timing import Timing
from shmcache.errors import OutcomeUnknown, Unavailable
from shmcache.protocol.shm.cluster import ClusterRegion
from tests.cluster.network import ETCD_HOST, host_of, network
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, memory_of
from tests.support.tiers import scaled

pytestmark = pytest.mark.slow
FAILOVER_S = 5


@pytest.fixture(scope="module")
def shared():
    with network(FAILOVER_S, 5_000) as found:
        yield found


@pytest.fixture
def cut(shared):
    """The hosts, the set, and its nodes by role."""
    nodes, wires, *_ = shared
    roles = nodes.settle()
    wait_until(lambda: not any(memory_of(node).etcd_error for node in roles), SETTLE_S, "etcd is reached")
    yield wires, nodes, *roles
    wires.heal()


def write_for(node, seconds, **options):
    with shmcache.connect(node.url, timeout=20, ack_timeout=20, **options) as client:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            client.incr("count")
            time.sleep(scaled(0.05, 0.02))


@pytest.mark.parametrize("direction", scaled(["ab", "ba"], ["both", "ab", "ba"]))
def test_an_isolated_primary_stops_within_its_lease_and_the_standby_takes_over(cut, direction):
    wires, nodes, primary, standby, _ = cut
    region = ClusterRegion.open(primary.name)
    wires.isolate(host_of(primary), direction)
    ends_by = time.monotonic() + Timing.of(FAILOVER_S * 1000).lease / 1e6
    assert nodes.primary(other_than=primary) is standby
    assert region.lease_left_us() / 1e6 + time.monotonic() <= ends_by
    region.close()
    with shmcache.connect(primary.url) as client, pytest.raises((Unavailable, OutcomeUnknown)):
        client.execute_command("INCR", "late", timeout=2)
    write_for(standby, 0.1, ack="standby")


def test_a_primary_without_etcd_keeps_its_role(cut):
    wires, nodes, primary, *_ = cut
    before = memory_of(primary).state
    wires.wire(host_of(primary), ETCD_HOST).partition("both")
    write_for(primary, 3 * FAILOVER_S, ack=1)
    assert memory_of(primary).etcd_error
    assert {memory_of(node).state for node in nodes.running()} == {before}


def test_a_primary_without_its_standby_names_another(cut):
    wires, _, primary, standby, third = cut
    epoch = memory_of(primary).state.epoch
    wires.wire(host_of(primary), host_of(standby)).partition("both")
    write_for(primary, 2 * FAILOVER_S, ack=1)
    state = memory_of(primary).state
    assert (state.epoch, state.standby) == (epoch, memory_of(third).node.id)


def test_a_primary_that_reaches_only_etcd_writes_alone(cut):
    wires, _, primary, *others = cut
    epoch = memory_of(primary).state.epoch
    for other in others:
        wires.wire(host_of(primary), host_of(other)).partition("both")
    write_for(primary, 2 * FAILOVER_S, ack="standby")
    state = memory_of(primary).state
    assert (state.epoch, state.has_standby) == (epoch, False)
