"""Answers what the port asks about one command: whether it may run, and the result of its handler."""

import time
from functools import partial
from inspect import iscoroutine
from typing import Any

from ..._engine import DATABASE_PREFIXES, with_prefix, without_prefixes
from ...client.pubsub.hub import asking
from ...errors import ShmcacheError
from ...protocol.databases import OF_ALL_KEYS
from ...protocol.subcommands import full_name
from ...protocol.waits import wait_ms
from . import busy, databases, leasing, monitoring, pausing
from .administration import stale_data
from .connection import Connection
from .replies import NO_REPLY, encode, error_line
from .rows import Row, find
from .turns import is_handshake


def _row(args: list[bytes]) -> Row:
    row = find(args[0])
    assert row is not None, "the port has found it"
    return row


async def check(client: Connection, args: list[bytes]) -> bytes | None:
    """Wait until a command may run. Returns the reply that refuses it, or None."""
    gateway, row = client.gateway, _row(args)
    node = gateway.node
    gateway.keep_up()
    if client.is_sentinel:
        # Pauses, scripts and the node's role concern only the data port.
        refusal = gateway.guard.refusal(client, row, args)
        return None if refusal is None else client.encode(gateway.refuses(row, args, refusal))
    while not client.is_closing and not client.is_in_exec:
        if gateway.pause.holds(client, row, args):
            await gateway.pause.wait(row, args)
        elif node is not None and node.holds(client, row, args):
            if (held := await node.hold(client, row, args)) is not None:
                return client.encode(gateway.refuses(row, args, held))
        else:
            break
        gateway.keep_up()
    if client.is_closing and not client.is_in_exec:
        return None  # the port begins no further command
    error = busy.refusal(gateway, row, args) or gateway.guard.refusal(client, row, args)
    if error is None and gateway.route.refuses_stale:
        error = stale_data.refusal(
            pausing.commands_of(client, row, args), forwards_writes=gateway.route.takes_writes
        )
    if error is not None and row.name == "EXEC":
        gateway.refuses(row, args, error)
        return client.encode(busy.discarded(error_line(error)))
    if error is None and node is not None:
        error = node.admit(client, row, args)
        error = await gateway.redirected(client, error, pausing.commands_of(client, row, args))
    if error is not None:
        return client.encode(gateway.refuses(row, args, error))
    if gateway.monitors and "nomonitor" not in row.flags:
        monitoring.show(gateway, client.database, client.peer, args, client)
    if not gateway.slowlog.threshold_us and not row.is_of_workers and row.name != "SLOWLOG":
        gateway.slowlog.note(0.0, args, client.peer, client.name)
    return None


async def reach_hub(client: Connection, args: list[bytes]) -> bytes | None:
    """Wait for the hub, which may be starting. Returns the error if it does not come."""
    try:
        with client.gateway.guard.running(client, [args]):
            await client.gateway.ask_hub(asking(("PING",)))
    except ShmcacheError as error:
        return client.encode(error)
    return None


async def await_slot(client: Connection, args: list[bytes]) -> bytes | None:
    """Hold a command whose slot may be moving. Returns its redirect, or None."""
    gateway = client.gateway
    assert gateway.node is not None and gateway.node.cutovers is not None, "the port has redirects"
    gateway.keep_up()
    redirect = await gateway.node.cutovers.hold(client, client.slot)
    return None if redirect is None else client.encode(gateway.refuses(_row(args), args, redirect))


async def call(client: Connection, args: list[Any]) -> bytes:
    """The reply to a command that the port does not answer itself."""
    gateway, row = client.gateway, _row(args)
    users_seen = gateway.guard.seen
    if not is_handshake(args):
        await gateway.turns.take()
    gateway.guard.keep_up()
    if gateway.guard.seen != users_seen and (refusal := gateway.guard.refusal(client, row, args)):
        return client.encode(gateway.refuses(row, args, refusal))
    with gateway.guard.running(client, [args]):
        return await _call(client, row, args)


async def _call(client: Connection, row: Row, args: list[Any]) -> bytes:
    gateway = client.gateway
    if client.database:
        args = with_prefix(DATABASE_PREFIXES[client.database], args)
    if row.handler is None:
        args[0] = row.name
        return await _of_shards(client, row, args)
    name, begun = full_name(row.name, args), time.perf_counter_ns()
    try:
        if client.slot is None:
            value = row.handler(client, args)
            value = await value if iscoroutine(value) else value
        else:
            value = await gateway.serve(client, client.slot, partial(row.handler, client, args))
    except ShmcacheError as error:
        value = error
    value = await gateway.redirected(client, value, [(row, args)])
    gateway.calls.note(name, time.perf_counter_ns() - begun, failed=isinstance(value, ShmcacheError))
    return b"" if value is NO_REPLY else client.encode(value)


async def _of_shards(client: Connection, row: Row, args: list[Any]) -> bytes:
    """Leases, and the commands whose results are merged from all shards."""
    gateway = client.gateway

    async def attempt() -> Any:
        if row.name == "LEASE" or wait_ms([args]):
            return await leasing.wait(client, args)
        is_local = row.local and not (client.database and row.name in OF_ALL_KEYS)
        found = gateway.read(args) if is_local else None
        return await databases.of_whole(gateway, client.database, args) if found is None else found

    result = await gateway.serve(client, client.slot, attempt)
    result = await gateway.redirected(client, result, [(row, args)])
    if row.name in leasing.NAMES:
        leasing.note(client, args, result)
    return encode(without_prefixes(args, result) if client.database else result, client.resp, args)
