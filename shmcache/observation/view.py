"""The view: all that `shmcache top` and the page show, and the rates of `stats`, made from two readings by one pure function. It is ready for JSON."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from ..limits import VIEW_NAME_CELLS_MAX, VIEW_ROWS_MAX, VIEW_WARNING_CELLS_MAX
from ..protocol.shown import shown
from . import cluster_text
from .backups import backup_troubles
from .cluster_status import move_progress
from .figures import Figures, Process
from .functions import described_command, described_key, functions_in
from .shares import nominal_bytes, total_memory_bytes

Row = dict[str, Any]

BUSY_WARNING: Final = 0.9
_LAG_WARNING_S: Final = 2.0
_FULL_WARNING: Final = 0.95
_RESTART_SHOWN_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Reading:
    """An instance at one moment. None: the source cannot tell."""

    figures: Figures
    started: float | None = None
    """Unix seconds, as are the times in `restarts`."""
    local_clients: int | None = None
    restarts: dict[Process, float] = field(default_factory=dict)
    slow_logs: dict[int, Any] = field(default_factory=dict)
    hot_keys: list[Row] | None = None


def view(before: Reading, after: Reading) -> Row:
    """Gauges of `after`, rates between the two, and warnings. An unknown figure is None. docs/reference/metrics.md lists the fields."""
    figures = after.figures
    shards = [_shard(int(number), before, after) for part, number in figures.up if part == "worker"]
    first = next(iter(figures.shards.values()), {})
    words: Row = figures.words or {"is_replica": first.get("replica"), "epoch": first.get("epoch", 0)}
    sums = ("ops_per_s", "hits_per_s", "misses_per_s", "evicted_per_s", "commands_per_s", "cross_per_s", "keys", "used_bytes", "memory_bytes")
    total: Row = {name: _sum([shard[name] for shard in shards]) for name in sums}
    if total["memory_bytes"] is not None:
        total["memory_bytes"] = total_memory_bytes((figures.headers | figures.shards).values())
    ages = [shard["eviction_age_s"] for shard in shards if shard["evicted_per_s"] and shard["eviction_age_s"] is not None]
    if words["is_replica"]:
        # It counts the evictions of its primary, whose age it does not know.
        ages = [age for age in ages if age]
    total |= {
        "hit_ratio": hit_ratio(total),
        "busy": max((shard["busy"] for shard in shards if shard["busy"] is not None), default=None),
        "eviction_age_s": min(ages, default=None),
        "local_clients": after.local_clients,
        "tcp_clients": (figures.router or {}).get("tcp_clients"),
        "resp_clients": _sum([gateway["clients"] for gateway in figures.gateways.values()]),
    }
    functions = functions_in(figures.shards.values())
    found = {
        "instance": shown(figures.instance, VIEW_NAME_CELLS_MAX),
        "time": round(figures.time, 3),
        "role": "replica" if words["is_replica"] else "primary",
        "epoch": words["epoch"],
        "uptime_s": None if after.started is None else max(0, round(figures.time - after.started)),
        "total": total,
        "shards": shards,
        "hot_keys": None if after.hot_keys is None else [_hot_key(key, functions) for key in after.hot_keys],
        "functions": [row | {"shown": _short(row["name"].encode())} for row in functions[:VIEW_ROWS_MAX]],
        "slow_commands": _slow_commands(after.slow_logs, functions),
        "replication": list(_replication(figures.relay, figures.cluster)) if figures.relay else [],
        "cluster": figures.cluster and _cluster(figures.cluster, figures),
        "disk": _disk(figures),
    }
    return found | {"warnings": [shown(text, VIEW_WARNING_CELLS_MAX) for text in _warnings(found, after)]}


def named(name: bytes, database: int | None) -> Row:
    """A user's name for JSON: `name` for programs, `name_hex` if it is no UTF-8, and `shown` for people."""
    text = name.decode("utf-8", "replace")
    found = {"name": text, "shown": _short(b"(db %d) %s" % (database, name) if database else name) or '""'}
    return found if text.encode() == name else found | {"name_hex": name.hex()}


def _hot_key(key: Row, functions: list[Row]) -> Row:
    for_people = named(described_key(key["name"], functions), key.get("database"))["shown"]
    return key | named(key["name"], key.get("database")) | {"shown": for_people}


def _short(name: bytes) -> str:
    # A character has at most four bytes, so the rest of a long name need not be escaped.
    return shown(name[: 4 * VIEW_NAME_CELLS_MAX + 4], VIEW_NAME_CELLS_MAX)


def _sum(values: list[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return round(sum(known), 1) if known else None


def hit_ratio(row: Row) -> float | None:
    lookups = (row["hits_per_s"] or 0) + (row["misses_per_s"] or 0)
    return round((row["hits_per_s"] or 0) / lookups, 4) if lookups else None


def _shard(number: int, before: Reading, after: Reading) -> Row:
    old, new = before.figures.shards.get(number, {}), after.figures.shards.get(number, {})
    seconds = after.figures.clock - before.figures.clock

    def rate(*names: str) -> float | None:
        """None if the worker did not answer, or if a counter has fallen, as it does with new regions."""
        if seconds <= 0 or not old or not new or any(new[name] < old[name] for name in names):
            return None
        return round(float(sum(new[name] - old[name] for name in names)) / seconds, 1)

    gauges, busy_ns = new or after.figures.headers.get(number, {}), rate("busy_ns")
    row = {
        "shard": number,
        "up": bool(new),
        "ops_per_s": rate("commands", "local_hits", "local_misses"),
        "commands_per_s": rate("commands"),
        "cross_per_s": rate("cross_commands"),
        "hits_per_s": rate("hits"),
        "misses_per_s": rate("misses"),
        "evicted_per_s": rate("evicted"),
        "refaults_per_s": rate("refaults"),
        # Only a region's header has `limit_bytes`.
        "memory_bytes": nominal_bytes(gauges) if "limit_bytes" in gauges else gauges.get("memory_bytes"),
        "busy": None if busy_ns is None else min(1.0, round(busy_ns / 1e9, 3)),
    } | {name: gauges.get(name) for name in ("keys", "used_bytes", "ceiling_bytes", "released_bytes", "eviction_age_s")}
    return row | {"hit_ratio": hit_ratio(row)}


def _slow_commands(logs: dict[int, Any], functions: list[Row]) -> list[Row]:
    entries = [(at_us, shard, took_us, words) for shard, log in logs.items() for at_us, took_us, _, _, words in log]
    return [
        {"time": at_us / 1e6, "shard": shard, "took_s": took_us / 1e6, "command": _short(described_command(words, functions))}
        for at_us, shard, took_us, words in sorted(entries, reverse=True)[:VIEW_ROWS_MAX]
    ]


def _cluster(status: Row, figures: Figures) -> Row:
    """The node's status, with the workers' count, the relay's progress and a `text` in each event."""
    found = {name: value for name, value in status.items() if name != "events"}
    latest = {name: event | {"text": cluster_text.event_text(event)} for name in ("last_failover", "last_loss") if (event := status[name])}
    found["move_progress"] = move_progress(status, figures.relay)
    found["moves_text"] = cluster_text.moves_text(found)
    return found | latest | {"fenced_writes": _sum([shard["fenced_writes"] for shard in figures.shards.values()])}


def _replication(relay: Row, cluster: Row | None) -> Iterator[Row]:
    relay = cluster_text.with_node_names(relay, cluster)
    peers = [("upstream", link["upstream"], link["state"], link) for link in relay["links"]]
    peers += [("replica", one["name"], "following" if one["connected"] else "silent", one) for one in relay["replicas"]]
    for kind, name, state, peer in peers:
        yield {
            "kind": kind,
            "name": shown(name, VIEW_NAME_CELLS_MAX),
            "state": state,
            "lag_s": None if peer["lag_ms"] is None else peer["lag_ms"] / 1000,
            "lag_records": peer.get("lag_records"),
        }


def _disk(figures: Figures) -> Row | None:
    aof, keeper = figures.aof, figures.keeper or {}
    if not keeper and aof in (None, "off"):
        return None
    snapshot, file = keeper.get("last_snapshot") or {}, keeper.get("aof") or {}
    return {
        "aof": aof or "off",
        "aof_policy": file.get("policy"),
        "sync_p99_s": file.get("sync_p99_s"),
        "snapshot_age_s": max(0, round(figures.time - snapshot["ended_ms"] / 1000)) if snapshot else None,
        "snapshot_bytes": snapshot.get("bytes"),
        "snapshot_overdue": bool(keeper.get("snapshot_overdue")),
        "writes_since_snapshot": keeper.get("records_since_snapshot"),
        "last_error": shown(file.get("last_error") or keeper.get("last_error") or "", VIEW_WARNING_CELLS_MAX),
    }


def _warnings(found: Row, reading: Reading) -> Iterator[str]:
    """The gravest first: a small screen shows only some."""
    figures, disk = reading.figures, found["disk"]
    cause = f": {disk['last_error']}" if disk and disk["last_error"] else ""
    troubles = dict(cluster_text.troubles(figures.cluster, figures.time)) if figures.cluster else {}
    explained = ("agent", "") if "agent_stalled" in troubles else None
    yield from (f"{' '.join(who).strip()} does not answer" for who, up in figures.up.items() if not up and who != explained)
    yield from troubles.values()
    if disk and disk["aof"] in ("full", "failed"):
        yield f"writes do not reach the disk (aof {disk['aof']}){cause}"
    yield from backup_troubles(figures.keeper or {})
    if figures.relay and figures.relay["paused"]:
        yield f"writes wait for a {'planned failover' if figures.cluster else 'switchover'}"
    for who, when in reading.restarts.items():
        if 0 <= figures.time - when < _RESTART_SHOWN_S:
            yield f"{' '.join(who).strip()} restarted {figures.time - when:.0f} s ago"
    for peer in found["replication"]:
        if peer["state"] != "following":
            yield f"{peer['kind']} {shown(peer['name'], 40)} is {peer['state']}"
        elif (peer["lag_s"] or 0) >= _LAG_WARNING_S:
            subject = f"replica {shown(peer['name'], 40)}" if peer["kind"] == "replica" else "this replica"
            yield f"{subject} is {peer['lag_s']:.1f} s behind"
    if disk and disk["snapshot_overdue"]:
        yield f"a snapshot is overdue{cause}"
    pool = sum(shard["pool_bytes"] for shard in figures.shards.values())
    for number, shard in figures.shards.items():
        drawable = pool - shard["pool_bytes"]
        if shard["policy"] == "noeviction" and shard["used_bytes"] >= _FULL_WARNING * (shard["memory_bytes"] + drawable):
            yield f"shard {number} is nearly full and its policy does not allow eviction"
    for shard in found["shards"]:
        if (shard["busy"] or 0) >= BUSY_WARNING:
            yield f"shard {shard['shard']} is busy {shard['busy'] * 100:.0f} % of its time"
