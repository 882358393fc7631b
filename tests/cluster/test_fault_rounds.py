"""Seeded rounds of faults with real processes (docs/internals/fault-rounds.md)."""

import os

import pytest

from tests.cluster.rounds import plans, runs
from tests.cluster.rounds.plans import Fault, Layout, NodePlan, Restart, Round
from tests.cluster.rounds.promises import Damage
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

FIXED = {
    "a full disk at the standby": (63, 3),
    "a reboot with snapshots after a move": (94, 2),
    "a planned failover while etcd is full": (65, 3),
    "a restore from archives after a move": (11, 0),
    "a failover without DNS": (206, 1),
}
"""Seeds and rounds in which release d4b18a8b fails. A change of the generator needs new ones."""
LONG_ONLY = {"a restore from archives after a move"}
"""test_move_durability.py restores a cluster after a move with far fewer processes."""


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("name", scaled([name for name in FIXED if name not in LONG_ONLY], list(FIXED)))
def test_fixed_rounds(name, tmp_path):
    seed, number = FIXED[name]
    _, finding = runs.run_seed(seed, [number], tmp_path)
    assert finding is None, finding


RANDOM_ROUNDS = int(os.environ.get("CLUSTER_ROUNDS", scaled(1, 100)))


@pytest.mark.slow
@pytest.mark.timeout(300 + RANDOM_ROUNDS * 120)
def test_random_rounds(tmp_path):
    """CLUSTER_SEED is the first seed, CLUSTER_ROUNDS the number of rounds. CLUSTER_FAULT selects by words."""
    seed = int(os.environ.get("CLUSTER_SEED", scaled(1, run_seed())))
    findings = runs.run(seed, RANDOM_ROUNDS, tmp_path, os.environ.get("CLUSTER_FAULT", "").split(","))
    assert not findings, "\n\n".join([f"{len(findings)} of {RANDOM_ROUNDS} rounds have a finding", *findings])


def test_a_seed_repeats_its_rounds():
    assert [str(plans.plan(seed)[1][number]) for seed, number in FIXED.values()] == [
        "uneven load; s1 standby: full disk; s1 primary: stopped, loses memory",
        "s0 primary: has received slots; s0 set: killed, loses memory",
        "uneven load; full cache; etcd is full; s0 replica: planned failover",
        "s0 primary: has received slots; all nodes: killed, loses all but the archives",
        "DNS times out for nodes; s0 primary: killed, loses memory, stays down",
    ]


def test_500_rounds_have_every_fault():
    drawn = [plans.plan(seed) for seed in range(500 // plans.ROUNDS_PER_SEED)]
    text = " ".join(f"{layout} {one}" for layout, rounds in drawn for one in rounds)
    tables = (
        plans.PERSISTENCE,
        plans.POLICIES,
        plans.NODE_CONDITIONS,
        plans.ETCD_CONDITIONS,
        plans.DNS_CONDITIONS,
    )
    words = [word for table in (*tables, plans.MISHAPS) for word in table]
    words += ["in a full sync", "receives slots", "has received slots", "smaller limit", "but the archives"]
    assert [word for word in words if word not in text] == []


def damage_of(persistence, restart, *, ack="0", phase=None, conditions=()):
    """Of a restart of `restart.set`, or of its first node, in two sets of two nodes."""
    names = ("s0a", "s0b", "s1a", "s1b")
    layout = Layout(
        tuple(NodePlan(name, name[:2], 1, persistence) for name in names), ack, "noeviction", False
    )
    victims = layout.members(restart.set)[: 2 if restart.who == "set" else 1]
    plan = Round(0, False, False, False, conditions, phase, None, restart)
    return Damage(layout, plan, stopped=set(victims))


@pytest.mark.parametrize(
    ("persistence", "who", "loses", "keeps_old_keys", "keeps_new_writes"),
    [
        ("none", "set", "nothing", True, True),
        ("none", "primary", "memory", True, True),
        ("none", "set", "memory", False, False),
        ("snapshots", "set", "memory", True, False),
        ("always", "set", "memory and disk", False, False),
    ],
)
def test_the_oracle_calls_safe_what_the_guarantees_do(
    persistence, who, loses, keeps_old_keys, keeps_new_writes
):
    damage = damage_of(persistence, Restart("s0", who, False, loses))
    assert damage.keeps_old_keys(["s0"]) == keeps_old_keys
    assert damage.keeps_new_writes(["s0"], 1) == keeps_new_writes


@pytest.mark.parametrize(("ack", "is_safe"), [("1", True), ("0", False)])
def test_only_ack_protects_keys_that_move_to_a_set_without_a_standby(ack, is_safe):
    moved, away = Fault("has received slots", "s1", "primary"), Fault("away", "s1", "standby")
    damage = damage_of(
        "none", Restart("s1", "primary", False, "memory"), ack=ack, phase=moved, conditions=(away,)
    )
    assert damage.keeps_old_keys(["s0", "s1"]) == is_safe
