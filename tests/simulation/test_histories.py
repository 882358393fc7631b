"""Simulated histories repeat exactly, and find the replication faults of the git history."""

import os

import pytest

from shmcache.replication import shipping
from shmcache.replication.cluster_node.steering import Steering
from shmcache.replication.receiving.stream import Stream
from shmcache.replication.receiving.walks import Walk
from shmcache.replication.state import State
from tests.cluster import simulation
from tests.cluster.test_roles import rewrite
from tests.simulation import operators
from tests.simulation.network import Violation
from tests.support.tiers import scaled

HISTORIES = int(os.environ.get("HISTORIES", scaled(3, 2_000)))


def cluster(seed):
    return simulation.history(1 + seed % 5, seed, read_replicas=seed % 3)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("history", [operators.history, cluster])
def test_a_seed_repeats_its_history(history):
    first, other, again = [
        (world.trace, {**world.logged}, world.data.versions) for world in map(history, (2, 1, 2))
    ]
    assert first == again and first[0] != other[0]


@pytest.mark.slow
@pytest.mark.timeout(180 + HISTORIES * 5)
def test_operators_change_roles_under_random_faults():
    first, findings = int(os.environ.get("HISTORY_SEED", 100)), []
    for seed in range(first, first + HISTORIES):
        try:
            operators.history(seed)
        except Violation as error:
            findings.append(f"seed {seed}: {error}")
    assert not findings, "\n".join(findings)


# By the commit that fixed it: how the fault is put back, and the seed at which the search begins.
FAULTS = {
    "8efaa017: all workers continue from the largest cursor": (
        (
            Walk,
            "_step",
            "cursor=cursor",
            "cursor=cursor and max([cursor, *(one.cursor for _, batch in self._running.values() "
            "for one in batch.replies.values())])",
        ),
        (operators.history, 0),
    ),
    "33b58134: a write counts as arrived with the first slice": (
        (Stream, "_note_applied", 'shard.phase == "following"', "True"),
        (operators.history, 0),
    ),
    "7beb80fe: the marks of an interrupted sync stay": (
        (State, "become_replica", "= Completeness.SYNCING", "= Completeness.COMPLETE"),
        (operators.history, 0),
    ),
    "c81bc7ae: position 0 stands for the oldest record": (
        (shipping, "open_tailer", "position == 0 and", "False and"),
        (operators.history, 31),
    ),
    "0fd5d712: a replica does not notice that the primary's relay has restarted": (
        (Stream, "on_reply", '"STRANGER"', "None"),
        (operators.history, 0),
    ),
    "b3418a14: a node that has lost a shard ranks like a complete one": (
        (Steering, "_rank", "if is_mixed else", "if False else"),
        (cluster, 12),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_a_former_fault_is_found(fault, monkeypatch):
    change, (history, first) = FAULTS[fault]
    rewrite(monkeypatch, *change)
    with pytest.raises(Violation):
        for seed in range(first, first + 500):
            history(seed)
    monkeypatch.undo()
    history(seed)
