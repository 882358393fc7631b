"""Generates grafana.json beside this file. Names, labels, units and descriptions come from the table of metrics."""

import json
import re
from pathlib import Path
from typing import Any

from shmcache.server.metrics.families import FAMILIES, LABELS

Panel = dict[str, Any]
BY_NAME = {family.name: family for family in FAMILIES}
SOURCE = {"type": "prometheus", "uid": "${datasource}"}
COLUMNS = 24


def selector(name: str, suffix: str = "") -> str:
    return BY_NAME[name].exposed + suffix + '{instance="$instance"}'


def series(name: str, suffix: str = "") -> str:
    """The chosen instance's series of a metric; of a counter or histogram, their rate."""
    found = selector(name, suffix)
    return f"rate({found}[$__rate_interval])" if BY_NAME[name].kind in ("counter", "histogram") else found


def total(name: str) -> str:
    return f"sum({series(name)})"


def unit_of(name: str) -> str:
    is_rate = BY_NAME[name].kind == "counter"
    if name.endswith("_bytes"):
        return "binBps" if is_rate else "bytes"
    if name.endswith("_seconds"):
        return "percentunit" if is_rate else "s"
    return "cps" if is_rate else "short"


def plot(title: str, unit: str, queries: dict[str, str]) -> Panel:
    """`queries`: legend -> expression."""
    expressions = " ".join(queries.values())
    return {
        "type": "timeseries",
        "title": title,
        "description": "\n\n".join(f"`{f.exposed}`: {f.meaning}" for f in FAMILIES if re.search(f.exposed + "(_bucket|_sum)?{", expressions)),
        "datasource": SOURCE,
        "fieldConfig": {"defaults": {"unit": unit, "min": 0}, "overrides": []},
        "targets": [
            {"refId": chr(ord("A") + n), "expr": expression, "legendFormat": legend, "range": True}
            for n, (legend, expression) in enumerate(queries.items())
        ],
    }


def totals(title: str, *names: str) -> Panel:
    """A line for each metric."""
    (unit,) = set(map(unit_of, names))
    return plot(title, unit, {name.removesuffix("_bytes").replace("_", " "): total(name) for name in names})


def legend_of(scope: str) -> str:
    return " ".join("{{" + label + "}}" for label in LABELS[scope])


def each(title: str, name: str) -> Panel:
    """A line for each shard, process or replica."""
    return plot(title, unit_of(name), {legend_of(BY_NAME[name].scope): series(name)})


def stat(title: str, expression: str, unit: str = "short", label: str = "", red_from: int | None = None) -> Panel:
    """The value now, or its `label`."""
    panel = plot(title, unit, {"{{" + label + "}}" if label else title: expression})
    panel["targets"][0] |= {"instant": True, "range": False}
    steps = [{"color": "text", "value": None}, *([{"color": "red", "value": red_from}] if red_from else [])]
    panel["fieldConfig"]["defaults"]["thresholds"] = {"mode": "absolute", "steps": steps}
    options = {"textMode": "name" if label else "value", "reduceOptions": {"calcs": ["lastNotNull"]}}
    return panel | {"type": "stat", "options": options}


HIT_RATIO = f"{total('hits')} / ({total('hits')} + {total('misses')})"
CPU = f"{series('process_cpu_user_seconds')} + {series('process_cpu_system_seconds')}"
LATENCY = {part: series("command_latency_seconds", f"_{part}") for part in ("bucket", "sum", "count")}
P99 = f"histogram_quantile(0.99, {LATENCY['bucket']})"
MEAN = f"sum by (family) ({LATENCY['sum']}) / sum by (family) ({LATENCY['count']})"
ROWS = {
    "State": [
        stat("Name", series("info"), label="name"),
        stat("Role", f"{series('role')} == 1", label="role"),
        stat("Processes down", f"sum(1 - {series('up')})", red_from=1),
        stat("Operations", total("operations"), "ops"),
        stat("Hit ratio", HIT_RATIO, "percentunit"),
        stat("Memory used", f"{total('memory_used_bytes')} / {total('memory_limit_bytes')}", "percentunit"),
    ],
    "Traffic": [
        totals("Operations", "operations", "commands", "resp_commands"),
        plot("Hit ratio", "percentunit", {"hit ratio": HIT_RATIO}),
        plot("Execution time, p99 of the slowest shard", "s", {"{{family}}": f"max by (family) ({P99})"}),
        plot("Execution time, mean", "s", {"{{family}}": MEAN}),
        totals("Errors and slow commands", "command_errors", "resp_errors", "slow_commands"),
        # A local client maps every shard.
        plot("Clients", "short", {
            "local": f"max({series('local_clients')})", "remote": total("router_clients"), "RESP": total("resp_clients"),
        }),
        totals("RESP traffic", "resp_received_bytes", "resp_sent_bytes"),
    ],
    "Memory": [
        totals("Memory", "memory_used_bytes", "memory_taken_bytes", "memory_limit_bytes"),
        each("Memory limit, by shard", "memory_limit_bytes"),
        totals("Memory returned to the system", "memory_released_bytes"),
        totals("Keys", "keys", "keys_with_deadline"),
        totals("Evictions and expirations", "evicted_keys", "expired_keys", "refaults"),
        each("Idle time of evicted keys, by shard", "eviction_age_seconds"),
        totals("Heap and index", "heap_used_bytes", "heap_committed_bytes", "index_bytes"),
        totals("/dev/shm", "shm_free_bytes", "shm_bytes"),
    ],
    "Shards": [each("Busy", "busy_seconds"), each("Operations", "operations"), each("Memory", "memory_used_bytes")],
    "Replicas": [
        each("Lag of replicas", "replica_lag_seconds"),
        each("Log not acknowledged", "replica_lag_bytes"),
        each("Lag behind upstreams", "link_lag_seconds"),
    ],
    "Cluster": [
        plot("Role", "short", {"{{role}}": f"{series('cluster_role')} == 1"}),
        plot("Primary and standby", "short", {"primary {{primary}}, standby {{standby}}": series("cluster_info")}),
        plot("Lease and contacts", "s", {
            "lease left": series("cluster_lease_left_seconds"),
            "since the primary": series("cluster_primary_silent_seconds"),
            "since etcd": series("cluster_etcd_silent_seconds"),
        }),
        plot("Failovers seen", "short", {"{{kind}}": selector("cluster_failovers")}),
        totals("Fenced writes", "cluster_fenced_writes"),
        plot("Lost writes", "short", {"since the relay started": selector("lost_writes")}),
        plot("Slots", "short", {"owned": series("cluster_slots")}),
        plot("Slot moves", "short", {
            "running or waiting": series("cluster_slot_moves"),
            "copied part": series("cluster_slot_move_progress_ratio"),
        }),
    ],
    "Disk": [
        plot("State of the append-only file", "short", {"{{state}}": f"{series('aof_state')} == 1"}),
        totals("Writes to the append-only file", "aof_written_bytes"),
        plot("Age of the snapshot", "s", {"age": f"time() - {series('snapshot_time_seconds')}"}),
    ],
    "Channels": [
        totals("Messages", "channel_messages_published", "channel_messages_delivered"),
        totals("Lost messages", "channel_messages_dropped", "channel_messages_missed_upstream"),
        totals("Subscriptions", "channel_subscriptions", "channel_patterns"),
    ],
    "Processes": [
        plot("Uptime", "s", {legend_of("process"): f"time() - {series('process_start_time_seconds')}"}),
        plot("CPU", "percentunit", {legend_of("process"): CPU}),
        each("Resident memory", "process_resident_bytes"),
    ],
}


def dashboard() -> dict[str, Any]:
    panels: list[Panel] = []
    top = 0
    for title, row in ROWS.items():
        place = {"x": 0, "y": top, "w": COLUMNS, "h": 1}
        panels.append({"type": "row", "title": title, "gridPos": place, "collapsed": False, "panels": []})
        size = 4 if row[0]["type"] == "stat" else 8
        for n, panel in enumerate(row):
            line, x = divmod(n * size, COLUMNS)
            panels.append(panel | {"gridPos": {"x": x, "y": top + 1 + line * size, "w": size, "h": size}})
        top = panels[-1]["gridPos"]["y"] + size
    instances = f"label_values({BY_NAME['info'].exposed}, instance)"
    unset = {"current": {}, "options": [], "hide": 0}
    return {
        "uid": "shmcache",
        "title": "shmcache",
        "description": "Generated by packaging/dashboard.py.",
        "schemaVersion": 36,
        "refresh": "30s",
        "graphTooltip": 1,
        "time": {"from": "now-6h", "to": "now"},
        "templating": {"list": [
            {"name": "datasource", "type": "datasource", "query": "prometheus", "refresh": 1} | unset,
            {"name": "instance", "type": "query", "datasource": SOURCE, "query": instances, "refresh": 2, "sort": 1} | unset,
        ]},
        "panels": [panel | {"id": n} for n, panel in enumerate(panels, 1)],
    }


if __name__ == "__main__":
    Path(__file__).with_name("grafana.json").write_text(json.dumps(dashboard(), indent=1) + "\n")
