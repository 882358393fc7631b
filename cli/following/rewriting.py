"""Commands of the replication stream that the engine does not take as they are. No I/O."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from shmcache._engine import (
    DATABASE_PREFIXES,
    LIBRARIES_BYTES_MAX,
    CommandError,
    key_uses,
    read_libraries,
    split_database,
    with_prefix,
)
from shmcache.protocol.commands import SWEEP, TABLE, has_arity
from shmcache.protocol.scripts import RUN_SCRIPTS

from ..common.reply import quoted
from ..moving.aof_commands import KEYLESS, supported_form
from ..moving.aof_files import Command
from ..moving.loading import ImportFailed
from ..moving.rdb import RdbKey
from ..moving.records import LIBRARY, moved, stored_key

FLUSH_ALL: Final = [b"FLUSHALL", SWEEP.encode()]
_DELETIONS: Final = (b"DEL", b"UNLINK")


class ForAllSets(NamedTuple):
    """A command without keys."""

    command: Command


def key_text(key: bytes, database: int = 0) -> str:
    return f"key {quoted(key[:200])}" + (f" of database {database}" if database else "")


def described(command: Command) -> str:
    """A command that has its keys as they are stored, for a message."""
    name = command[0][:40].decode("latin-1")
    keys = [split_database(command[at]) for at, *_ in key_uses(command)] if name in TABLE else []
    return f"{name} of {key_text(keys[0][1], keys[0][0])}" if keys else name


def loading(found: RdbKey) -> Iterator[Command | ForAllSets]:
    """The commands that store a key or a library of an RDB file. Raises ImportFailed."""
    for record in moved(*found):
        if record.value is None:
            raise ImportFailed(f"cannot import {key_text(found.key, found.database)}: {record.type}")
        expiry = b"%d" % record.expires_ms
        if record.type == LIBRARY:
            yield _load_library(record.value)
        elif record.type == "string":
            yield [b"SET", record.key, record.value, *((b"PXAT", expiry) if record.expires_ms else ())]
        else:
            mode = b"APPEND" if record.append else b"REPLACE"
            yield [b"RESTORE", record.key, expiry, record.value, b"ABSTTL", mode]


def _load_library(code: bytes) -> ForAllSets:
    # Each primary of a Redis Cluster sends the same libraries.
    return ForAllSets([b"FUNCTION", b"LOAD", b"REPLACE", code])


def rewritten(database: int, command: Command) -> Iterator[Command | ForAllSets]:
    """Commands of the engine with the same effect, and keys as they are stored. Raises ImportFailed."""
    command = [command[0].upper(), *command[1:]]
    try:
        match command:
            case [b"FLUSHALL", *_]:
                yield ForAllSets(FLUSH_ALL)
            case [b"FLUSHDB", *_]:
                if database < len(DATABASE_PREFIXES):
                    yield ForAllSets([b"FLUSHDB", SWEEP.encode(), b"%d" % database])
            case [b"SWAPDB", one, other]:
                if max(int(one), int(other)) >= len(DATABASE_PREFIXES):
                    raise ValueError
                if int(one) != int(other):
                    yield ForAllSets([b"FLUSHDB", SWEEP.encode(), one, other])
            case [b"FUNCTION", action, *rest] if action.upper() == b"RESTORE":
                if rest[-1].upper() == b"FLUSH":
                    yield ForAllSets([b"FUNCTION", b"FLUSH"])
                yield from map(_load_library, read_libraries(rest[0], LIBRARIES_BYTES_MAX))
            case [b"FUNCTION", action, *rest]:
                yield _load_library(rest[-1]) if action.upper() == b"LOAD" else ForAllSets(command)
            case _:
                for each in supported_form(command):
                    yield _stored(database, each)
    except ValueError, IndexError, CommandError:
        name = command[0][:40].decode("latin-1")
        # The commands of modules take their key first.
        has_key = len(command) > 1 and name not in (*KEYLESS, *RUN_SCRIPTS, "SWAPDB", "FUNCTION")
        what = f"{name} of {key_text(command[1], database)}" if has_key else name
        raise ImportFailed(f"cannot apply {what}: shmcache does not have this command") from None


def _stored(database: int, command: Command) -> Command:
    name = command[0].decode("latin-1")
    # Redis before 5.0 sends scripts instead of their effects.
    if name not in TABLE or name in RUN_SCRIPTS or not has_arity(TABLE[name], command):
        raise ValueError(name)
    for at, *_ in key_uses(command):
        if stored_key(database, command[at]) is None:
            why = "its name is reserved" if database < len(DATABASE_PREFIXES) else "shmcache has 16 databases"
            raise ImportFailed(f"cannot apply {name} of {key_text(command[at], database)}: {why}")
    return with_prefix(DATABASE_PREFIXES[database], command)


def split_by_key(unit: list[Command]) -> list[Command]:
    """For a unit whose keys are in several replica sets. Raises ImportFailed if it has to be atomic.

    Redis also wraps the deletions of expired keys in MULTI, and shmcache's clients split MSET among sets.
    """
    if all(command[0] in _DELETIONS for command in unit):
        return [[command[0], key] for command in unit for key in command[1:]]
    if len(unit) == 1 and (command := unit[0])[0] == b"MSET":
        return [[b"SET", *command[at : at + 2]] for at in range(1, len(command), 2)]
    keys = dict.fromkeys(split_database(command[at]) for command in unit for at, *_ in key_uses(command))
    names = ", ".join(key_text(key, database) for database, key in list(keys)[:10])
    what = "a transaction or script" if len(unit) > 1 else unit[0][0].decode()
    raise ImportFailed(
        f"{what} spans several replica sets of the target ({names}): give its keys one hash tag, "
        "or import into a single set"
    )
