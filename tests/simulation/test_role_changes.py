"""Operators' requests that overlap or go unanswered."""

from dataclasses import replace

import pytest

from shmcache.limits import SWITCHOVER_S_MAX
from tests.simulation.data import numbers_at
from tests.simulation.operators import World

TIMEOUT_MS = int(SWITCHOVER_S_MAX * 1_200)


@pytest.fixture
def world():
    """`a` is the primary of `b` and `c`. Nothing is written."""
    world = World(0, faults=())
    world.run(500)
    assert world.repair().name == "a"
    world.writes = False
    return world


def unanswered_switchover(world):
    """`b` reads the request when its pause ends."""
    a, b, _ = world.nodes.values()
    world.pause(b, 10 * TIMEOUT_MS)
    results = a.call("switchover", to=b.address)
    world.run(1_500)
    assert b.inbox and not results
    return a, b


@pytest.mark.parametrize("then", ["the relay restarts", "another switchover times out"])
def test_writes_stay_paused_until_the_target_answers(world, then):
    a, b = unanswered_switchover(world)
    if then == "the relay restarts":
        a.kill_relay()
    else:
        a.relay.node.acks.followers[b.replica_id].positions.clear()
        a.call("switchover", to=b.address)
    world.run(TIMEOUT_MS)
    assert not world.writers()
    world.pause(b, 0)
    world.run(3_000)
    if not world.writers():
        world.call(a, "switchover", to=b.address)
    assert world.writers() == [b]
    world.converge(b)


def test_the_target_of_a_cancelled_switchover_does_not_replace_the_primary(world):
    a, b = unanswered_switchover(world)
    world.call(a, "promote")
    written = dict([world.data.write(a)])
    world.pause(b, 0)
    world.run(4_000)
    assert not world.logged["promoted"] and a.stored.epoch == 1
    assert world.writers() == [a] and world.data.has(a, written)
    world.converge(a)


@pytest.mark.parametrize("pause_ms", [0, 20, 40, 60, 1_500])
def test_only_one_of_two_targets_becomes_the_primary(world, pause_ms):
    a, b, c = world.nodes.values()
    world.pause(b, 4_000 * (pause_ms > 1_000))
    a.call("switchover", to=b.address)
    world.run(pause_ms)
    a.call("switchover", to=c.address)
    world.run(7_000)
    assert len(world.writers()) == world.logged["promoted"] == 1
    world.converge(*world.writers())


def test_a_promotion_replaces_an_earlier_request_to_replicate(world):
    b = world.nodes["b"]
    results = b.call("replicate", primary="tcp://nobody:1")
    world.call(b, "promote")
    world.run(2_000)
    assert world.writers() == [b] and "promoted meanwhile" in str(results[0])


def test_a_switchover_finds_a_replica_just_after_its_cold_start(world):
    a, b, _ = world.nodes.values()
    b.destroy()
    world.start("b", 2, a.address)
    world.run(800)
    a.call("switchover", to=b.address)
    world.run(1_500)
    assert [(node.name, numbers_at(node)) for node in world.writers()] == [("b", numbers_at(a))]


def test_an_active_active_peer_refuses_a_switchover(world):
    a, b, _ = world.nodes.values()
    a.options = replace(a.options, peers=("tcp://peer:1",))
    a.kill_relay()
    world.run(2_000)
    assert "active-active peers" in str(a.call("switchover", to=b.address)[0])
