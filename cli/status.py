"""`shmcache status`: the instances of this host."""

import json
import time
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

import typer

from shmcache.errors import InstanceNotFound, LayoutMismatch, ShmcacheError, Unavailable
from shmcache.limits import HISTORY_STALL_S
from shmcache.option_values import format_size
from shmcache.protocol.releases import OLDEST_PEER, TOO_OLD, full_restart
from shmcache.protocol.shown import shown
from shmcache.protocol.wire.channels import seen_from

from .common.connection import ControlChannel, call_supervisor, note_choice
from .common.instance import InstanceOrAll, named_by_variable, running_here
from .common.options import Json
from .common.progress import progress_line

if TYPE_CHECKING:
    from shmcache.observation.figures import Figures


def register(app: typer.Typer) -> None:
    app.command("status")(status)


def describe(name: str, now_s: float) -> dict[str, Any]:
    """The JSON of one instance. Raises InstanceNotFound."""
    return examine(name, now_s, 1.0)[0]


def examine(name: str, now_s: float, timeout_s: float) -> tuple[dict[str, Any], Figures | None]:
    """The same, and the figures from which it was made. An instance that is starting or too old may have none."""
    from shmcache.protocol.shm.directory import Directory
    from shmcache.protocol.shm.progress import read_progress
    from shmcache.server.supervisor import regions

    objects = regions.list_objects(name)
    if not objects:
        # Says whose it is, if it is there.
        Directory.open(name)
    found: dict[str, Any] = {
        "instance": name,
        "state": "not running",
        "running": regions.supervisor_alive(name),
        "memory_bytes": sum(item.allocated_bytes for item in objects),
        "regions": len(objects),
    }
    try:
        snapshot = Directory.open(name).snapshot()
    except (InstanceNotFound, LayoutMismatch):
        return found, None
    # By their locks: their numbers may be those of another pid namespace.
    held = {item.name for item in objects if item.in_use}
    state = snapshot.state if found["running"] else "not running"
    figures = _figures(name, state, timeout_s) if snapshot.release >= OLDEST_PEER or not found["running"] else None
    relay, headers = (figures.relay or {}, figures.headers) if figures else ({}, {})
    found |= {
        "state": state,
        "pid": snapshot.supervisor_pid,
        "uptime_s": round(now_s - snapshot.supervisor_started_ms / 1000, 1),
        "epoch": snapshot.epoch,
        "release": snapshot.release,
        "router_endpoints": list(snapshot.router_endpoints),
        "hub_endpoints": list(snapshot.hub_endpoints),
        "hub_pid": snapshot.hub_pid,
        "replication": _replication(name, relay) if found["running"] and figures and figures.is_replica else None,
        "progress": ([progress.to_json()] if (progress := read_progress(name)) else []) + relay.get("progress", []),
        "shards": [
            {
                "shard": record.shard,
                "owner_pid": record.owner_pid,
                "owner_alive": record.data_name in held,
                "stalled_s": _stalled_s(headers.get(record.shard), now_s) if record.state == "serving" and record.data_name in held else 0,
                "generation": record.generation,
                "endpoints": list(record.endpoints),
            }
            for record in snapshot.shards
        ],
    }
    found |= _use(name) if found["running"] else {}
    if figures is None:
        return found, None
    found |= {field: relay[field] for field in ("splits", "conflicts", "role_error", "unreached_peers", "catching_up") if relay.get(field)}
    if found["running"] and figures.cluster:
        found["cluster"] = figures.cluster
    if state == "serving" and (first := found["shards"][0])["owner_alive"] and not first["stalled_s"]:
        found |= _import(first["endpoints"])
    return found | _disk(figures) | _hidden(name) | (_backups(figures) if state == "serving" else {}), figures


def _figures(name: str, state: str, timeout_s: float) -> Figures:
    """The workers are not asked: their regions have all that is shown."""
    from shmcache.server.common.gather import Gatherer, read_regions

    if state != "not running":
        # An instance that starts may have no socket yet.
        with suppress(Unavailable):
            return Gatherer.once(name, ["relay", "keeper"] if state == "serving" else ["relay"], timeout_s)
    return read_regions(name)


def _stalled_s(header: dict[str, Any] | None, now_s: float) -> int:
    """For how long a worker has given no sign of life; 0 if it runs."""
    seconds = now_s - header["heartbeat_ms"] / 1000 if header else 0
    return int(seconds) if seconds > HISTORY_STALL_S else 0


def _import(endpoints: list[str]) -> dict[str, Any]:
    """An import from Redis that has locked the instance or paused its source. `endpoints`: the first worker's."""
    try:
        with ControlChannel(1.0) as channel:
            lock = channel.call(endpoints[0], "import_lock")
    except (ShmcacheError, IndexError):
        return {}
    state = json.loads(lock["state"] or b"{}")
    is_locked, is_paused = bool(lock["token"]), state.get("settings") is not None
    if not is_locked and not is_paused:
        return {}
    return {"import": {"source": state.get("source", ""), "is_locked": is_locked, "is_source_paused": is_paused}}


def import_text(found: dict[str, Any]) -> str:
    source = shown(found["source"]) or "Redis"
    if found["is_source_paused"]:
        return f"an unconfirmed cutover has paused the writes of {source}"
    return f"locked by an import from {source}: other writes are refused"


def _use(name: str) -> dict[str, Any]:
    """Its clients, who has started it, and when it ends."""
    from shmcache.protocol.shm.presence import count_clients

    found = {"client_processes": count_clients(name)}
    try:
        return found | call_supervisor(name, "about", 1.0)
    except ShmcacheError:
        return found


def _hidden(name: str) -> dict[str, Any]:
    """The patterns whose older values `Cache` misses because of an outage; nothing if there are none."""
    from shmcache import _engine
    from shmcache.protocol.shm.names import caches_name
    from shmcache.protocol.shm.regions import opened

    try:
        with opened(caches_name(name), writable=True) as fd:
            patterns = _engine.hiding_patterns(fd)
    except (OSError, ShmcacheError):
        return {}
    return {"hidden_patterns": [one.decode("utf-8", "backslashreplace") for one in patterns]} if patterns else {}


def _disk(figures: Figures) -> dict[str, Any]:
    """How the append-only file does; nothing if there is none."""
    if trouble := figures.aof_trouble:
        trouble += "; writes are refused" if figures.aof_refuses else "; writes are in memory only"
    return {} if figures.aof in (None, "off") else {"aof": {"state": figures.aof, "trouble": trouble}}


def _backups(figures: Figures) -> dict[str, Any]:
    """Nothing if the instance has no keeper."""
    from shmcache.observation.backups import backup_troubles

    if (keeper := figures.keeper) is None:
        return {"backup_troubles": ["the keeper, which writes the backups, does not answer"]} if figures.aof else {}
    troubles = list(backup_troubles(keeper))
    if keeper["snapshot_overdue"]:
        troubles.append(f"a snapshot is overdue: {shown(keeper['last_error']) or 'it is slow'}")
    if keeper["short_window"]:
        troubles.append(shown(keeper["short_window"]))
    return {"backup_troubles": troubles} | {field: keeper[field] for field in ("archive", "aside") if keeper[field]}


def aside_text(saved: dict[str, Any]) -> str:
    """`saved`: an item of `aside` in the keeper's status."""
    size = "" if saved["bytes"] is None else f", {format_size(saved['bytes'])}"
    return shown(f"{saved['path']}{size}, replaced by {saved['reason']}")


def _replication(name: str, told: dict[str, Any]) -> dict[str, Any] | None:
    """Whom a replica follows, how that goes, and what is wrong. `told`: the relay's answer, if it gave one."""
    from shmcache.protocol.shm.replication import ReplicationRegion

    try:
        with closing(ReplicationRegion.open(name)) as region:
            identity = region.identity()
    except ShmcacheError:
        return None
    if identity is None:
        return None
    found = {"follows": identity.upstream, "state": "unknown", "error": "", "lacks_data": ""}
    if not told:
        return found | {"error": "the relay does not answer"}
    for link in told["links"]:
        found |= {"state": link["state"], "error": link["last_error"]}
    return found | {"lacks_data": told["lacks_data"]}


def _reachable(endpoints: list[str]) -> str:
    """As a client on this host writes them."""
    texts = []
    for endpoint in endpoints:
        local = seen_from(endpoint, "tcp://[::1]:" if "::" in endpoint else "tcp://127.0.0.1:")
        texts.append(endpoint if local == endpoint else f"{local} (all interfaces)")
    return shown(" ".join(texts))


def _addresses(found: dict[str, Any]) -> list[str]:
    """The URLs that `connect` takes, the other ports, and the hub's sockets. The internal sockets are only in the JSON."""
    routers = [endpoint for endpoint in found["router_endpoints"] if endpoint.startswith("tcp://")]
    lines = [f"  url     shm://{found['instance']}", f"  router  {_reachable(routers) or 'no TCP address'}"]
    for port in sorted(found.get("ports", ()), key=lambda port: port["serves"]):
        what, _, how = port["serves"].replace("RESP", "redis").partition(" ")
        lines.append(f"  {what.lower():<7} {shown(port['address'])} {how}".rstrip())
    if found.get("hub_pid") and (hub := found["hub_endpoints"]):
        # The directory lists a control socket, then a message socket, for each transport.
        lines += [f"  hub     ZeroMQ SUB sockets: {_reachable(hub[1::2])}", f"          ZeroMQ requests: {_reachable(hub[::2])}"]
    return lines


def as_text(found: dict[str, Any]) -> str:
    """One instance in a few lines."""
    from shmcache.observation.cluster_text import report

    from .replication import role_lines

    memory = format_size(found["memory_bytes"])
    if not found["running"]:
        return f"{found['instance']}: not running; its regions in /dev/shm use {memory}"
    if "shards" not in found:
        return f"{found['instance']}: starting, or from another release; its regions in /dev/shm use {memory}"
    shards = found["shards"]
    alive = sum(shard["owner_alive"] for shard in shards)
    lines = [
        f"{found['instance']}: {found['state']}, pid {found['pid']}, up {found['uptime_s']:.0f} s",
        f"  workers {alive} of {len(shards)} alive"
        + "".join(f", shard {s['shard']} is down" for s in shards if not s["owner_alive"])
        + "".join(f", shard {s['shard']} has been unresponsive for {s['stalled_s']} s" for s in shards if s["stalled_s"]),
        *(f"  {progress_line(progress)}" for progress in found.get("progress", ())),
        f"  memory  {memory} of /dev/shm",
        *([f"  disk    {found['aof']['trouble'] or 'the append-only file is ' + found['aof']['state']}"] if "aof" in found else []),
        *([f"  archive {shown(archive['url'])}, {archive['lag_s']:.0f} s behind the disk"] if (archive := found.get("archive")) else []),
        *([f"          {archive['delay']}"] if archive and archive.get("delay") else []),
        *(f"  aside   {aside_text(saved)}" for saved in found.get("aside", ())),
        *(f"  WARNING {trouble}" for trouble in found.get("backup_troubles", ())),
        *([f"  WARNING it {TOO_OLD}. {full_restart(found['instance'])}"] if found["release"] < OLDEST_PEER else []),
        *_addresses(found),
    ]
    if "started_by" in found:
        lines[0] += f', started by "{shown(found["started_by"])}" (pid {found["started_by_pid"]})'
        lines.append(f"  log     {shown(found['log'])}")
    lines.append(f"  clients {found.get('client_processes', 0)} process(es)")
    if idle_s := found.get("idle_timeout_s"):
        lines[-1] += f"; stops {f'{idle_s:g} s' if idle_s % 60 else f'{idle_s / 60:g} min'} after the last one exits"
    if patterns := found.get("hidden_patterns"):
        more = f" and {len(patterns) - 1} more pattern(s)" if len(patterns) > 1 else ""
        lines.append(f"  hidden  since an outage, Cache misses on older values that match {shown(min(patterns, key=len)[:60])}{more}")
    if "import" in found:
        lines.append(f"  import  {import_text(found['import'])}")
    if "cluster" in found:
        lines += [f"  {'' if number else 'cluster':<8}{line}" for number, line in enumerate(report(found["cluster"], time.time()))]
    if replica := found["replication"]:
        lines.append(
            f"  replica of {replica['follows']}  {replica['state']}"
            + (", NOT READY for reads: it has no data yet" if replica["lacks_data"] else "")
            + (f"  {replica['error']}" if replica["error"] else "")
        )
    lines += role_lines(found)
    lines += [f"  shard {s['shard']}  pid {s['owner_pid']}" for s in shards]
    return "\n".join(lines)


def status(
    name: InstanceOrAll = None,
    as_json: Json = False,
) -> None:
    """Show this project's instance, or else all on this host, with their processes, shards, memory and endpoints."""
    from shmcache.server.supervisor import regions

    if not (chosen := name or named_by_variable()) and (chosen := running_here()):
        note_choice(chosen)
    names = [chosen] if chosen else sorted({item.instance for item in regions.list_objects()})
    found = [describe(each, time.time()) for each in names]
    if as_json:
        print(json.dumps(found[0] if name else found, indent=1))
    else:
        print("\n".join(map(as_text, found)) or "no instance on this host")
