"""`shmcache replicas | replicate | promote | demote | switchover | verify`: one instance among others."""

import json
import sys
import time
from typing import Annotated, Any

import typer

from shmcache.option_values import format_size
from shmcache.protocol.shown import shown

from .common.connection import call_process, start_process
from .common.instance import Instance
from .common.options import Json, Timeout
from .common.progress import progress_line
from .common.sets import note_one_node
from .verify import verify

Address = Annotated[str, typer.Argument(help="The primary's --listen address, tcp://HOST:PORT.")]


def register(app: typer.Typer) -> None:
    for command in (replicas, replicate, promote, demote, switchover, verify):
        app.command(command.__name__)(command)


def relay_call(name: str, call: str, arguments: dict[str, Any] | None = None, timeout: float = 5.0, *, start: bool = False) -> Any:
    """A control call to the relay of an instance on this host; with `start` the relay is started if there is none."""
    if start:
        start_process(name, "relay", timeout)
    return call_process(name, "relay", call, arguments, timeout)


def replicas(
    name: Instance = "default",
    as_json: Json = False,
    timeout: Timeout = 5.0,
    forget: Annotated[str, typer.Option("--forget", metavar="ID", help="Stop counting this replica for `ack`, until it connects again.")] = "",
) -> None:
    """Show the replication role, and each link's state, lag and last error. For Prometheus, use `serve --metrics`."""
    if forget:
        relay_call(name, "forget", {"replica": forget}, timeout)
    found = relay_call(name, "replicas", timeout=timeout)
    note_one_node(name)
    print(json.dumps(found, indent=1) if as_json else as_text(found))


def as_text(found: dict[str, Any]) -> str:
    """The relay's state in a few lines."""
    lines = [
        f"{found['instance']}: {found['role']}, epoch {found['epoch']}, {found['shards']} shard(s)"
        + (", writes paused for a switchover" if found["paused"] else "")
        + (f", dropped {found['lost_writes']} writes that were never replicated" if found["lost_writes"] else "")
    ]
    for link in found["links"]:
        lag = "unknown" if link["lag_ms"] is None else f"{link['lag_ms']} ms"
        lines.append(
            f"  follows {shown(link['upstream'])}  {link['state']}  behind {lag}, {format_size(link['lag_bytes'])}  "
            f"gaps {link['gaps']}" + (f"  last error: {shown(link['last_error'])}" if link["last_error"] else "")
        )
    for replica in found["replicas"]:
        state = "connected" if replica["connected"] else f"silent for {replica['silent_ms'] / 1000:.1f} s (id {shown(replica['replica'])})"
        lines.append(
            f"  replica {shown(replica['name'])}  {state}  behind {replica['lag_ms']} ms, "
            f"{replica['lag_records']} records, {format_size(replica['lag_bytes'])}  {shown(replica['router'])}"
        )
    lines += role_lines(found)
    lines += [f"  {progress_line(progress)}" for progress in found.get("progress", ())]
    return "\n".join(lines)


def role_lines(found: dict[str, Any]) -> list[str]:
    lines = [f"  CONFLICT with {shown(one['instance'])}: {one['reason']}" for one in found.get("conflicts", ())]
    if peers := shown(", ".join(found.get("unreached_peers", ()))):
        lines.append(f"  peer    {'NOT READY: catching up with' if found.get('catching_up') else 'serving without the data of'} {peers}")
    if found.get("role_error"):
        lines.append(f"  role    NOT STORED in the data directory: {shown(found['role_error'])}")
    for split in found.get("splits", ()):
        when = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(split["time_ms"] / 1000))
        lines.append(f"  split   from its former {split['was']} {shown(split['instance'])} at {when}, as by REPLICAOF NO ONE")
    return lines


def replicate(primary: Address, name: Instance = "default", timeout: Timeout = 30.0) -> None:
    """Make a running instance a replica of another."""
    print(as_text(relay_call(name, "replicate", {"primary": primary}, timeout, start=True)))


def promote(
    name: Instance = "default",
    timeout: Timeout = 10.0,
    accept_loss: Annotated[bool, typer.Option("--accept-loss", help="Also if the replica's data are incomplete: before its first sync, or during a full sync.")] = False,
) -> None:
    """Promote a replica to primary (failover). The former primary becomes its replica once it is reachable."""
    from shmcache.protocol.shm.full_syncs import NEVER_SYNCED

    before = relay_call(name, "replicas", timeout=timeout)
    print(as_text(relay_call(name, "promote", {"needs_complete": not accept_loss}, timeout)))
    if before.get("never_synced"):
        print(f"shmcache: warning: {NEVER_SYNCED}", file=sys.stderr)


def demote(primary: Address, name: Instance = "default", timeout: Timeout = 10.0) -> None:
    """Make a primary a replica of another instance. Writes that the new primary never received are discarded."""
    print(as_text(relay_call(name, "demote", {"primary": primary}, timeout, start=True)))


def switchover(
    to: Annotated[str, typer.Argument(help="Name, id or --listen address of the replica to promote.")],
    name: Instance = "default",
    timeout: Timeout = 20.0,
) -> None:
    """Swap the roles of a primary and one of its replicas without losing writes."""
    found = relay_call(name, "switchover", {"to": to}, timeout)
    print(f"the primary is {shown(found['primary'])}, epoch {found['epoch']}")
