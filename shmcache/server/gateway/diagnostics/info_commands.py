"""INFO in Redis' sections."""

import asyncio
import os
import platform
import resource
import time
from typing import Any, Final

from ...._engine import DATABASES_SECTION
from ....errors import ShmcacheError
from ....limits import INFO_STALL_S
from ....option_values import format_size
from ....protocol import databases
from ....protocol.commands import REDIS_VERSION
from ....protocol.info import parse_info
from ....protocol.shm.held import HELD
from ...common.versions import OWN_VERSION, run_id
from .. import asking
from ..arguments import word
from ..connection import Connection
from ..replies import Verbatim
from ..rows import answers
from .call_stats import COUNTERS
from .memory_figures import MemoryFigures

SECTIONS: Final = (
    "server", "clients", "memory", "persistence", "stats", "replication", "cpu", "modules", "commandstats", "errorstats", "latencystats", "cluster", "keyspace",
)  # fmt: skip
_OF_SENTINEL: Final = ("server", "sentinel")
_ALL: Final = frozenset({"all", "everything"})
_NOT_BY_DEFAULT: Final = frozenset({"commandstats", "latencystats"})
_ALSO_HUMAN: Final = frozenset(
    ("used_memory", "used_memory_rss", "used_memory_peak", "used_memory_lua", "used_memory_vm_total", "used_memory_scripts", "maxmemory")
)
_REFUSALS: Final = (("auth", "auth"), ("cmd", "command"), ("key", "key"), ("channel", "channel"))
"""Names in INFO, and reasons in the ACL's log."""


def _human(size: int) -> str:
    return format_size(size).replace(" ", "").replace("bytes", "B").replace("KB", "K").replace("MB", "M").replace("GB", "G")


@answers("INFO")
async def info(client: Connection, args: list[bytes]) -> Any:
    asked = {word(part).lower() for part in args[1:]}
    by_default = not asked or "default" in asked
    known = _OF_SENTINEL if client.is_sentinel else SECTIONS
    chosen = [name for name in known if asked & _ALL or name in asked or (by_default and name not in _NOT_BY_DEFAULT)]
    kind = client.is_sentinel, client.has_tls, *chosen
    return await client.gateway.infos.get(kind, client.asked_ns, lambda: _sections(client, chosen))


async def _sections(client: Connection, chosen: list[str]) -> Verbatim:
    """Other clients get the same text, so only the kind of this one's port may matter."""
    gateway = client.gateway
    gateway.count()
    shards = await gateway.shard_stats() if set(chosen) & {"memory", "stats", "keyspace", "persistence", "cpu", "replication"} else []
    text = []
    for name in chosen:
        build = globals()[f"_{name}"]
        fields = build(client, shards)
        if asyncio.iscoroutine(fields):
            fields = await fields
        text.append(f"# {name.capitalize() if name != 'cpu' else 'CPU'}\r\n" + "".join(f"{field}:{value}\r\n" for field, value in fields.items()))
    return Verbatim("\r\n".join(text))


def _total(shards: list[Any], name: str) -> int:
    return sum(shard.get(name, 0) for shard in shards)


def _server(client: Connection, shards: list[Any]) -> dict[str, Any]:
    gateway = client.gateway
    uptime = int(time.time() - gateway.started)
    return {
        "redis_version": REDIS_VERSION,
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": 0,
        "redis_mode": client.mode,
        "shmcache_version": OWN_VERSION,
        "instance": gateway.instance,
        "os": f"{platform.system()} {platform.release()} {platform.machine()}",
        "arch_bits": 64,
        "monotonic_clock": "POSIX clock_gettime",
        "multiplexing_api": "epoll",
        "atomicvar_api": "rust",
        "gcc_version": "0.0.0",
        "gateway_processes": gateway.settings.processes,
        "process_id": os.getpid(),
        "process_supervised": "yes",
        "run_id": _run_id(client),
        "tcp_port": _tcp_port(client),
        "server_time_usec": time.time_ns() // 1000,
        "uptime_in_seconds": uptime,
        "uptime_in_days": uptime // 86_400,
        "hz": 10,
        "configured_hz": 10,
        "lru_clock": int(time.time()) & 0xFFFFFF,
        "executable": "shmcache",
        "config_file": "",
        "io_threads_active": 0,
    }


def _tcp_port(client: Connection) -> int:
    """As in Redis, the port with TLS only if there is no other."""
    settings = client.gateway.settings
    ports = (settings.sentinel, settings.sentinel_tls) if client.is_sentinel else (settings, settings.tls)
    return next((at.port for at in ports if at and at.port), 0)


def _sentinel(client: Connection, shards: list[Any]) -> dict[str, Any]:
    node = client.gateway.node
    assert node is not None, "only a cluster's node has a Sentinel port"
    return node.sentinel.info(client, node.look())


def _run_id(client: Connection) -> str:
    if client.is_sentinel and (node := client.gateway.node) is not None:
        return node.sentinel.own_id(node.standing)
    attachment = client.gateway.attachment() or client.gateway.route.attachment
    return "0" * 40 if attachment is None else run_id(attachment.snapshot)


def _clients(client: Connection, shards: list[Any]) -> dict[str, Any]:
    gateway = client.gateway
    totals = gateway.client_totals()
    return {
        "connected_clients": totals.clients,
        "cluster_connections": 0,
        "maxclients": client.gateway.clients_max,
        "client_recent_max_input_buffer": totals.largest_input_bytes,
        "client_recent_max_output_buffer": totals.largest_output_bytes,
        "blocked_clients": gateway.blocked_clients + (client.gateway.node.held_clients if client.gateway.node else 0),
        "tracking_clients": totals.tracking,
        "pubsub_clients": totals.subscribed,
        "watching_clients": totals.watching,
        "clients_in_timeout_table": 0,
        "total_watched_keys": totals.watched_keys,
        "total_blocking_keys": totals.awaited_keys,
        "total_blocking_keys_on_nokey": 0,
    }


def _memory(client: Connection, shards: list[Any]) -> dict[str, Any]:
    found = MemoryFigures(shards, client.gateway.client_totals()).info()
    fields: dict[str, Any] = {}
    for name, value in found.items():
        fields[name] = value
        if name in _ALSO_HUMAN:
            fields[f"{name}_human"] = _human(value)
    system = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return fields | {
        "total_system_memory": system,
        "total_system_memory_human": _human(system),
        "maxmemory_policy": shards[0].get("policy", client.gateway.settings.policy),
        "mem_allocator": "shmcache",
        "active_defrag_running": 0,
        "lazyfree_pending_objects": 0,
        "lazyfreed_objects": 0,
    }


async def _persistence(client: Connection, shards: list[Any]) -> dict[str, Any]:
    status = await client.gateway.administration.disk_status()
    last, aof, making = status.get("last_snapshot") or {}, status.get("aof") or {}, status.get("making") or {}
    is_rewriting = aof.get("state") == "basing" or making.get("purpose") == "compaction"
    permille = making.get("permille", 0)
    making_s = int(making.get("seconds", -1))
    stalled_s = max(status.get("silent_s", 0), aof.get("syncing_s", 0))
    is_stalled = stalled_s >= INFO_STALL_S
    fields = {
        "loading": 0,
        "async_loading": 0,
        # A snapshot is made without a copy of the process.
        "current_cow_peak": 0,
        "current_cow_size": 0,
        "current_cow_size_age": 0,
        "current_fork_perc": f"{permille / 10:.2f}",
        "current_save_keys_processed": status.get("keys", 0) * permille // 1000,
        "current_save_keys_total": status.get("keys", 0) if making else 0,
        "rdb_changes_since_last_save": status.get("records_since_snapshot", _total(shards, "log_seq")),
        "rdb_bgsave_in_progress": int(bool(making)),
        "rdb_last_save_time": last.get("ended_ms", int(client.gateway.started * 1000)) // 1000,
        "rdb_last_bgsave_status": "err" if status.get("last_error") or (is_stalled and not aof) else "ok",
        "rdb_last_bgsave_time_sec": (last["ended_ms"] - last["began_ms"]) // 1000 if "began_ms" in last else -1,
        "rdb_current_bgsave_time_sec": making_s,
        "rdb_saves": status.get("made", 0),
        "rdb_last_cow_size": 0,
        "rdb_last_load_keys_expired": 0,
        "rdb_last_load_keys_loaded": 0,
        "aof_enabled": int(bool(aof)),
        "aof_rewrite_in_progress": int(is_rewriting),
        "aof_rewrite_scheduled": 0,
        "aof_last_rewrite_time_sec": -1,
        "aof_current_rewrite_time_sec": making_s if is_rewriting else -1,
        "aof_last_bgrewrite_status": "ok",
        "aof_rewrites": status.get("compactions", 0),
        "aof_rewrites_consecutive_failures": 0,
        "aof_last_write_status": "err" if aof.get("state") in ("full", "failed") or aof.get("has_gap") or (is_stalled and aof) else "ok",
        "aof_last_cow_size": 0,
        "module_fork_in_progress": 0,
        "module_fork_last_cow_size": 0,
    }
    if is_stalled:
        fields["disk_stalled_seconds"] = int(stalled_s)
    if HELD.has_lost_any():
        fields["shm_names_removed"] = 1
    if "segment_bytes" in aof:
        base = aof.get("base_bytes", 0)
        size = base + aof.get("log_bytes", aof["segment_bytes"])
        fields |= {"aof_current_size": size, "aof_base_size": base, "aof_pending_rewrite": 0, "aof_buffer_length": 0, "aof_pending_bio_fsync": 0, "aof_delayed_fsync": 0}
    return fields


async def _channels(gateway: Any) -> dict[str, Any]:
    """What the hub says of itself; nothing if there is none, or it does not answer."""
    try:
        found: dict[str, Any] = (await asking.call_process(gateway, "hub", "stats"))["hub"]
    except ShmcacheError:
        return {}
    return found


async def _stats(client: Connection, shards: list[Any]) -> dict[str, Any]:
    gateway = client.gateway
    hub = await _channels(gateway)
    # A killed worker loses the counts since its last tick, which CONFIG RESETSTAT may have seen.
    counts = {name: max(0, _total(shards, name) - gateway.base.get(name, 0)) for name in COUNTERS}
    ops, in_kbps, out_kbps = gateway.figures.rates()
    totals = gateway.client_totals()
    return {
        "total_connections_received": gateway.connections,
        "total_commands_processed": gateway.commands + counts["script_calls"],
        "instantaneous_ops_per_sec": int(ops),
        "total_net_input_bytes": gateway.bytes_in,
        "total_net_output_bytes": gateway.bytes_out,
        "total_net_repl_input_bytes": 0,
        "total_net_repl_output_bytes": 0,
        "instantaneous_input_kbps": f"{in_kbps:.2f}",
        "instantaneous_output_kbps": f"{out_kbps:.2f}",
        "instantaneous_input_repl_kbps": "0.00",
        "instantaneous_output_repl_kbps": "0.00",
        "rejected_connections": gateway.rejected,
        "sync_full": 0,
        "sync_partial_ok": 0,
        "sync_partial_err": 0,
        "expired_subkeys": counts["expired_subkeys"],
        "expired_keys": counts["expired"],
        "expired_stale_perc": "0.00",
        "expired_time_cap_reached_count": 0,
        "expire_cycle_cpu_milliseconds": 0,
        "evicted_keys": counts["evicted"],
        "evicted_clients": 0,
        "total_eviction_exceeded_time": 0,
        "current_eviction_exceeded_time": 0,
        "keyspace_hits": counts["hits"],
        "keyspace_misses": counts["misses"],
        "pubsub_channels": hub.get("client_channels", 0),
        "pubsub_patterns": hub.get("client_patterns", 0),
        "pubsubshard_channels": hub.get("client_shard_channels", 0),
        "latest_fork_usec": 0,
        "total_forks": 0,
        "migrate_cached_sockets": 0,
        "slave_expires_tracked_keys": 0,
        "active_defrag_hits": 0,
        "active_defrag_misses": 0,
        "active_defrag_key_hits": 0,
        "active_defrag_key_misses": 0,
        "total_active_defrag_time": 0,
        "current_active_defrag_time": 0,
        "tracking_total_keys": totals.tracked_keys,
        "tracking_total_items": totals.tracked_items,
        "tracking_total_prefixes": totals.tracked_prefixes,
        "unexpected_error_replies": 0,
        "total_error_replies": sum(gateway.errors.values()),
        "dump_payload_sanitizations": 0,
        "client_output_buffer_limit_disconnections": gateway.unread,
        **{f"acl_access_denied_{name}": gateway.guard.journal.counts[reason] for name, reason in _REFUSALS},
        "io_threaded_reads_processed": 0,
        "io_threaded_writes_processed": 0,
        "reply_buffer_shrinks": 0,
        "reply_buffer_expands": 0,
        "worker_batches": gateway.frames,
        "worker_commands": gateway.frame_commands,
        "waited_us": int(gateway.waited_s * 1e6),
    }


async def _replication(client: Connection, shards: list[Any]) -> dict[str, Any]:
    from ..administration.server_commands import replication_state

    state = await replication_state(client)
    ring, written = _total(shards, "log_bytes"), _total(shards, "log_head") if state["has_relay"] else 0
    fields: dict[str, Any] = {"role": "slave" if state["is_replica"] else "master"}
    if state["is_replica"]:
        fields |= {
            "master_host": state["host"],
            "master_port": state["port"],
            "master_link_status": "up" if state["is_up"] else "down",
            "master_last_io_seconds_ago": 0 if state["is_up"] else -1,
            "master_sync_in_progress": int(state["is_copying"]),
            **state.get("sync", {}),
            "slave_read_only": 1,
            "slave_read_repl_offset": state["offset"],
            "slave_repl_offset": state["offset"],
            "slave_priority": 100,
            "replica_announced": 1,
        }
    fields["connected_slaves"] = sum(replica["is_connected"] for replica in state["replicas"])
    for number, replica in enumerate(state["replicas"]):
        place, moment = f"ip={replica['host']},port={replica['port']}", f"offset={replica['offset']},lag={replica['lag_s']}"
        fields[f"slave{number}"] = f"{place},state={replica['state']},{moment}"
    return fields | {
        "master_failover_state": "no-failover",
        "master_replid": state["history"],
        "master_replid2": "0" * 40,
        "master_repl_offset": state["offset"],
        "second_repl_offset": -1,
        "repl_backlog_active": int(state["has_relay"]),
        "repl_backlog_size": ring,
        "repl_backlog_first_byte_offset": max(0, written - ring),
        "repl_backlog_histlen": min(written, ring),
    }


def _cpu(client: Connection, shards: list[Any]) -> dict[str, Any]:
    own, children = (resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    # The workers do a part of what Redis' only process does.
    workers = [shard["worker"] for shard in shards]
    return {
        "used_cpu_sys": f"{own.ru_stime + _total(workers, 'cpu_system_ms') / 1000:.6f}",
        "used_cpu_user": f"{own.ru_utime + _total(workers, 'cpu_user_ms') / 1000:.6f}",
        "used_cpu_sys_children": f"{children.ru_stime:.6f}",
        "used_cpu_user_children": f"{children.ru_utime:.6f}",
        "used_cpu_sys_main_thread": f"{own.ru_stime:.6f}",
        "used_cpu_user_main_thread": f"{own.ru_utime:.6f}",
    }


def _modules(client: Connection, shards: list[Any]) -> dict[str, Any]:
    return {}


async def _commandstats(client: Connection, shards: list[Any]) -> dict[str, Any]:
    return {f"cmdstat_{name.lower()}": calls.info() for name, calls in (await client.gateway.calls.totals(client.gateway)).items()}


async def _latencystats(client: Connection, shards: list[Any]) -> dict[str, Any]:
    calls = client.gateway.calls
    points = [(shown_percentile(percent), percent) for percent in calls.percentiles]
    return {
        f"latency_percentiles_usec_{name.lower()}": ",".join(f"p{text}={one.percentile(percent):.3f}" for text, percent in points)
        for name, one in (await calls.times(client.gateway)).items()
    }


def shown_percentile(percent: float) -> str:
    return str(percent).removesuffix(".0")


def _errorstats(client: Connection, shards: list[Any]) -> dict[str, Any]:
    return {f"errorstat_{code}": f"count={count}" for code, count in sorted(client.gateway.errors.items())}


def _cluster(client: Connection, shards: list[Any]) -> dict[str, Any]:
    return {"cluster_enabled": int(client.gateway.settings.resp_cluster)}


async def _keyspace(client: Connection, shards: list[Any]) -> dict[str, Any]:
    keys, expires = _total(shards, "keys"), _total(shards, "expires")
    ttl_ms = sum(shard["expires"] * shard["mean_ttl_ms"] for shard in shards) // max(1, expires)
    rows = {"db0": (keys, expires)}
    if client.gateway.has_databases():
        found = parse_info(await client.gateway.ask("INFO", DATABASES_SECTION))
        names = [name for number in range(1, databases.COUNT) if (name := f"db{number}") in found]
        others = {name: (found[name]["keys"], found[name]["expires"]) for name in names}
        keys = found["keys"] - sum(row[0] for row in others.values())
        expires = found["expires"] - sum(row[1] for row in others.values())
        rows = {"db0": (keys, max(0, expires)), **others}
    return {name: f"keys={keys},expires={expires},avg_ttl={ttl_ms if expires else 0}" for name, (keys, expires) in rows.items() if keys > 0}
