"""The failover protocol keeps its invariants in simulated histories, and needs each of its rules."""

import inspect
import os
import statistics
import textwrap
from functools import partial

import pytest

from shmcache.cluster import roles
from shmcache.cluster.timing import Timing
from shmcache.cluster.view import Handover, View
from shmcache.protocol.shm.cluster import FOREVER_US
from shmcache.protocol.wire.membership import ALONE, SetState
from tests.cluster.simulated_outages import survive_outage
from tests.cluster.simulation import SHORT_FAULTS, Violation, history, settled
from tests.simulation.data import numbers_at
from tests.support.tiers import scaled


@pytest.mark.slow_after_first
@pytest.mark.parametrize("nodes", [1, 2, 3, 5])
def test_invariants_hold_under_random_faults(nodes):
    for seed in range(scaled(2, 4)):
        history(nodes, seed, faults=SHORT_FAULTS)


HISTORIES = int(os.environ.get("HISTORIES", scaled(5, 2_000)))


@pytest.mark.slow
@pytest.mark.timeout(180 + HISTORIES * 5)
def test_invariants_hold_in_many_histories():
    """Each ends with a fault that lasts. HISTORY_SEED is the first seed, and HISTORIES their number."""
    first, findings = int(os.environ.get("HISTORY_SEED", 100)), []
    for seed in range(first, first + HISTORIES):
        nodes = 1 + seed % 5
        try:
            world = history(nodes, seed, read_replicas=seed % 3)
            if nodes > 1:
                survive_outage(world)
        except Violation as error:
            findings.append(f"seed {seed}: {error}")
    assert not findings, "\n".join(findings)


def rewrite(monkeypatch, owner, name, old, new):
    """Run a function of the product with a part of its source replaced."""
    function = getattr(owner, name)
    source = textwrap.dedent(inspect.getsource(function)).removeprefix("@classmethod\n")
    assert source.count(old) == 1
    found = {}
    exec(source.replace(old, new), function.__globals__, found)
    monkeypatch.setattr(owner, name, classmethod(found[name]) if inspect.ismethod(function) else found[name])


# A rule, how it is left out, and the fault that shows the consequence.
OMISSIONS = {
    "the lease is shorter than the promise": (Timing, "of", "1_500, 1_200", "1_500, 1_900", "isolate"),
    "the lease counts from the call": (View, "note_answer", "us, answer.number)", "us, now_us)", "stall"),
    "a promise is stored": (
        View,
        "__post_init__",
        "self.timing =",
        "self.promise_us = 0; self.timing =",
        "isolate",
    ),
    "a pending put is stored": (
        View,
        "__post_init__",
        "self.timing =",
        "self.memory.pending = None; self.timing =",
        "forget",
    ),
    "a new primary waits for its promise": (roles, "lease_until", " or now_us < view.promise_us", "", "slow"),
    "both standbys renew": (
        roles,
        "lease_until",
        "[memory.pending] if memory.pending else []",
        "[]",
        "forget",
    ),
    "a candidate catches up": (roles, "_lead", "(obeyed and wanted in obeyed.reached)", "True", "lag"),
    "both standbys acknowledge": (
        roles,
        "_orders_to_lead",
        "view.candidate, pending.state.standby if pending else ALONE",
        "view.candidate",
        "forget",
    ),
    "a standby in doubt stops renewing": (View, "answer", " and not self._may_lead(now_us)", "", "doubt"),
    "a lone primary needs heartbeats": (Timing, "of", "30_000", "900_000", "alone"),
    "a put that may arrive is kept": (View, "note_put_void", "not self.open_puts", "True", "late_refusal"),
    "a primary stops before it hands over": (roles, "_lead", " and obeyed.is_drained", "", "planned"),
}
FIRST_SEEDS = dict(zip(OMISSIONS, (23, 0, 13, 24, 25, 11, 0, 71, 6, 0, 7, 0), strict=True))
"""These save the search. After a change of the simulation, it goes on from there."""


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("rule", OMISSIONS)
def test_each_rule_is_needed(rule, monkeypatch):
    *omission, fault = OMISSIONS[rule]
    rewrite(monkeypatch, *omission)
    with pytest.raises(Violation):
        for seed in range(FIRST_SEEDS[rule], 400):
            history(3, seed, faults=(fault, fault, fault, "isolate"))


@pytest.mark.slow
def test_the_standby_writes_within_the_target():
    pauses = []
    for seed in range(20):
        world = settled(3, seed)
        world.kill(world.primary, 60_000)
        pauses.append(world.pause_ms(10_000))
    assert statistics.median(pauses) <= 1_700
    assert max(pauses) <= 3_500


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["etcd", "standby"])
def test_a_primary_writes_on_while_it_reaches_its_standby_or_etcd(lost):
    world = settled(2)
    primary, epoch = world.primary, world.state.epoch
    world.cut([*world.nodes, "etcd"], ["etcd" if lost == "etcd" else world.standby.name], 200_000)
    paused = 0
    for _ in range(5_000):
        world.step()
        paused += world.writers() != [primary]
    # Three in a hundred simulated messages are a second late.
    assert paused < 100
    assert world.state.epoch == epoch


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [2, 3])
def test_a_primary_writes_on_when_its_standby_returns_empty_at_once(nodes):
    for seed in range(0, 20, scaled(8, 4)):
        world = settled(nodes, seed)
        world.is_punctual = True
        world.run(2_000)
        primary, former = world.primary, world.standby
        world.kill(former, 100)
        primary.read_at = world.t + 200
        while world.state.standby == former.id or not world.state.has_standby:
            world.step()
            assert world.writers() == [primary]
            assert world.t < 30_000
        world.run(1_200)
        assert former.id not in primary.view.peers


def test_a_primary_that_hears_nothing_yields():
    world = settled(3)
    primary = world.primary
    world.cut([*world.nodes, "etcd"], [primary.name], 100_000, both_ways=False)
    world.run(7_000)
    assert world.writers()
    assert world.primary is not primary


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 2, 3])
def test_read_replicas_never_lead_and_follow_in_the_end(nodes):
    for seed in range(2):
        world = history(nodes, seed, faults=SHORT_FAULTS, read_replicas=1 + seed)
        world.run(1_000)
        last = numbers_at(world.primary)
        world.run(3_000)
        assert any(last.values()) and world.data.has(world.nodes["r"], last)


def test_a_primary_with_only_read_replicas_needs_no_lease():
    world = settled(1, read_replicas=1)
    world.run(5_000)
    reader = world.nodes["r"]
    assert reader.clock() - reader.view.primary_heard_us < 1_500_000
    assert (world.state.standby, world.primary.lease[1]) == (ALONE, FOREVER_US)


@pytest.mark.slow
def test_a_read_replica_does_not_take_over_from_a_primary_without_a_standby():
    world = settled(2, read_replicas=1)
    world.kill(world.standby, 200_000)
    world.run(3_000)
    world.kill(world.primary, 200_000)
    assert world.pause_ms(140_000) == 140_000


def test_no_takeover_waits_for_a_silent_read_replica():
    world = settled(2, read_replicas=1)
    for node in list(world.nodes.values()):
        world.kill(node, 200_000 if node.name == "r" else 100)
    assert world.pause_ms(10_000) < 5_000


def test_a_primary_that_hears_only_a_read_replica_yields():
    world = settled(2, read_replicas=1)
    primary = world.primary
    world.cut([world.standby.name, "etcd"], [primary.name], 100_000, both_ways=False)
    world.run(7_000)
    assert world.writers()
    assert world.primary is not primary


def test_a_planned_failover_waits_for_no_promise():
    world = settled(3)
    target = next(node for node in world.nodes.values() if node not in (world.primary, world.standby))
    world.primary.view.handover = Handover(target.id, world.primary.clock() + 10_000_000)
    paused = 0
    for _ in range(300):
        world.step()
        paused += not world.writers()
    assert world.writers() == [target]
    assert paused < 25


def test_an_isolated_primary_stops_before_its_successor_writes():
    """Each step of the simulation checks that at most one node has a lease."""
    world = settled(3)
    standby = world.standby
    world.cut([world.primary.name], [*world.nodes, "etcd"], 100_000)
    world.run(4_000)
    assert world.writers() == [standby]


def test_planned_failovers_lose_no_acknowledged_write():
    history(3, 0, faults=("planned", "planned", "planned", "isolate"))


@pytest.mark.parametrize("seed", range(4))
def test_the_survivor_takes_over_when_primary_and_standby_restart_empty(seed):
    """With some seeds, the survivor would also win a plain race."""
    world = settled(3, seed)
    survivor = next(node for node in world.nodes.values() if node not in (world.primary, world.standby))
    for node in (world.primary, world.standby):
        world.kill(node, 100)
    assert world.pause_ms(10_000) < 5_000
    assert world.writers() == [survivor]


def test_an_empty_node_does_not_lead_a_set_that_etcd_has_forgotten():
    world = settled(3)
    primary = world.primary
    third = next(node for node in world.nodes.values() if node not in (primary, world.standby))
    world.cut([primary.name], ["etcd", third.name], 3_000)
    world.state = SetState()
    world.kill(third, 0)
    # The primary's put follows a state that etcd lacks.
    world.change_state = partial(setattr, world, "state")
    world.run(2_500)
    assert world.state == SetState()
    world.run(3_500)
    assert world.writers() == [primary]
    assert world.state.primary == primary.id
