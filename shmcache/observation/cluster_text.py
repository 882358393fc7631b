"""A node's status in words: the facts, warnings and events that all tools show. No I/O."""

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from ..limits import CLUSTER_FAILOVER_SHOWN_S, CLUSTER_FAILOVERS_FREQUENT, CLUSTER_TROUBLE_SHOWN_S
from ..protocol.shm.directory import SLOTS
from .cluster_status import Status, eligible_count

_CAUSES: Final = {
    "request": "on request",
    "leave": "{former} was stopping, leaving or unable to write",
    "silence": "the standby no longer heard {former}",
    "restart": "{former} restarted without its data",
    "restore": "a node was restored to an earlier state",
    "abandoned": "primary and standby lost their data",
    "timeout": "{former} had no standby and was silent",
    "": "forced by a command",
}
_EVENTS: Final = {
    "joined": "joined the replica set: the primary is {primary}, epoch {epoch}",
    "standby": "{standby} is the standby",
    "no_standby": "the set has no standby",
    "etcd_lost": "{reason}",
    "etcd_back": "etcd answers again",
    "superseded": "another server has registered as node {node}; this one has left the set",
    "slots_gained": "{slots} slots have moved to this set, which now has {owned}",
    "slots_lost": "{slots} slots have moved to other sets; this one now has {owned}",
    "move_failed": "the move of {slots} slots from {source} to {target} failed: {reason}",
}


class Trouble(NamedTuple):
    kind: str
    text: str


def event_text(event: Mapping[str, Any]) -> str:
    """Of an entry of `Memory.events`."""
    if event["kind"] == "failover":
        cause = _CAUSES.get(event.get("cause", ""), "{cause}").format_map(event)
        kind = "planned" if event["planned"] else "unplanned"
        return (
            f"{kind} failover from {event['former']} to {event['primary']}, epoch {event['epoch']}: {cause}"
        )
    if event["kind"] == "writes_lost":
        count = f"{'over ' if event['is_partial'] else ''}{event['writes']:,} write(s) lost in a failover"
        return f"{count}, saved in {event['file']}" if event["file"] else f"{count}; they could not be saved"
    return _EVENTS.get(event["kind"], "{kind}").format_map(event)


def troubles(status: Status, now_s: float) -> Iterator[Trouble]:
    """The gravest first."""
    if not status["has_agent"]:
        silent_s = status["agent_silent_s"]
        since = "has not started" if silent_s is None else f"has not run for {span_text(silent_s)}"
        yield Trouble("agent_stalled", f"the agent {since}: the roles shown may be outdated")
    elif status["is_superseded"]:
        yield Trouble("superseded", _EVENTS["superseded"].format_map(status))
    else:
        yield from _role_troubles(status)
    if (loss := status["last_loss"]) and now_s - loss["at"] < CLUSTER_TROUBLE_SHOWN_S:
        yield Trouble("writes_lost", _dated(loss, now_s))
    if status["recent_failovers"] >= CLUSTER_FAILOVERS_FREQUENT:
        yield Trouble(
            "frequent_failovers", f"{status['recent_failovers']} unplanned failovers within an hour"
        )
    last = status["last_failover"]
    if last and not last["planned"] and now_s - last["at"] < CLUSTER_FAILOVER_SHOWN_S:
        yield Trouble("failover", _dated(last, now_s))
    if (failure := status["last_move_failure"]) and now_s - failure["at"] < CLUSTER_TROUBLE_SHOWN_S:
        yield Trouble("move_failed", _dated(failure, now_s))
    if not status["is_added"]:
        yield Trouble("not_added", f"set {status['set']} is not part of the cluster, so it serves no keys")
    elif status["is_sharded"] and not status["slots"] and not status["moves"]:
        yield Trouble("no_slots", f"set {status['set']} has no slots, so it serves no keys")


def unstarted_sets(status: Status) -> list[str]:
    """Other sets that have never had a primary. A node that has not read etcd yet knows of none."""
    others = (name for name, primary in status["sets"].items() if not primary and name != status["set"])
    return list(others) if status["has_etcd"] else []


def _role_troubles(status: Status) -> Iterator[Trouble]:
    if status["role"] == "primary":
        if not status["has_lease"]:
            yield Trouble("no_primary", "writes are refused: this primary has no lease")
    elif status["role"] == "none":
        yield Trouble("no_primary", "no primary: this node waits for one to be elected")
    elif status["primary_silent_s"] is None:
        yield Trouble("no_primary", f"the primary, node {status['primary']}, has not reached this node yet")
    elif not status["hears_primary"]:
        silence = span_text(status["primary_silent_s"])
        yield Trouble("no_primary", f"no primary: node {status['primary']} has been silent for {silence}")
    if error := status["write_error"]:
        if status["role"] == "primary":
            yield Trouble("no_writes", f"writes fail: {error}")
        else:
            yield Trouble("unfit", f"this node could take no writes: {error}")
    if names := unstarted_sets(status):
        yield Trouble("unstarted_sets", f"keys are unavailable until these sets start: {', '.join(names)}")
    if not status["has_etcd"]:
        effect = "new nodes stay unknown" if status["role"] == "read_replica" else "no failover"
        yield Trouble("no_etcd", f"{effect} without etcd: {status['etcd_error'] or 'it does not answer'}")
    if status["primary"] and not status["standby"] and eligible_count(status) > 1:
        yield Trouble("no_standby", "no standby: a failover would be slow and could lose acknowledged writes")


def with_node_names(relay: dict[str, Any], status: Status | None) -> dict[str, Any]:
    """The relay's answer to `replicas`. It has instance names, which are often equal on all nodes."""
    if status is None:
        return relay
    names = {replica_id: name for name, replica_id in status["nodes"].items()}
    return relay | {
        "links": [link | {"upstream": status["primary"] or link["upstream"]} for link in relay["links"]],
        "replicas": [row | {"name": names.get(row["replica"], row["name"])} for row in relay["replicas"]],
    }


def role_text(status: Status) -> str:
    words = {"none": "no role", "unknown": "role unknown", "read_replica": "read replica"}
    role = words.get(status["role"], status["role"])
    return f"{role}, epoch {status['epoch']}"


def node_text(status: Status) -> str:
    return f"node {status['node']} of {status['cluster']}/{status['set']}"


def fact_lines(status: Status) -> list[str]:
    """Roles, contacts and counts. `fenced_writes` and `move_progress` are optional: the region lacks them."""
    left_s, heard_s, etcd_s = status["lease_left_s"], status["primary_silent_s"], status["etcd_silent_s"]
    contacts = ["etcd has never answered" if etcd_s is None else f"etcd answered {span_text(etcd_s)} ago"]
    if status["role"] == "primary":
        lease = "not needed" if left_s is None else f"{span_text(left_s)} left"
        contacts.insert(0, f"lease {lease if status['has_lease'] else 'ended'}")
    elif heard_s is not None:
        contacts.insert(0, f"primary heard {span_text(heard_s)} ago")
    roles = f"primary {status['primary'] or 'none'}   standby {status['standby'] or 'none'}"
    failovers = f"failovers {status['planned_failovers']} planned, {status['unplanned_failovers']} unplanned"
    fenced = "" if status.get("fenced_writes") is None else f"{status['fenced_writes']:,} fenced, "
    if (sets := len(status["sets"])) > 1:
        contacts.append(f"{status['slots']:,} of {SLOTS:,} slots, {sets} sets")
    return [
        f"{node_text(status)}   {roles}",
        "   ".join(contacts),
        f"{failovers}   writes {fenced}{status['lost_writes']:,} lost",
        *([f"slot moves: {moves_text(status)}"] if status["moves"] else []),
    ]


def moves_text(status: Status) -> str:
    """The set's moves that run or wait; empty if there are none."""
    move, progress, parts = status["move"], status.get("move_progress"), []
    if move:
        copied = "" if progress is None else f" ({100 * progress:.0f} %)"
        parts.append(f"{move['slots']:,} slots from {move['source']} to {move['target']}{copied}")
    if waiting := status["moves"] - bool(move):
        parts.append(f"{waiting} waiting")
    return ", ".join(parts)


def past_lines(status: Status, now_s: float) -> list[str]:
    """The latest failover and the latest loss, once they are no longer among the troubles."""
    present = {trouble.kind for trouble in troubles(status, now_s)}
    events = (event for event in (status["last_failover"], status["last_loss"]) if event)
    return [_dated(event, now_s) for event in events if event["kind"] not in present]


def report(status: Status, now_s: float) -> list[str]:
    """Everything, for a tool that prints once."""
    warnings = (f"! {text}" for _, text in troubles(status, now_s))
    return [role_text(status), *fact_lines(status), *past_lines(status, now_s), *warnings]


def _dated(event: Mapping[str, Any], now_s: float) -> str:
    return f"{span_text(max(0, round(now_s - event['at'])))} ago: {event_text(event)}"


def span_text(seconds: float) -> str:
    for unit, size in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * size:
            return f"{seconds // size:.0f} {unit}"
    return f"{round(seconds, 1 if seconds < 10 else 0):g} s"
