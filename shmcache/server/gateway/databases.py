"""Commands that concern all keys of a connection's database."""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Final

from ..._engine import DATABASE_PREFIXES, EngineError
from ...client.requests.legacy import flush_steps
from ...client.requests.local import read
from ...client.routing.exchange import Patience
from ...errors import CommandFailed, ResponseError
from ...limits import RESP_TIMEOUT_S
from ...protocol.commands import SWEEP, Args, scan_rest
from ...protocol.databases import COUNT, COUNT_KEYS, RANDOM_CURSOR_BITS, bare, size_of
from .arguments import integer

_STEP_KEYS: Final = 1_000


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


async def keys_of(gateway: Any, database: int, cursor: int = 0) -> AsyncIterator[list[bytes]]:
    """The keys of a database from a cursor on, by their stored names, some at a time; a key may come twice."""
    pattern = DATABASE_PREFIXES[database] + b"*"
    while True:
        cursor, keys = await scan(gateway, ["SCAN", cursor, "MATCH", pattern, "COUNT", _STEP_KEYS])
        yield keys
        if int(cursor) == 0:
            return
        # Others have their turn.
        await asyncio.sleep(0)


async def _dbsize(gateway: Any, database: int, args: list[Any]) -> int:
    if not database and not gateway.has_databases():
        size: int = await gateway.ask(*args)
        return size
    if (counted := size_of(database, await gateway.ask(*COUNT_KEYS))) is not None:
        return counted
    found: set[bytes] = set()
    async for keys in keys_of(gateway, database):
        found.update(keys)
    return len(found)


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


async def _randomkey(gateway: Any, database: int, args: list[Any]) -> bytes | None:
    if not database:
        found: bytes | None = await gateway.ask(*args)
        return found
    # One step from a random cursor and one from the start: together they cover a small database.
    candidates: set[bytes] = set()
    for cursor in (random.getrandbits(RANDOM_CURSOR_BITS), 0):
        async for keys in keys_of(gateway, database, cursor):
            candidates.update(keys)
            if candidates:
                break
        if len(candidates) >= _STEP_KEYS // 2:
            break
    return bare(random.choice([*candidates])) if candidates else None


async def of_whole(gateway: Any, database: int, args: list[Any]) -> Any:
    """The result of a command that concerns all keys of a database, or of all of them. Raises ShmcacheError."""
    if args[0] == "SCAN":
        return await scan(gateway, args)
    steps = OF_ALL_KEYS.get(args[0])
    return await (steps(gateway, database, args) if steps is not None else gateway.ask(*args))


OF_ALL_KEYS: Final[dict[str, Callable[[Any, int, list[Any]], Coroutine[Any, Any, Any]]]] = {
    "DBSIZE": _dbsize,
    "FLUSHDB": _flushdb,
    "RANDOMKEY": _randomkey,
}
"""Commands that take several steps where there are several databases."""
