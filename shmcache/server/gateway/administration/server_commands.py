"""Replication and the end of the server: asked of the processes that do it."""

import contextlib
from typing import Any

from ....client.requests.shards import command_steps
from ....client.routing.exchange import Deadline
from ....errors import CommandFailed, ReadOnly, ShmcacheError, Unblocked
from ....limits import RESP_TIMEOUT_S
from ....protocol.connections.host_addresses import host_and_port
from .. import asking, blocking
from ..arguments import integer, syntax, word
from ..commands.sentinel_commands import refuse_in_cluster
from ..connection import Connection
from ..replies import NO_REPLY
from ..rows import answers


async def replication_state(client: Connection) -> dict[str, Any]:
    """Role and links, as ROLE and INFO need them; of an instance without a relay: a primary without replicas."""
    gateway = client.gateway
    state = await _relay_state(gateway)
    if gateway.node is None:
        return state
    from ..failover.sentinel import redis_addresses

    return redis_addresses(gateway.node.look(), state, client.has_tls)


async def _relay_state(gateway: Any) -> dict[str, Any]:
    state: dict[str, Any] = {
        "has_relay": False, "is_replica": False, "host": "", "port": 0, "is_up": False, "is_copying": False, "offset": 0, "history": "0" * 40, "replicas": [],
    }  # fmt: skip
    try:
        found = await asking.call_process(gateway, "relay", "replicas")
    except ShmcacheError:
        return state
    state["history"] = str(found.get("history", "")).ljust(40, "0")
    state |= {"has_relay": True, "offset": found["log_bytes"]}
    if found["role"] == "replica":
        host, _, port = str(found["upstream"]).removeprefix("tcp://").rpartition(":")
        links = found["links"]
        state |= {
            "is_replica": True,
            "host": host.strip("[]"),
            "port": int(port or 0),
            "is_up": any(link["state"] == "following" for link in links),
            "is_copying": any(link["state"] == "copying" for link in links),
            "sync": _sync_fields(found),
            "offset": sum(link["applied_bytes"] for link in links),
        }
    # Some clients choose the replicas to read from by ROLE or INFO.
    state["replicas"] = [_replica(replica, found["log_bytes"]) for replica in found["replicas"] if not replica.get("is_read_replica")]
    return state


def _sync_fields(found: dict[str, Any]) -> dict[str, Any]:
    """INFO's fields of a full sync. Its total size is not known in advance."""
    fields: dict[str, Any] = {}
    for sync in (link["sync"] for link in found["links"] if "sync" in link):
        fields["master_sync_read_bytes"] = sync["bytes"]
        fields["master_sync_perc"] = f"{(sync['permille'] or 0) / 10:.2f}"
    for progress in found.get("progress", ()):
        if progress["operation"] == "full sync" and "from" in progress:
            fields["master_sync_last_io_seconds_ago"] = progress["idle_s"]
    return fields


def _replica(found: dict[str, Any], log_bytes: int) -> dict[str, Any]:
    host, _, port = found["router"].removeprefix("tcp://").rpartition(":")
    return {
        "id": found["replica"],
        "host": host.strip("[]") or "unknown",
        "port": int(port) if port.isdecimal() else 0,
        "offset": log_bytes - found["lag_bytes"],
        "is_connected": found["connected"],
        "state": "disconnected" if not found["connected"] else "send_bulk" if found["copying"] else "online",
        # Redis counts from the last acknowledgement. One that says that it is behind is no better than one that says nothing.
        "lag_s": max(found["lag_ms"], found["silent_ms"]) // 1000,
    }


@answers("ROLE")
async def role(client: Connection, args: list[bytes]) -> Any:
    if client.is_sentinel and client.gateway.node is not None:
        return [b"sentinel", [client.gateway.node.standing.memory.set.encode()]]
    state = await replication_state(client)
    if state["is_replica"]:
        link = b"sync" if state["is_copying"] else b"connected" if state["is_up"] else b"connect"
        return [b"slave", state["host"].encode(), state["port"], link, state["offset"] if state["is_up"] else -1]
    replicas = [[r["host"].encode(), b"%d" % r["port"], b"%d" % r["offset"]] for r in state["replicas"] if r["is_connected"]]
    return [b"master", state["offset"], replicas]


@answers("REPLICAOF", "SLAVEOF")
async def replicaof(client: Connection, args: list[bytes]) -> Any:
    gateway = client.gateway
    refuse_in_cluster(client, word(args[0]))
    if word(args[1]) == "NO" and word(args[2]) == "ONE":
        state = await replication_state(client)
        if state["is_replica"]:
            await asking.call_process(gateway, "relay", "promote", detaches=True)
        return "OK"
    port = integer(args[2], "Invalid master port")
    if not 0 < port < 65536:
        raise CommandFailed("ERR", "Invalid master port")
    await gateway.administration.start("relay")
    try:
        await asking.call_process(gateway, "relay", "replicate", primary=f"tcp://{host_and_port(args[1].decode('latin-1'), port)}")
    except ShmcacheError as error:
        raise CommandFailed("ERR", str(error)) from None
    return "OK"


@answers("WAIT")
async def forward_wait(client: Connection, args: list[bytes]) -> Any:
    """On a replica that forwards writes. The port has checked the arguments, and answers every other WAIT itself."""
    gateway, timeout_ms = client.gateway, int(args[2])
    deadline = Deadline.after((timeout_ms or 3_600_000) / 1000 + RESP_TIMEOUT_S)
    steps = command_steps(gateway.route, ("WAIT", int(args[1]), timeout_ms), deadline)
    try:
        return await blocking.block(client, gateway.run(steps)) or 0
    except ReadOnly:
        client.close_after_reply()
        raise Unblocked.by_demotion() from None


@answers("SHUTDOWN")
async def shutdown(client: Connection, args: list[bytes]) -> Any:
    options = {word(part) for part in args[1:]}
    if options - {"NOSAVE", "SAVE", "NOW", "FORCE", "ABORT"} or {"SAVE", "NOSAVE"} <= options:
        raise syntax()
    if "ABORT" in options:
        raise CommandFailed("ERR", "No shutdown in progress.")
    if "SAVE" in options:
        await client.gateway.administration.save(wait=True)
    elif "NOSAVE" in options and client.gateway.administration.has_keeper():
        # A keeper that hangs must not prevent the stop.
        with contextlib.suppress(ShmcacheError):
            await client.gateway.administration.call_keeper("no_save", RESP_TIMEOUT_S)
    await client.gateway.administration.call_supervisor("stop")
    return NO_REPLY


@answers("MODULE LIST", "MODULE LOAD", "MODULE LOADEX", "MODULE UNLOAD")
def module(client: Connection, args: list[bytes]) -> Any:
    if word(args[1]) == "LIST":
        return []
    raise CommandFailed("ERR", "modules are not supported")
