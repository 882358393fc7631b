"""The events of the history: a pure function of two readings and the supervisor's reports."""

from collections.abc import Iterator, Mapping
from typing import Final

from ..limits import HISTORY_CLOCK_STEP_S, HISTORY_QUIET_S, HISTORY_STALL_S, REPLICA_BEHIND_S
from .cluster_text import event_text, troubles
from .figures import Figures
from .history import Event

_OPTIONS: Final = ("policy", "samples", "lfu_log_factor", "lfu_decay_ms")
_REPORTED: Final = {
    "started": "started, {source}",
    "started_empty": "started empty: {source}",
    "start_failed": "could not start: {reason}",
    "stopped": "stopped: {reason}",
    "process_died": "{role} died ({cause})",
    "process_fails": "{role} crashes at every start ({cause})",
    "process_back": "{role} is back after {seconds:.2f} s",
    "restart_begin": "rolling restart started",
    "restart_end": "rolling restart done",
    "restart_failed": "rolling restart aborted: {reason}",
    "options_changed": "options changed: {options}",
}
_ENDS: Final = {
    "evictions_begin": ("evictions_end", "evictions end", HISTORY_QUIET_S),
    "out_of_memory": ("out_of_memory_end", "writes are no longer refused for lack of memory", HISTORY_QUIET_S),
    "writes_refused": ("writes_accepted", "writes are accepted again", 0),
    "replica_behind": ("replica_current", "this instance is no longer behind a primary", 0),
    "worker_stalled": ("worker_resumed", "all workers are running again", 0),
    "no_primary": ("primary_back", "the primary is available", 0),
    "agent_stalled": ("agent_resumed", "the agent is running again", 0),
    "aof_full": ("aof_good", "the append-only file is {aof}", 0),
    "aof_failed": ("aof_good", "the append-only file is {aof}", 0),
}
"""A condition -> kind and text of its end, and how many seconds it must be absent for that."""


def reported(time: float, kind: str, details: Mapping[str, object]) -> Event:
    """Something that the supervisor did or saw."""
    return Event(time, kind, _REPORTED[kind].format_map(details))


def decide_events(before: Figures, after: Figures, lasting: Mapping[str, float]) -> tuple[list[Event], dict[str, float]]:
    """The events between two readings, and the next `lasting`: each open condition, and when it was seen last."""
    events = [Event(after.time, kind, text) for kind, text in _changes(before, after)]
    events += _cluster_events(before, after)
    present = dict(_conditions(before, after))
    events += [Event(after.time, kind, text) for kind, text in present.items() if kind not in lasting]
    still = dict.fromkeys(present, after.clock)
    for condition in sorted(lasting.keys() - present.keys()):
        kind, text, quiet_s = _ENDS[condition]
        absent_s = after.clock - lasting[condition]
        is_unknown = kind == "primary_back" and not _has_primary(after)
        if absent_s < quiet_s or is_unknown or (kind == "aof_good" and after.aof not in ("good", "off", None)):
            still[condition] = lasting[condition]
        else:
            # The millisecond keeps the end of a short condition behind its beginning.
            time = after.time - absent_s + 0.001 if quiet_s else after.time
            events.append(Event(time, kind, text.format(aof=after.aof or "off")))
    return list(dict.fromkeys(events)), still


def _has_primary(figures: Figures) -> bool:
    return bool(figures.cluster and (figures.cluster["has_lease"] or figures.cluster["hears_primary"]))


def _cluster_events(before: Figures, after: Figures) -> list[Event]:
    """The agent's events that `before` lacks, each with its own time."""
    known = before.cluster["events"] if before.cluster else []
    found = after.cluster["events"] if after.cluster else []
    return [Event(event["at"], event["kind"], event_text(event)) for event in found if event not in known]


def _changes(before: Figures, after: Figures) -> Iterator[tuple[str, str]]:
    had, has = before.total("keys"), after.total("keys")
    if any(after.growth(before, "flushes")):
        yield "flushed", f"flushed by FLUSHALL or FLUSHDB: {had:,} keys before, {has:,} after"
    elif had and not has:
        cause = "expired" if any(after.growth(before, "expired")) else "were deleted"
        yield "emptied", f"the cache is empty: the last {had:,} keys {cause}"
    if after.is_replica and not before.is_replica:
        yield "demoted", "demoted to a replica: the primary's data replace its own"
    if before.is_replica and not after.is_replica:
        yield "promoted", f"promoted to primary, epoch {after.word('epoch')}"
    were_good, good = before.word("replicas_good"), after.word("replicas_good")
    if good < were_good and not (after.cluster and after.is_replica):
        yield "replica_lost", f"a replica is disconnected or lagging: {good} in sync"
    if good > were_good:
        yield "replica_back", f"a replica has caught up: {good} in sync"
    if after.snapshots_failed > before.snapshots_failed:
        yield "snapshot_failed", f"a snapshot failed: {after.snapshot_error}"
    step_s = (after.time - before.time) - (after.clock - before.clock)
    if abs(step_s) >= HISTORY_CLOCK_STEP_S:
        yield "clock_stepped", f"the clock stepped by {step_s:+.1f} s"
    old = _options(before)
    if changed := [f"{name} {old[name]} -> {new}" for name, new in _options(after).items() if new != old[name]]:
        yield "options_changed", f"options changed: {', '.join(changed)}"


def _options(figures: Figures) -> dict[str, object]:
    memory = f"{figures.total('memory_bytes') / 2**20:.1f} MB"
    of_workers = {name: figures.headers[0][name] for name in _OPTIONS}
    return {"memory": memory, "min_replicas_to_write": figures.word("replicas_needed")} | of_workers


def _conditions(before: Figures, after: Figures) -> Iterator[tuple[str, str]]:
    memory = f"memory {100 * after.total('used_bytes') / max(1, after.total('memory_bytes')):.0f} %"
    good, needed = after.word("replicas_good"), after.word("replicas_needed")
    if after.cluster:
        # The agent reports the other troubles as events.
        yield from (one for one in troubles(after.cluster, after.time) if one.kind in ("no_primary", "agent_stalled"))
    if any(after.growth(before, "evicted")):
        yield "evictions_begin", f"evictions begin, {memory}" + ("; a replica also counts those of its primary" if after.is_replica else "")
    if any(after.growth(before, "out_of_memory")):
        yield "out_of_memory", f"writes are refused: no room in a shard or in /dev/shm, {memory}"
    if after.aof == "full":
        yield "aof_full", "the disk of the append-only file is full"
    if after.aof == "failed":
        yield "aof_failed", f"the append-only file failed: {after.aof_error}"
    if after.aof in ("full", "failed") and after.aof_refuses:
        yield "writes_refused", "writes are refused: they cannot reach the disk"
    elif good < needed and not after.is_replica:
        yield "writes_refused", f"writes are refused: {good} of {needed} needed replicas"
    if after.is_replica and after.behind_s is None:
        yield "replica_behind", "this replica has not caught up with its primary yet"
    elif (after.behind_s or 0) > REPLICA_BEHIND_S:
        yield "replica_behind", f"this replica is {after.behind_s:.0f} s behind its primary"
    stalled = [
        str(number)
        for number, now in after.headers.items()
        if before.headers[number]["heartbeat_ms"] == now["heartbeat_ms"] < 1000 * (after.time - HISTORY_STALL_S) and not now["clean"]
    ]
    if stalled:
        yield "worker_stalled", f"no progress for {HISTORY_STALL_S:g} s in worker {', '.join(stalled)}"
