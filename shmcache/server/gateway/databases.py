"""Commands that concern all keys of a connection's database."""

import contextlib
from typing import Any

from ..._engine import EngineError
from ...client.requests.databases import all_keys_steps
from ...client.requests.legacy import flush_steps
from ...client.requests.local import read
from ...client.requests.options import NO_OPTIONS
from ...client.routing.exchange import Patience
from ...errors import CommandFailed, ResponseError
from ...limits import RESP_TIMEOUT_S
from ...protocol.commands import SWEEP, Args, scan_rest
from ...protocol.databases import COUNT, OF_ALL_KEYS
from .arguments import integer


def number_of(text: bytes, complaint: str = "value is not an integer or out of range") -> int:
    """A database as a client names it. Raises CommandFailed."""
    number = integer(text, complaint)
    if not 0 <= number < COUNT:
        raise CommandFailed("ERR", "DB index is out of range")
    return number


async def scan(gateway: Any, args: Args) -> list[Any]:
    """The result of SCAN, from shared memory if possible. It continues into the next shards until it has used its COUNT."""
    if (attachment := gateway.attachment()) is not None:
        with contextlib.suppress(EngineError):
            result: list[Any] = read(attachment, args)
            return result
    cursor, keys = await gateway.ask(*args)
    while rest := scan_rest(args, cursor, len(keys), gateway.slots.shards):
        cursor, more = await gateway.ask(*rest)
        keys += more
    return [cursor, keys]


async def sweep(gateway: Any, *databases: int) -> bool:
    """Empty one database, or swap two, in all shards at once. False if the workers cannot. Raises ShmcacheError."""
    if gateway.attachment() is None:
        # Wait for the instance.
        await gateway.ask("PING")
        gateway.attachment()
    if not gateway.slots.sweeps:
        return False
    await gateway.ask("FLUSHDB", SWEEP, *databases)
    return True


async def _flushdb(gateway: Any, database: int, args: list[Any]) -> str:
    if len(args) > 2 or (args[1:] and args[1].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandFailed("ERR", "syntax error")
    if await sweep(gateway, database):
        return "OK"
    if not database:
        try:
            done: str = await gateway.ask(*args)
            return done
        except ResponseError as error:
            if error.code != "DATABASES":
                raise
    await gateway.run(flush_steps(gateway.route, database, lambda: Patience.after(RESP_TIMEOUT_S)))
    return "OK"


async def of_whole(gateway: Any, database: int, args: list[Any]) -> Any:
    """The result of a command that concerns all keys of a database, or of all of them. Raises ShmcacheError."""
    if args[0] == "SCAN":
        return await scan(gateway, args)
    if args[0] == "FLUSHDB":
        return await _flushdb(gateway, database, args)
    # Workers of earlier releases count the keys of all databases.
    if args[0] in OF_ALL_KEYS and (database or (args[0] == "DBSIZE" and gateway.has_databases())):
        deadline = Patience.after(RESP_TIMEOUT_S)
        return await gateway.run(all_keys_steps(gateway.route, args[0], database, deadline, NO_OPTIONS))
    return await gateway.ask(*args)
