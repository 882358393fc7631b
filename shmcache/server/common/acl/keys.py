"""Which keys a request touches, and what becomes of each. No I/O.

All of that stands in the command table, but for what depends on options. What COMMAND says of keys and what a user needs rights for both follow from it.
"""

import functools
import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from ...._engine import CommandSpec
from ....protocol.commands import keys_in
from ....protocol.database_keys import stored_at
from ....protocol.subcommands import SUBCOMMANDS

READ: Final = 1
WRITE: Final = 2


@dataclass(frozen=True, slots=True)
class Use:
    """What a command does with a key.

    `RO` reads, `RW` changes, `OW` overwrites, `RM` removes it; `access`: the client learns of the value; `insert`, `update`, `delete`: of its content.
    """

    words: tuple[str, ...]
    kind: int
    """READ, WRITE, both, or 0: any right to the key will do."""


@functools.cache
def use_of(text: str) -> Use:
    """`RW access delete`, as the command table has it."""
    words = (*text.split(),)
    return Use(words, (READ if "access" in words else 0) | (WRITE if {"insert", "update", "delete"} & {*words} else 0))


READS: Final = use_of("RO access")
CHANGES: Final = use_of("RW access update")
OVERWRITES: Final = use_of("OW update")


def uses_of(row: CommandSpec) -> tuple[Use, Use]:
    """What a command does with its first key and with the others, whatever its options are."""
    if not row.access:
        return (CHANGES if "write" in row.flags and not row.named[1] else READS,) * 2
    first, _, rest = row.access.partition(", ")
    return use_of(first), use_of(rest or first)


def uses(row: CommandSpec, args: list[Any]) -> Iterator[tuple[bytes, Use]]:
    """The keys of a request whose number of arguments is right, and what it does with them."""
    if row.name in SUBCOMMANDS or row.name == "DEBUG":
        yield from _uses_of_subcommand(row.name, args)
        return
    if row.numkeys and not _has_all_keys(args, row.numkeys):
        return
    first, rest = _uses_by_options(row, args) or uses_of(row)
    yield from zip(keys_in(row, args), itertools.chain((first,), itertools.repeat(rest)), strict=False)
    yield from ((args[at], OVERWRITES) for at in stored_at(row, args))


def _uses_of_subcommand(name: str, args: list[Any]) -> Iterator[tuple[bytes, Use]]:
    if len(args) < 3:
        return
    word = args[1].upper()
    if name == "DEBUG":
        if word == b"OBJECT":
            yield args[2], READS
        return
    part = SUBCOMMANDS[name].get(word.decode("latin-1"))
    if part is not None and part.access:
        yield args[2], use_of(part.access)


def _uses_by_options(row: CommandSpec, args: list[Any]) -> tuple[Use, Use] | None:
    """Of a command whose options decide what it does."""
    match row.name:
        case "SET":
            return (CHANGES if any(word.upper() in (b"GET", b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE", b"WAIT") for word in args[3:]) else OVERWRITES,) * 2
        case "BITFIELD" if not any(word.upper() in (b"SET", b"INCRBY") for word in args[2:]):
            return READS, READS
    return None


def _has_all_keys(args: list[Any], at: int) -> bool:
    """Whether there are as many keys as an argument says; else the command is refused later."""
    try:
        return 0 < int(args[at]) < len(args) - at
    except (ValueError, IndexError):
        return False
