"""Leases of Redis connections: their waits, and their end with the connection (docs/internals/leases.md)."""

import asyncio
import contextlib
from typing import Any, Final

from ...client.requests.shards import ShardPlanner, command_steps
from ...client.routing.exchange import Patience
from ...errors import ResponseError, ShmcacheError
from ...limits import RESP_LEASES_MAX, RESP_TIMEOUT_S
from ...protocol.numbers import integer
from ...protocol.waits import wait_ms

NAMES: Final = frozenset({"LEASE", "FILL", "LEAVE"})


def note(client: Any, args: list[Any], result: Any) -> None:
    """Keep the connection's tokens up to date after one of NAMES."""
    tokens = client.tokens
    if args[0] != "LEASE":
        if not isinstance(result, Exception):
            tokens.pop((args[1], integer(args[2])), None)
    elif _is_granted(result) and (len(args) == 4 or args[4].upper() != b"RENEW"):
        tokens[args[1], result[1]] = None
        if len(tokens) > RESP_LEASES_MAX:
            del tokens[next(iter(tokens))]


def leave_all(client: Any) -> None:
    """End the leases of a connection that has closed."""
    if client.tokens:
        client.gateway.start(_send(client.gateway, [("LEAVE", *lease) for lease in client.tokens]))
        client.tokens.clear()


async def wait(client: Any, args: list[Any]) -> Any:
    """The result of LEASE or a command with WAIT, or its error."""
    gateway = client.gateway
    outcome: asyncio.Future[Any] = gateway.loop.create_future()
    is_answered = False

    async def ask() -> None:
        nonlocal is_answered
        if outcome.done():
            return
        patience = Patience.after(RESP_TIMEOUT_S + wait_ms([args]) / 1000)
        try:
            result = await gateway.run(command_steps(gateway.route, args, patience))
        except ShmcacheError as error:
            result = error
        is_answered = True
        if not outcome.done() and not client.is_closed:
            outcome.set_result(result)
        elif result == "OK":
            await _send(gateway, [("DELEX", args[1], "IFEQ", args[2])])
        elif _is_granted(result):
            await _send(gateway, [("LEAVE", args[1], result[1])])

    def unblock(with_error: bool) -> None:
        if not outcome.done():
            nothing = ["BUSY"] if args[0] == "LEASE" else None
            outcome.set_result(ResponseError("UNBLOCKED", "client unblocked via CLIENT UNBLOCK") if with_error else nothing)

    # A task of its own: it gives back what is granted after the client has gone.
    gateway.start(ask())
    if client.has_hung_up:
        client.abort()
    if wait_ms([args]):
        gateway.blocked[client.id] = unblock
    try:
        return await outcome
    finally:
        outcome.cancel()
        gateway.blocked.pop(client.id, None)
        if not is_answered:
            gateway.start(_send(gateway, [("LEAVE", args[1], 0, "HOLDER", args[2])]))


def _is_granted(result: Any) -> bool:
    return type(result) is list and result[0] == "LOAD"


async def _send(gateway: Any, commands: list[Any]) -> None:
    # If this fails, leases and locks end by their time.
    with contextlib.suppress(ShmcacheError):
        await gateway.run(ShardPlanner(gateway.route, Patience.after(RESP_TIMEOUT_S)).steps(commands))
