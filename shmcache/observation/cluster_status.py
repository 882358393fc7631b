"""A node's status, read from its cluster region. Neither etcd nor the agent is asked.

docs/reference/metrics.md lists the fields. Names come from etcd, so all text in a status is printable.
"""

import time
from collections.abc import Mapping
from contextlib import closing
from typing import Any, Final

from ..errors import InstanceNotFound
from ..limits import AGENT_STALL_S, CLUSTER_TROUBLE_SHOWN_S, ETCD_SILENCE_S
from ..protocol.shm.cluster import FOREVER_US, ClusterRegion, Memory, Word
from ..protocol.shown import shown
from ..protocol.wire.membership import name_of, replica_id_of
from ..protocol.wire.moves import Move
from ..protocol.wire.slot_owners import mask_of

Status = dict[str, Any]

ROLES: Final = ("primary", "standby", "replica", "read_replica", "none", "unknown")


def read_status(instance: str) -> Status | None:
    """None if the instance is not in a cluster. Raises LayoutMismatch."""
    try:
        region = ClusterRegion.open(instance)
    except InstanceNotFound:
        return None
    with closing(region):
        memory, words = region.memory(), {word: region.word(word) for word in Word}
    return status_of(memory, words, region.now_us(), time.time())


def status_of(memory: Memory, words: Mapping[Word, int], now_us: int, now_s: float) -> Status:
    """`now_us` is of CLOCK_BOOTTIME, `now_s` is Unix time."""

    def age_s(word: Word) -> float | None:
        return round(max(0, now_us - words[word]) / 1e6, 3) if words[word] else None

    def is_recent(word: Word, seconds: float) -> bool:
        return words[word] > 0 and now_us - words[word] <= seconds * 1e6

    state, until_us = memory.state, words[Word.LEASE_UNTIL_US]
    has_lease, has_agent = until_us > now_us, is_recent(Word.AGENT_RAN_US, AGENT_STALL_S)
    # Without an agent the roles may have changed unseen, but not while the lease lasts.
    role = memory.role if has_agent or has_lease else "unknown"
    is_follower = role in ("standby", "replica", "read_replica")
    hears_primary = is_follower and is_recent(Word.PRIMARY_CONTACT_US, state.failover_ms / 1000)
    lease_left_s = None if until_us >= FOREVER_US else round(max(0, until_us - now_us) / 1e6, 3)
    events = [_printable(event) for event in memory.events]
    unplanned = [event for event in events if event["kind"] == "failover" and not event["planned"]]
    move = memory.moves.running_at(memory.set)
    return _printable(
        {
            "cluster": memory.cluster,
            "set": memory.set,
            "node": memory.node.name,
            "role": role,
            "epoch": state.epoch,
            "primary": name_of(state.primary) or None,
            "standby": name_of(state.standby) if state.has_standby else None,
            "nodes": {shown(node.name): shown(replica_id_of(node.id)) for node in memory.members()},
            "read_replicas": [shown(node.name) for node in memory.members() if node.is_read_replica],
            "slots": memory.owners.count(memory.set),
            "is_added": not memory.owners.ranges or memory.set in memory.owners.ranges,
            "is_sharded": memory.is_sharded,
            "move": move and _printable(_described(move)),
            "moves": sum(memory.set in (one.source, one.target) for one in memory.moves.queue),
            "last_move_failure": _printable(memory.latest.get("move_failed", {})) or None,
            "sets": {
                shown(name): shown(name_of(one.primary)) or None for name, one in memory.states().items()
            },
            "has_lease": has_lease,
            "lease_left_s": lease_left_s if role == "primary" else None,
            "hears_primary": hears_primary,
            "primary_silent_s": age_s(Word.PRIMARY_CONTACT_US) if is_follower else None,
            "has_etcd": not memory.etcd_error and is_recent(Word.ETCD_CONTACT_US, ETCD_SILENCE_S),
            "etcd_silent_s": age_s(Word.ETCD_CONTACT_US),
            "etcd_error": memory.etcd_error,
            "write_error": memory.write_error,
            "has_agent": has_agent,
            "agent_silent_s": age_s(Word.AGENT_RAN_US),
            "is_superseded": memory.is_superseded,
            "failover_after_s": memory.failover_ms / 1000,
            "planned_failovers": memory.planned_failovers,
            "unplanned_failovers": memory.failovers - memory.planned_failovers,
            "recent_failovers": sum(now_s - event["at"] < CLUSTER_TROUBLE_SHOWN_S for event in unplanned),
            "last_failover": _printable(memory.latest.get("failover", {})) or None,
            "lost_writes": memory.lost_writes,
            "last_loss": _printable(memory.latest.get("writes_lost", {})) or None,
            "events": events,
        }
    )


def _described(move: Move) -> dict[str, Any]:
    return {"source": move.source, "target": move.target, "slots": mask_of(move.slots).bit_count()}


def move_progress(status: Status, relay: Mapping[str, Any] | None) -> float | None:
    """The copied part of the running move. Only a primary's relay knows it."""
    report = relay and relay.get("move")
    return report["permille"] / 1000 if report and status["move"] and status["role"] == "primary" else None


def eligible_count(status: Status) -> int:
    """The set's nodes without its read replicas."""
    return len(status["nodes"]) - len(status["read_replicas"])


def _printable(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: shown(value) if isinstance(value, str) else value for name, value in fields.items()}
