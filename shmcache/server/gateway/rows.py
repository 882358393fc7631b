"""One row for every command that the port knows, and what answers it. No I/O."""

from collections.abc import Callable
from typing import Any, Final

from ..._engine import COMMANDS, OTHERS, CommandSpec
from ...errors import CommandFailed
from ...protocol.commands import has_arity
from ...protocol.scripts import RUN_SCRIPTS
from ...protocol.subcommands import SUBCOMMANDS, help_lines

Handler = Callable[[Any, list[Any]], Any]
"""(Connection, command) -> value, or a coroutine that is awaited when all earlier commands of the connection have been answered."""


_OF_GATEWAY: Final = frozenset(spec.name for spec in OTHERS)


class Row(CommandSpec):
    """How one command is answered: its row of the command table, and by what."""

    handler: Handler | None = None
    """None: the port or the shards answer it."""

    def __init__(self, *_: Any) -> None:
        self.local = "local" in self.flags
        self.is_of_workers = not self.local and (self.name in RUN_SCRIPTS or self.name not in _OF_GATEWAY)
        """The workers execute and count it."""
        self.parts: dict[str, Handler] = {}
        """What answers its subcommands."""

    takes = has_arity


ROWS: Final = {spec.name: Row(*spec) for spec in (*COMMANDS, *OTHERS) if " " not in spec.name}
_BY_WORD: Final[dict[bytes, Row]] = {}
_WORDS_MAX: Final = 10_000


def answers(*names: str) -> Callable[[Handler], Handler]:
    """Mark what answers rows of the table, subcommands (`CONFIG SET`) too. The connection's earlier commands are answered first.

    That of a subcommand is asked with a right number of arguments only. HELP needs none.
    """

    def register(handler: Handler) -> Handler:
        for name in names:
            command, _, part = name.partition(" ")
            row = ROWS[command]
            row.handler = handler
            if command in SUBCOMMANDS:
                row.parts[part] = handler
                row.handler = _answer(row)
        return handler

    return register


def _answer(row: Row) -> Handler:
    """By the function for the subcommand."""
    return lambda client, args: _help(row.name, args) or row.parts[_part_of(args)](client, args)


def _part_of(args: list[Any]) -> str:
    return args[1].upper().decode("latin-1") if len(args) > 1 else ""


def wrong_part(name: str, args: list[Any]) -> CommandFailed | None:
    """What is wrong with the subcommand, if the command has any: there is none of that name, or it takes more or fewer arguments."""
    if name not in SUBCOMMANDS or len(args) < 2:
        return None
    part = SUBCOMMANDS[name].get(_part_of(args))
    if part is None:
        return unknown_subcommand(args)
    return None if part.takes(args) else wrong_arity(f"{name}|{part.name}")


def _help(name: str, args: list[Any]) -> list[str]:
    """The reply to HELP; empty for other subcommands. Raises CommandFailed if there is something wrong with them."""
    error = wrong_part(name, args)
    if error is not None:
        raise error
    if len(args) < 2 or args[1].upper() != b"HELP":
        return []
    return help_lines(name)


def find(word: bytes) -> Row | None:
    """The row of a command as a client spells it."""
    row = _BY_WORD.get(word)
    if row is None:
        row = ROWS.get(word.upper().decode("latin-1"))
        if row is not None and len(_BY_WORD) < _WORDS_MAX:
            _BY_WORD[word] = row
    return row


def unknown(args: list[bytes]) -> CommandFailed:
    """The error for a command that there is not."""
    shown = "".join(f"'{_text(part, 128)}' " for part in args[1:21])
    return CommandFailed("ERR", f"unknown command '{_text(args[0], 128)}', with args beginning with: {shown[:128]}")


def unknown_subcommand(args: list[Any]) -> CommandFailed:
    """The same for one of a command that has several."""
    return CommandFailed("ERR", f"unknown subcommand '{_text(args[1], 128)}'. Try {_text(args[0], 128).upper()} HELP.")


def wrong_form(args: list[Any]) -> CommandFailed:
    """The error for a subcommand with more arguments than it can have."""
    return CommandFailed("ERR", f"unknown subcommand or wrong number of arguments for '{_text(args[1], 128)}'. Try {_text(args[0], 128).upper()} HELP.")


def wrong_arity(name: str) -> CommandFailed:
    """`name` as people say it: `get`, `config|get`."""
    return CommandFailed("ERR", f"wrong number of arguments for '{name.lower()}' command")


def _text(part: Any, most: int) -> str:
    return part[:most].decode("utf-8", "replace") if isinstance(part, bytes) else str(part)[:most]
