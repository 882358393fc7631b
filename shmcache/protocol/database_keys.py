"""Databases after 0: commands with keys as clients name them become commands with keys as they are stored, and replies the other way round.

All databases lie in one keyspace (engine/shm/src/databases.rs). No I/O.
"""

from typing import Any, Final

from .._engine import DATABASE_PREFIXES, CommandSpec
from .commands import TABLE, key_positions
from .databases import bare
from .stream_reads import NAMES as STREAM_READS

_KEY_FIRST: Final = frozenset(name for name, spec in TABLE.items() if spec.access == "RW access delete" and spec.last_key != 1)
"""They take from one of several keys: with that their replies begin."""
OF_ALL_KEYS: Final = frozenset({"DBSIZE", "FLUSHDB", "RANDOMKEY"})
"""Commands about a whole database, for which the engine knows database 0 only."""
RANDOM_CURSOR_BITS: Final = 48
"""Every number of this size is a valid SCAN cursor. RANDOMKEY in another database starts at a random one."""


def stored_at(row: CommandSpec, args: list[Any]) -> list[int]:
    """Where the key stands that an option says to store at: of several the last one counts."""
    begin, words, _ = row.named
    return [place + 1 for place, word in enumerate(args[begin:-1], begin) if word.upper() in words][-1:] if words else []


def enter(database: int, row: CommandSpec, args: list[Any]) -> None:
    """Give the keys of a command, whose number of arguments is right, the names that they are stored by."""
    add_prefix(DATABASE_PREFIXES[database], row, args)


def add_prefix(prefix: bytes, row: CommandSpec, args: list[Any]) -> None:
    """Put a prefix before each key and key pattern of a command."""
    for at in {*key_positions(row, args), *stored_at(row, args)}:
        args[at] = prefix + args[at]
    begin, _, patterns = row.named
    for at in range(begin, len(args) - 1) if patterns else ():
        if args[at].upper() in patterns and b"*" in args[at + 1]:
            args[at + 1] = prefix + args[at + 1]
    match row.name:
        case "KEYS" | "UNLEASE":
            args[1] = prefix + args[1]
        case "SCAN":
            places = [at + 1 for at in range(2, len(args) - 1, 2) if args[at].upper() == b"MATCH"]
            for at in places:
                args[at] = prefix + args[at]
            if not places:
                args += [b"MATCH", prefix + b"*"]
        case "DEBUG" if len(args) > 2 and args[1].upper() == b"OBJECT":
            args[2] = prefix + args[2]


def leave(name: str, result: Any) -> Any:
    """A reply with keys as clients know them."""
    if type(result) is not list or not result:
        return result
    if name in _KEY_FIRST:
        return [bare(result[0]), *result[1:]]
    if name == "KEYS":
        return list(map(bare, result))
    if name in STREAM_READS:
        return [[bare(key), entries] for key, entries in result]
    return [result[0], list(map(bare, result[1]))] if name == "SCAN" else result
