"""The weeks after a failover: redeployments, firewalls, dead addresses and bad disks."""

from collections import Counter
from unittest.mock import create_autospec

import pytest

from shmcache.replication.messages import Announce
from tests.simulation.deployment import Deployment, address
from tests.simulation.server import Server
from tests.simulation.test_survival import deployed, written


def failed_over(*links, storage="memory"):
    world = deployed("ba", *links, **dict.fromkeys("abc", storage))
    world.promote("b")
    return world, written(world, "b", *world.nodes)


def failed_over_without_addresses():
    """As with `--listen tcp://0.0.0.0:PORT`."""
    world = Deployment()
    world.add("a", "", "memory", announce="")
    world.add("b", "a", "memory", announce="")
    written(world, "a", "b")
    world.promote("b")
    written(world, "b")
    return world


def conflicts(world, name):
    return " ".join(one["reason"] for one in world.nodes[name].status()["conflicts"])


def roles_are_as_configured(world):
    written(world, "a", "b")
    assert world.writers() == ["a"] and world.nodes["b"].arguments["replica_of"], "the start was refused"


@pytest.fixture
def announced(monkeypatch):
    counts, ask = Counter(), Server.do_ask

    def count(node, where, call, future):
        counts[where] += isinstance(call, Announce)
        ask(node, where, call, future)

    monkeypatch.setattr(Server, "do_ask", count)
    return counts


@pytest.mark.parametrize("moment", ["fenced", "syncing", "following"])
def test_a_plain_pair_that_is_redeployed_in_turn_needs_no_operator(moment):
    world, keys = failed_over()
    world.reboot("a")
    a = world.nodes["a"]
    moments = {
        "fenced": lambda: a.stored.upstream,
        "syncing": lambda: a.is_syncing,
        "following": lambda: a.keys() and not a.is_syncing,
    }
    assert world.wait(moments[moment])
    world.reboot("b")
    roles_are_as_configured(world)
    assert not a.is_syncing and (moment != "following" or keys <= a.keys())


def test_so_does_a_pair_without_addresses():
    world = failed_over_without_addresses()
    world.reboot("a")
    assert world.wait(lambda: conflicts(world, "b"))
    world.reboot("b")
    roles_are_as_configured(world)


def test_a_promoted_instance_starts_with_a_corrupt_ancestry():
    world, keys = failed_over(storage="aof")
    world.power_off("b")
    (world.down["b"].host.data_dir / "ancestry").write_text("corrupt")
    world.start("b")
    roles_are_as_configured(world)
    assert keys <= world.nodes["b"].keys()


@pytest.mark.parametrize("change", ["switchover", "promote"])
def test_no_replica_takes_over_if_a_third_instance_leads(change):
    world, _ = failed_over("ca")
    world.replicate("c", "b")
    written(world, "b", "c")
    if change == "switchover":
        world.switchover("b", "c")
        written(world, "c", "a")
    world.power_off("b")
    world.promote("c")
    written(world, "c")
    world.start("b")
    assert not world.wait(lambda: "a" in world.writers(), 6_000)


def test_a_primary_that_cannot_follow_its_successor_names_the_remedy(announced):
    """Afterwards it is recognised as a replica, and gets no more announcements."""
    world = failed_over_without_addresses()
    assert "shmcache replicate" in conflicts(world, "a")
    world.replicate("a", "b")
    written(world, "b", "a")
    announced.clear()
    world.run(2_500)
    assert not conflicts(world, "a") and not announced.total()


@pytest.mark.parametrize("is_alive", [True, False])
def test_the_end_of_a_chain_notices_a_head_that_it_cannot_reach(is_alive):
    world = deployed("ba", "cb", **dict.fromkeys("abc", "memory"))
    world.reaches = lambda *names: {*names} != {"a", "c"}
    if not is_alive:
        world.power_off("a")
    world.promote("c")
    assert world.wait(lambda: "shmcache demote" in conflicts(world, "c"), 5_000) == is_alive


def test_dead_addresses_do_not_delay_a_fence(announced):
    world = deployed("ba", a="memory", b="memory")
    state = world.nodes["b"].relay.node.state
    state.ancestry = state.ancestry.with_members(*(address(f"gone{number}") for number in range(60)))
    world.power_off("a")
    world.promote("b")
    world.run(6_000)
    assert announced[address("a")] >= 5


def test_a_former_primary_that_reboots_as_a_peer_does_not_load_as_a_replica(monkeypatch):
    """Its workers would not enlarge the collections that peers merge element by element."""
    world, _ = failed_over(storage="aof")
    world.power_off("a")
    world.down["a"].arguments |= {"node": 1, "peers": [address("peer")]}
    monkeypatch.setattr(
        Server,
        "_start_worker",
        start := create_autospec(Server._start_worker, side_effect=Server._start_worker),
    )
    world.start("a")
    assert not start.call_args.args[1].replica_of
