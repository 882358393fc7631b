"""Operators' requests that overlap or go unanswered."""

from dataclasses import replace

import pytest

from shmcache.limits import SWITCHOVER_S_MAX
from shmcache.replication.messages import encode
from shmcache.replication.state import Promotion
from shmcache.replication.succession import rules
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
    assert not world.logged["promoted"]
    assert world.writers() == [a] and world.data.has(a, written)
    world.converge(a)


@pytest.mark.slow_after_first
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


def test_a_restarted_relay_confirms_no_second_successor(world):
    (a, b), c = unanswered_switchover(world), world.nodes["c"]
    followed = {"history": a.stored.history, "positions": encode(a.relay.node.heads())}
    world.call(a, "confirm", replica=b.replica_id, epoch=2, followed=followed)
    a.kill_relay()
    world.run(5_000)
    results = a.call("switchover", to=c.address)
    world.run(2_000)
    assert "earlier switchover" in str(results[0]) and not world.writers()
    world.pause(b, 0)
    a.call("switchover", to=b.address)
    world.run(3_000)
    assert world.writers() == [b] and world.logged["promoted"] == 1


def unnotified(node):
    return node.relay.node.state.is_primary and rules.unnotified(node.relay.node.state.terms)


@pytest.mark.parametrize("targets", ["c", "cb"])
def test_a_former_primary_is_fenced_after_later_switchovers(world, targets):
    a, primary, c = world.nodes.values()
    world.cut(["a"], world.nodes, 12_000)
    world.call(primary, "promote")
    world.call(c, "replicate", primary=primary.address)
    for target in map(world.nodes.get, targets):
        world.call(primary, "switchover", to=target.address)
        primary = target
    world.nodes["b"].kill_relay()
    assert a in world.writers()
    world.run(16_000)
    assert world.writers() == [primary] and not any(unnotified(node) for node in world.nodes.values())
    world.converge(primary)


@pytest.mark.parametrize("repoints", [False, True])
def test_the_promoted_end_of_a_chain_fences_its_start(world, repoints):
    a, b, c = world.nodes.values()
    world.call(c, "replicate", primary=b.address)
    world.run(2_000)
    world.cut(["a"], world.nodes, 4_000)
    world.call(c, "promote")
    if repoints:
        world.call(b, "replicate", primary=c.address)
    world.run(9_000)
    assert world.writers() == [c] and a.stored.upstream == c.address and not unnotified(c)
    world.converge(c)


def test_a_peer_stays_a_peer_when_its_replica_is_promoted(world):
    a, b, _ = world.nodes.values()
    a.options = replace(a.options, peers=("tcp://peer:1",))
    a.kill_relay()
    world.call(b, "promote")
    world.run(4_000)
    assert list(a.relay.roles.links) == ["tcp://peer:1"] and not unnotified(b)


def test_an_operator_can_make_a_primary_follow_an_older_epoch(world):
    a, b, c = world.nodes.values()
    world.call(a, "switchover", to=b.address)
    c.destroy()
    world.start("c", 2, "")
    world.leaders.add(c := world.nodes["c"])
    world.run(500)
    world.call(b, "replicate", primary=c.address)
    world.converge(c)
    assert world.writers() == [c]


def overrule_a_confirmed_switchover(world):
    a, b, c = world.nodes.values()
    run_relay = b.step

    def until_confirmed(event):
        run_relay(event)
        if isinstance(b.relay.node.state.role, Promotion):
            b.step = run_relay
            world.pause(b, 8_000)

    b.step = until_confirmed
    a.call("switchover", to=b.address)
    world.run(2_000)
    world.call(a, "promote")
    return a, b, c


@pytest.mark.parametrize("kills", [False, True])
def test_a_later_promotion_of_an_overruled_target_lasts(world, kills):
    """Both were promoted from one term, so the operator must choose."""
    a, b, c = overrule_a_confirmed_switchover(world)
    world.cut(["a"], world.nodes, 15_000)
    if kills:
        b.kill_relay()
    world.run(11_000)
    world.call(b, "promote")
    written = dict([world.data.write(b)])
    world.run(9_000)
    assert world.writers() == [a, b] and all(one.relay.node.conflicts.rows() for one in (a, b))
    for loser in (a, c):
        world.call(loser, "replicate", primary=b.address)
    world.converge(b)
    assert world.data.has(b, written) and not any(one.relay.node.conflicts.rows() for one in (a, b))


@pytest.mark.parametrize("switches", [False, True])
def test_a_promotion_overrules_a_confirmed_switchover(world, switches):
    a, _, c = overrule_a_confirmed_switchover(world)
    written = dict([world.data.write(a)])
    if switches:
        world.call(a, "switchover", to=c.address)
    world.run(12_000)
    primary = c if switches else a
    assert world.logged["promoted"] == 1 + switches and world.writers() == [primary]
    assert world.data.has(primary, written)
    world.converge(primary)
    assert {node.stored.epoch for node in world.nodes.values()} == {3 + switches}


def detach(world, node):
    world.leaders.add(node)
    world.call(node, "promote", detaches=True)


def splits(node):
    return [(split.instance, split.was) for split in node.relay.node.splits.latest]


@pytest.mark.parametrize("follower", ["a", "b"])
def test_replicaof_no_one_leaves_a_running_primary_alone_and_can_be_undone(world, follower):
    a, b, _ = world.nodes.values()
    detach(world, b)
    world.run(4_000)
    assert world.writers() == [a, b] and b.replica_id not in a.relay.node.acks.followers
    assert splits(a) == [(b.address, "replica")] and splits(b) == [(a.address, "primary")]
    leader = b if follower == "a" else a
    world.call(world.nodes[follower], "replicate", primary=leader.address)
    world.converge(leader)
    assert world.writers() == [leader] and not splits(a) and not splits(b)


def test_replicaof_no_one_at_the_end_of_a_chain_leaves_its_start_alone(world):
    a, b, c = world.nodes.values()
    world.call(c, "replicate", primary=b.address)
    world.run(2_000)
    detach(world, c)
    world.run(4_000)
    assert world.writers() == [a, c]


def test_replicaof_no_one_fences_an_unreachable_primary_later(world):
    _, b, _ = world.nodes.values()
    world.cut(["a"], world.nodes, 4_000)
    detach(world, b)
    world.run(9_000)
    assert world.writers() == [b] and not splits(b)


def test_replicaof_no_one_does_not_fence_a_primary_that_was_never_reached(world):
    a, b, _ = world.nodes.values()
    detach(world, b)
    world.cut(["a"], world.nodes, 6_000)
    world.call(b, "replicate", primary=a.address)
    detach(world, b)
    world.run(9_000)
    assert world.writers() == [a, b]
