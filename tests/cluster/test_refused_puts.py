"""The decisions of a set whose etcd refuses writes, whose primary hears nothing, or whose disk fails."""

from dataclasses import replace

import pytest

from shmcache.cluster.view import Handover
from shmcache.protocol.wire.membership import NO_STANDBY
from tests.cluster.simulation import settled
from tests.support.tiers import scaled


def punctual(nodes, seed=0):
    world = settled(nodes, seed)
    world.is_punctual = True
    world.run(3_000 + 100 * seed)
    world.run_until_healthy(10_000)
    return world


@pytest.mark.slow
@pytest.mark.parametrize("has_restarted", [False, True])
@pytest.mark.parametrize("paused", ["standby", "primary"])
def test_writes_continue_after_a_pause_while_etcd_refuses_puts(paused, has_restarted):
    """A restarted agent cannot drop its pending put, whose earlier requests may still arrive."""
    world = punctual(2)
    primary, standby = world.primary, world.standby
    world.refuses_until = world.t + 45_000
    world.pause(getattr(world, paused), 2_500)
    if has_restarted:
        proposer = primary if paused == "standby" else standby
        while proposer.memory.pending is None:
            world.step()
        proposer.view = None
    world.run(40_000)
    assert world.writers() == [primary]
    world.run(6_000)
    world.run_until_healthy(10_000)


@pytest.mark.parametrize("has_restarted", [False, True])
def test_a_planned_failover_is_dropped_only_if_none_of_its_requests_can_arrive(has_restarted):
    world = punctual(2)
    primary, world.refuses_until = world.primary, world.t + 10_000
    primary.view.handover = Handover("", primary.clock() + 10_000_000)
    while primary.memory.pending is None:
        world.step()
    if has_restarted:
        primary.view = None
    assert (world.pause_ms(3_000) < 500) == (not has_restarted)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [2, 3])
def test_the_standby_replaces_a_primary_that_receives_nothing(nodes):
    for seed in range(0, 10, scaled(4, 1)):
        world = punctual(nodes, seed)
        standby = world.standby
        world.cut([*world.nodes, "etcd"], [world.primary.name], 100_000, both_ways=False)
        world.run(3_200)
        assert world.writers() == [standby]


def break_disk(node):
    report = node.relay_report
    node.relay_report = lambda: replace(report(), disk_error="full")


@pytest.mark.slow
def test_a_node_with_a_full_disk_is_neither_primary_nor_standby():
    world = punctual(3)
    first, second = world.primary, world.standby
    break_disk(second)
    world.run(4_000)
    third = world.standby
    assert third not in (first, second)
    break_disk(first)
    world.run(8_000)
    assert world.writers() == [third]
    assert (world.state.standby, world.state.is_planned) == (NO_STANDBY, True)
    # No other node could do better.
    break_disk(third)
    world.run(15_000)
    assert world.writers() == [third]


@pytest.mark.slow
def test_a_standby_without_etcd_is_replaced_only_by_a_better_one():
    for nodes in (2, 3):
        world = punctual(nodes)
        standby = world.standby
        standby.view.memory.etcd_error = "certificate expired"
        world.run(10_000)
        world.run_until_healthy(10_000)
        assert (world.standby is standby) == (nodes == 2)
