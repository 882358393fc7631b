"""Commands that concern all keys of a connection's database."""

import contextlib
from typing import Any

from ..._engine import EngineError
from ...client.requests.databases import all_keys_steps
from ...client.requests.local import read
from ...client.requests.options import NO_OPTIONS
from ...errors import CommandFailed
from ...protocol.commands import SWEEP, Args, scan_rest
from ...protocol.databases import COUNT, OF_ALL_KEYS
from .arguments import integer
from .attempts import Attempts


def number_of(text: bytes, complaint: str = "value is not an integer or out of range") -> int:
    """A database as a client names it. Raises CommandFailed."""
    number = integer(text, complaint)
    if not 0 <= number < COUNT:
        raise CommandFailed("ERR", "DB index is out of range")
    return number


async def scan(gateway: Any, args: Args) -> list[Any]:
    """The result of SCAN, from shared memory if possible. It continues into the next shards until it has used its COUNT."""
    if (attachment := gateway.attachment()) is not None and not gateway.route.reads_at_primary([args]):
        with contextlib.suppress(EngineError):
            result: list[Any] = read(attachment, args)
            return result
    cursor, keys = await gateway.ask(*args)
    while rest := scan_rest(args, cursor, len(keys), gateway.slots.shards):
        cursor, more = await gateway.ask(*rest)
        keys += more
    return [cursor, keys]


async def _flushdb(gateway: Any, database: int, args: list[Any]) -> str:
    if len(args) > 2 or (args[1:] and args[1].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandFailed("ERR", "syntax error")
    await gateway.ask("FLUSHDB", SWEEP, database)
    return "OK"


async def of_whole(gateway: Any, database: int, args: list[Any]) -> Any:
    """The result of a command that concerns all keys of a database, or of all of them. Raises ShmcacheError."""
    if args[0] == "SCAN":
        return await scan(gateway, args)
    if args[0] == "FLUSHDB":
        return await _flushdb(gateway, database, args)
    if args[0] in OF_ALL_KEYS and database:
        deadline = Attempts.of(gateway)
        return await gateway.run(all_keys_steps(gateway.route, args[0], database, deadline, NO_OPTIONS))
    return await gateway.ask(*args)
