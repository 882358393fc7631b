"""What agents, commands and tools make of the states of several sets. No process runs here."""

import contextlib
import json
import time
import uuid
from dataclasses import replace

import pytest

from shmcache.cli.cluster import repairs, status
from shmcache.cli.cluster.survey import Answer, Survey
from shmcache.cli.doctor.cluster_checks import check_role
from shmcache.cluster.other_sets import OtherSets
from shmcache.cluster.registry import Registry
from shmcache.errors import ConfigError
from shmcache.limits import (
    AGENT_CALL_BYTES_MAX,
    CLUSTER_ENDED_IDS_MAX,
    CLUSTER_EVENTS_MAX,
    CLUSTER_NODES_MAX,
    CLUSTER_OLDER_STATE_S,
    CLUSTER_SETS_MAX,
    ETCD_REPLY_BYTES_MAX,
    ETCD_SWAP_KEYS_MAX,
)
from shmcache.observation.cluster_status import status_of
from shmcache.observation.cluster_text import report, troubles
from shmcache.protocol.shm.cluster import ClusterRegion, Memory, Word
from shmcache.protocol.wire import control
from shmcache.protocol.wire.membership import NodeRecord, Orders, Report, SetState, canonical
from shmcache.protocol.wire.slot_owners import SlotOwners
from tests.support.instance import remove_objects

OWNERS = SlotOwners.initial(["s0", "s1", "s2"])
NODES = {
    name + letter: NodeRecord(id=f"{name}{letter}.1", set=name, incarnation=1)
    for name in OWNERS.sets
    for letter in "abc"
}
STATES = {
    name: SetState(version=6).successor("put", epoch=2, primary=f"{name}a.1", standby=f"{name}b.1")
    for name in OWNERS.sets
}


def registry(states=STATES, nodes=NODES, cluster_id="id", owners=OWNERS):
    values = {f"node/{name}": canonical(node.to_json()) for name, node in nodes.items()}
    values |= {f"set/{name}": state.text for name, state in states.items()}
    values |= {"cluster": canonical({"id": cluster_id, "format": 2}), "slots": canonical(owners.to_json())}
    return Registry.parse(values)


def running(name, states=STATES, nodes=NODES, **more):
    others = dict(states)
    node = nodes[name]
    memory = Memory("shop", "id", node.set, node, nodes, others.pop(node.set), OWNERS, other_sets=others)
    return Answer(memory, Report(stamp=5), reaches_etcd=True, **more)


def survey(stored, *answers):
    records = {node.id: node for node in answers[0].memory.nodes.values()}
    by_id = {answer.node.id: answer for answer in answers}
    return Survey("shop", "id", stored, records=records, answers=by_id, owners=OWNERS)


def test_an_older_state_of_another_set_is_adopted_only_if_it_lasts():
    memory, sets, wait_us = running("s0a").memory, OtherSets(), int(CLUSTER_OLDER_STATE_S * 1e6)
    older = SetState().successor("put", epoch=1, primary="s1c.1")
    restored = registry({"s1": older, "s9": older})
    assert sets.newest(memory, restored, 0) == sets.newest(memory, restored, wait_us - 1) == memory.other_sets
    assert sets.newest(memory, registry(), wait_us) == memory.other_sets
    assert sets.newest(memory, restored, 2 * wait_us) == memory.other_sets
    assert sets.newest(memory, restored, 3 * wait_us) == {"s1": older, "s2": STATES["s2"]}
    later = STATES["s1"].successor("next", epoch=3)
    assert sets.newest(memory, registry({"s1": later}), 3 * wait_us)["s1"] == later


def test_a_set_that_has_not_started_is_named_by_all_tools():
    states = {name: STATES[name] for name in ("s0", "s1")}
    nodes = {name: node for name, node in NODES.items() if node.set in states}
    answers = [running(name, states, nodes, lease_left_ms=int(name.endswith("a"))) for name in nodes]
    found = status.describe(survey(registry(states, nodes), *answers))
    assert [(one["health"], one["has_started"]) for one in found["sets"]] == [
        *[("ok", True)] * 2,
        ("no_primary", False),
    ]
    assert (sum(one["slots"] for one in found["sets"]), status.exit_code(found)) == (16384, 1)
    assert f"({OWNERS.count('s2')} slots, not started)\nwarning: set s2 has not" in status.as_text(found)

    memory = replace(answers[0].memory, orders=Orders(role="primary"))
    seen = status_of(memory, dict.fromkeys(Word, 2) | {Word.LEASE_UNTIL_US: 3}, 2, time.time())
    assert [(kind, text[-4:]) for kind, text in troubles(seen, 0)] == [("unstarted_sets", ": s2")]
    assert f"{OWNERS.count('s0'):,} of 16,384 slots, 3 sets" in "\n".join(report(seen, 0))
    assert [check.level for check in check_role("x", seen, 0)] == ["fail"]


def test_recovery_changes_only_the_sets_that_need_it():
    """s0 heals by itself, s1 has lost its primary, and no node of s2 runs."""
    found = survey(registry({}), running("s0a", lease_left_ms=1), running("s1b"), running("s1c"))
    (plan,), (refusal,) = repairs.recoveries(found, "x")
    assert (plan.primary.name, list(plan.silent), list(plan.change.new)) == ("s1b", ["s1a.1"], ["set/s1"])
    assert refusal.startswith("set s2 is not recovered")
    assert "set s2: start the nodes that have its data" in status.describe(found)["warnings"][-1]


@pytest.mark.parametrize("cluster_id", ["other", "id"])
def test_recovery_replaces_other_slots_in_one_transaction(cluster_id):
    state, nodes = SetState().successor("put", primary="z.1"), {"z": NodeRecord(id="z.1", set="s0")}
    stored = registry({"s0": state}, nodes, cluster_id, SlotOwners.initial(["s0"]))
    answers = [running("s0a", lease_left_ms=1), running("s1b")]
    plans, refusals = repairs.recoveries(survey(stored, *answers), "x")
    after = Registry.parse({key: text for key, text in repairs.combined(plans).new.items() if text})
    assert (after.cluster_id, after.owners, refusals) == ("id", OWNERS, [])
    assert {name: one.primary for name, one in after.sets.items()} == {"s0": "s0a.1", "s1": "s1b.1"}
    rival = running("s1c", STATES | {"s1": STATES["s1"].successor("next", epoch=3, primary="s1c.1")})
    with pytest.raises(ConfigError, match="each act as the primary"):
        repairs.recoveries(survey(stored, *answers, running("s1a"), rival), "x")


def test_a_lost_set_does_not_block_repairs_of_another():
    found = survey(registry({"s0": STATES["s0"]}), running("s0c"))
    assert list(repairs.forced_failover(found, "s0", None, "x").change.new) == ["set/s0"]
    with pytest.raises(ConfigError, match="cluster recover"):
        repairs.removal(found, "s1c")


def test_the_last_node_of_a_set_is_not_forgotten():
    states, nodes = {"s0": STATES["s0"]}, {name: NODES[name] for name in ("s0a", "s1c")}
    with pytest.raises(ConfigError, match="last one of set s1"):
        repairs.removal(survey(registry(states, nodes), running("s0a", states, nodes)), "s1c")


def test_the_largest_cluster_fits_the_region_and_the_messages():
    owners, nodes = SlotOwners.initial([f"{number:063}" for number in range(CLUSTER_SETS_MAX)]), {}
    address = f"tcp://{'h' * 253}:65535"
    for number in range(CLUSTER_NODES_MAX):
        node_id = f"{number:063}.{'f' * 32}"
        node = NodeRecord(id=node_id, set=owners.sets[number % CLUSTER_SETS_MAX], zone="z" * 63, key="k" * 40)
        addresses = dict.fromkeys(("agent", "router", "resp"), address)
        nodes[node.name] = replace(node, ended=(node_id,) * CLUSTER_ENDED_IDS_MAX, **addresses)
    state = SetState(version=1 << 40).successor(f"{node_id}/{1 << 60}", primary=node_id, standby=node_id)
    states = dict.fromkeys(owners.sets, state)
    events = [{"reason": "e" * 500}] * CLUSTER_EVENTS_MAX
    memory = Memory("shop", "id", node.set, node, nodes, state, owners, other_sets=states, events=events)
    instance = f"t{uuid.uuid4().hex[:10]}"
    try:
        with contextlib.closing(ClusterRegion.take(instance)) as region:
            region.store_memory(memory)
            assert region.memory() == memory
    finally:
        remove_objects(instance)
    assert len(control.reply({"memory": memory.to_json()}, 1)[-1]) < AGENT_CALL_BYTES_MAX
    stored = registry(states, nodes, owners=owners)
    # etcd sends base64.
    assert 2 * len(json.dumps(stored.values)) < ETCD_REPLY_BYTES_MAX
    assert (
        len(repairs.format_change(Survey("shop", "id", replace(stored, format=-1), owners=owners), 0).old)
        == ETCD_SWAP_KEYS_MAX
    )
