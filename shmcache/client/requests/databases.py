"""Clients of another database than 0: their commands with keys as they are stored, and what concerns all keys of one database."""

import random
from collections.abc import Generator
from typing import Any, Final

from ..._engine import DATABASE_PREFIXES, EXACT_KEYSPACE, Reader, with_prefix
from ...protocol.commands import SINGLE_KEY, SWEEP, TABLE, has_arity
from ...protocol.databases import OF_ALL_KEYS, bare
from ...protocol.info import parse_info
from ...protocol.scripts import RUN_SCRIPTS, Requester, for_caller
from ..routing.exchange import Deadline, Step
from ..routing.routes import LocalRoute, RouterRoute
from .cursors import scan_steps
from .options import RequestOptions
from .shards import command_steps

_STEP_KEYS: Final = 1_000
_RANDOM_CURSOR_BITS: Final = 48
"""Every number of this size is a valid SCAN cursor. RANDOMKEY in another database starts at a random one."""
_PLAIN: Final = SINGLE_KEY
"""Commands that have nothing else to be named than the key at the beginning."""


def _stored(prefix: bytes, key: Any) -> bytes:
    """A key as it is stored. Raises TypeError for an unusual kind of key."""
    kind = type(key)
    if kind is bytes:
        return prefix + key  # type: ignore[no-any-return]
    if kind is str or kind is int:
        return prefix + str(key).encode()
    raise TypeError(kind)


class DatabaseReader:
    """The short ways of a reader (`_engine.Reader`) for the keys of one database."""

    def __init__(self, reader: Reader, database: int) -> None:
        self._reader, self._prefix = reader, DATABASE_PREFIXES[database]

    def __getitem__(self, key: Any) -> Any:
        return self._reader[_stored(self._prefix, key)]

    def mget(self, keys: Any) -> Any:
        return self._reader.mget([_stored(self._prefix, key) for key in keys])

    def hget(self, key: Any, field: Any) -> Any:
        return self._reader.hget(_stored(self._prefix, key), field)

    def sismember(self, key: Any, member: Any) -> Any:
        return self._reader.sismember(_stored(self._prefix, key), member)

    def zscore(self, key: Any, member: Any) -> Any:
        return self._reader.zscore(_stored(self._prefix, key), member)


def entered(database: int, args: tuple[Any, ...]) -> tuple[Any, ...]:
    """A command as the server takes it; its arguments are plain."""
    if args[0] in _PLAIN and len(args) > 1:
        return (args[0], _stored(DATABASE_PREFIXES[database], args[1]), *args[2:])
    spec = TABLE.get(args[0])
    if spec is None or not has_arity(spec, args):
        return args
    if spec.name in RUN_SCRIPTS or spec.name in OF_ALL_KEYS:
        # A worker does that itself: it is told the database.
        return (*for_caller([*args], Requester(database=database)),)
    return (*with_prefix(DATABASE_PREFIXES[database], args),)


def all_keys_steps(
    route: LocalRoute | RouterRoute, name: str, database: int, deadline: Deadline, options: RequestOptions
) -> Generator[Step, Any, Any]:
    """The raw result of DBSIZE, RANDOMKEY or FLUSHDB in one database, put together from commands on its keys."""
    yield from route.prepare(deadline)
    if name == "FLUSHDB":
        return (yield from command_steps(route, (name, SWEEP, database), deadline, options))
    if name == "DBSIZE":
        counts = parse_info((yield from command_steps(route, ("INFO", EXACT_KEYSPACE), deadline, options)))
        return counts.get(f"db{database}", {"keys": 0})["keys"]
    # RANDOMKEY starts anywhere and wraps around once, so that every key can be chosen.
    cursor, wraps, found = random.getrandbits(_RANDOM_CURSOR_BITS), True, set()
    while True:
        scan = ("SCAN", cursor, "MATCH", DATABASE_PREFIXES[database] + b"*", "COUNT", _STEP_KEYS)
        cursor, keys = yield from scan_steps(route, scan, deadline, lambda args: command_steps(route, args, deadline, options))
        found.update(keys)
        if int(cursor) == 0 and wraps:
            wraps = False
        elif found:
            return bare(random.choice([*found]))
        elif int(cursor) == 0:
            return None
