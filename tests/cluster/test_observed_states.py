"""What the tools say about each state of a node. No process runs here."""

from dataclasses import replace
from itertools import pairwise

import pytest

from shmcache.cli.doctor import cluster_checks
from shmcache.cli.doctor.cluster_checks import EtcdMember, Peer
from shmcache.cli.top.screen import Screen
from shmcache.cluster.move_events import move_events
from shmcache.cluster.roles import decide
from shmcache.cluster.view import View
from shmcache.observation.cluster_status import move_progress, status_of
from shmcache.observation.cluster_text import event_text, report, troubles
from shmcache.observation.events import decide_events
from shmcache.observation.figures import Figures
from shmcache.observation.view import view
from shmcache.protocol.shm.cluster import FOREVER_US, Memory, Word
from shmcache.protocol.wire.membership import ALONE, NO_STANDBY, NodeRecord, Orders, RelayReport, SetState
from shmcache.protocol.wire.moves import Move, Moves
from shmcache.protocol.wire.slot_owners import SlotOwners
from tests.metrics.test_view import reading, shard

NOW_US, NOW_S, SECOND = 10**9, 1_800_000_000, 10**6
STATE = SetState().successor("a.1/0", epoch=2, primary="a.1", standby="b.1", failover_ms=1500)
STANDBY = Orders(role="replica", is_standby=True)


def records(*ids):
    return {node.name: node for node in (NodeRecord(id=one, set="s0") for one in ids)}


def status(lease=1, primary=None, etcd=0.5, agent=0.05, **changes):
    """Of a healthy primary. `lease`: seconds left; the next three: seconds since the contact."""
    nodes = records("a.1", "b.1", "c.1")
    memory = Memory("shop", "id", "s0", nodes["a"], nodes, STATE, orders=Orders(role="primary"))
    ages = {Word.PRIMARY_CONTACT_US: primary, Word.ETCD_CONTACT_US: etcd, Word.AGENT_RAN_US: agent}
    words = {word: 0 if age is None else NOW_US - int(age * SECOND) for word, age in ages.items()}
    words[Word.LEASE_UNTIL_US] = FOREVER_US if lease is None else NOW_US + lease * SECOND
    return status_of(replace(memory, **changes), words, NOW_US, NOW_S)


def failover(age_s, planned=False, cause="silence"):
    details = {"former": "b", "primary": "a", "epoch": 2, "planned": planned, "cause": cause}
    return {"number": age_s, "at": NOW_S - age_s, "kind": "failover"} | details


def loss(age_s, **changes):
    details = {"writes": 3, "is_partial": False, "file": "/x/lost.jsonl"} | changes
    return {"number": 1, "at": NOW_S - age_s, "kind": "writes_lost"} | details


@pytest.mark.parametrize(
    ("found", "role", "kinds"),
    [
        (status(), "primary", []),
        (status(lease=None, state=replace(STATE, standby=ALONE), nodes=records("a.1")), "primary", []),
        (status(lease=0, primary=1, orders=STANDBY), "standby", []),
        (status(lease=0), "primary", ["no_primary"]),
        (status(lease=0, primary=2, orders=STANDBY), "standby", ["no_primary"]),
        (status(lease=0, orders=Orders(role="replica")), "replica", ["no_primary"]),
        (status(lease=0, orders=Orders(), state=SetState()), "none", ["no_primary"]),
        (status(state=replace(STATE, standby=NO_STANDBY)), "primary", ["no_standby"]),
        (status(etcd=6), "primary", ["no_etcd"]),
        (status(etcd_error="wrong password"), "primary", ["no_etcd"]),
        (status(lease=0, agent=9, etcd=9), "unknown", ["agent_stalled"]),
        (status(lease=0, agent=None, orders=STANDBY), "unknown", ["agent_stalled"]),
        (status(lease=20, agent=9), "primary", ["agent_stalled"]),
        (status(lease=0, orders=Orders(), is_superseded=True), "none", ["superseded"]),
        (status(latest={"failover": failover(5)}), "primary", ["failover"]),
        (status(latest={"failover": failover(5, True, "request")}), "primary", []),
        (status(latest={"failover": failover(61), "writes_lost": loss(3601)}), "primary", []),
        (status(latest={"writes_lost": loss(3599)}), "primary", ["writes_lost"]),
        (status(events=[failover(3000), failover(200), failover(100)]), "primary", ["frequent_failovers"]),
        (status(events=[failover(4000), failover(300, True), failover(200), failover(100)]), "primary", []),
    ],
)
def test_each_state_has_its_warnings_in_top_and_doctor(found, role, kinds):
    warnings = dict(troubles(found, NOW_S))
    assert (found["role"], list(warnings)) == (role, kinds)
    seen = view(reading(-1, [shard()]), reading(0, [shard()], cluster=found))
    assert seen["warnings"] == list(warnings.values())
    screen = Screen(1)
    screen.add(seen)
    text = "\n".join(line.text for line in screen.lines(120, 24))
    assert all(one in text for one in (role.replace("none", "no role"), "shop/s0", *warnings.values()))
    levels = {check.level for check in cluster_checks.check_role("x", found, NOW_S)}
    assert (levels == {"ok"}) == (kinds in ([], ["failover"]))


def test_names_from_etcd_stay_text():
    name = "\x1b[2J{epoch}\ud800"
    latest = {"failover": failover(5) | {"former": name, "cause": name}}
    found = status(state=replace(STATE, standby=f"{name}.1"), etcd_error=name, latest=latest)
    text = "".join(report(found, NOW_S))
    assert text.isprintable()
    assert text.count("\\x1b[2J{epoch}") == 4


def test_a_loss_says_what_is_not_known():
    assert event_text(loss(0)) == "3 write(s) lost in a failover, saved in /x/lost.jsonl"
    text = event_text(loss(0, is_partial=True, file=""))
    assert text == "over 3 write(s) lost in a failover; they could not be saved"


def test_history_does_not_take_a_dead_agent_for_a_primary():
    counters = ("keys", "flushes", "evicted", "out_of_memory", "used_bytes", "memory_bytes")
    header = dict.fromkeys((*counters, "policy", "samples", "lfu_log_factor", "lfu_decay_ms"), 0)
    shards, events = [header | {"heartbeat_ms": NOW_S * 1000}], [failover(1)]
    states = [status(), status(lease=0), status(lease=0, agent=3), *[status(events=events)] * 2]
    readings = [Figures("x", NOW_S, 0, dict(enumerate(shards)), cluster=one) for one in states]
    kinds, lasting = [], {}
    for before, after in pairwise(readings):
        found, lasting = decide_events(before, after, lasting)
        kinds.append([event.kind for event in found])
    assert kinds == [["no_primary"], ["agent_stalled"], ["failover", "agent_resumed", "primary_back"], []]


def follower(state, *ids):
    nodes = records("c.1", *ids)
    found = View(Memory("shop", "id", "s0", nodes["c"], nodes, state), 0, 1500, NOW_US)
    found.relay = RelayReport(is_replica=True, stamp=1)
    found.see_etcd(state, NOW_US, NOW_US)
    return found


def test_a_planned_failover_is_known_from_a_later_put():
    handed = STATE.successor("a.1/1", epoch=3, primary="b.1", standby="a.1", cause="request")
    later = handed.successor("b.1/2", standby="c.1")
    node = follower(STATE, "a.1", "b.1")
    node.see(later, NOW_US)
    assert (node.memory.failovers, node.memory.planned_failovers) == (1, 1)
    node.see(later.successor("command", epoch=4, primary="a.1"), NOW_US)
    assert (node.memory.failovers, node.memory.planned_failovers) == (2, 1)


@pytest.mark.parametrize(
    ("standby", "others", "cause"),
    [
        ("c.1", ["a.1"], "silence"),
        ("c.1", ["a.2"], "restart"),
        ("b.1", ["a.2", "b.2"], "abandoned"),
        (NO_STANDBY, ["a.1"], "timeout"),
    ],
)
def test_a_takeover_names_its_cause(standby, others, cause):
    node = follower(STATE.successor("a.1/1", standby=standby), *others)
    for now_us in range(NOW_US, NOW_US + 70 * SECOND, SECOND // 5):
        decide(node, now_us)
    assert (node.memory.pending.state.cause, node.memory.pending.state.is_planned) == (cause, False)


GOOD, BAD = EtcdMember("http://a", "3.5.1"), EtcdMember("http://b", error="refused")
MIB = 1 << 20


def sized(*sizes):
    return [Peer(name, memory_bytes=size) for name, size in zip("abc", sizes, strict=False)]


@pytest.mark.parametrize(
    ("check", "level"),
    [
        (cluster_checks.check_etcd("x", [GOOD, GOOD]), "ok"),
        (cluster_checks.check_etcd("x", [GOOD, BAD]), "warn"),
        (cluster_checks.check_etcd("x", [BAD]), "fail"),
        (cluster_checks.check_peer("x", Peer("b", ports=["agent"], faults=["router"])), "fail"),
        (cluster_checks.check_peer("x", Peer("b", faults=["agent", "router"])), "warn"),
        (cluster_checks.check_peer("x", Peer("b", unresolved="b")), "fail"),
        (cluster_checks.check_peer("x", Peer("b", is_stopped=True, unresolved="b")), "warn"),
        (cluster_checks.check_settings("x", sized(64 * MIB, 64 * MIB - 8192, 0)), "ok"),
        (cluster_checks.check_settings("x", sized(64 * MIB, 60 * MIB)), "warn"),
        (cluster_checks.check_size("x", status()), "ok"),
        (cluster_checks.check_size("x", status(nodes=records("a.1", "b.1"))), "warn"),
        (cluster_checks.check_hosts("x", status(), [Peer("a", host="1"), Peer("b"), Peer("c")]), "ok"),
        (cluster_checks.check_hosts("x", status(), [Peer("a", host="1"), Peer("c", host="1")]), "warn"),
    ],
)
def test_levels_of_doctor(check, level):
    assert check.level == level
    assert level == "ok" or (check.advice and (check.command or check.serve_option))


def test_slot_moves_and_sets_without_slots_are_shown():
    owners, move = SlotOwners.initial(["s0", "s1"]), Move(id="m", source="s0", target="s1", slots="0-9")
    sharded = {"owners": owners, "other_sets": {"s1": STATE}}
    moving = status(**sharded, moves=Moves().successor((move, replace(move, id="n"))))
    progress = move_progress(moving, {"move": {"permille": 250}})
    assert "slot moves: 10 slots from s0 to s1 (25 %), 1 waiting" in report(
        moving | {"move_progress": progress}, NOW_S
    )
    old = Memory("shop", "id", "s0", owners=owners)
    new = replace(old, owners=owners.moved(7, "s1"), moves=Moves().ended(move, "no memory"))
    lost, failed = ({"kind": kind, "at": NOW_S} | details for kind, details in move_events(old, new))
    assert event_text(lost) == "3 slots have moved to other sets; this one now has 8189"
    empty = owners.moved(owners.mask("s0"), "s1")
    for changes, kind in (
        ({"latest": {"move_failed": failed}}, "move_failed"),
        ({"owners": empty}, "no_slots"),
        ({"owners": empty.without("s0")}, "not_added"),
    ):
        found = status(**sharded | changes)
        ((shown_kind, text),) = troubles(found, NOW_S)
        assert shown_kind == kind
        assert [(one.level, one.finding) for one in cluster_checks.check_role("a", found, NOW_S)] == [
            ("warn", text)
        ]
