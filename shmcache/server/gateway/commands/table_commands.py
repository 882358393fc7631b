"""COMMAND: the command table as Redis clients read it."""

from typing import Any

from ...._engine import glob_matches, key_uses
from ....errors import CommandFailed
from ....protocol.scripts import RUN_SCRIPTS
from ..acl import categories
from ..arguments import syntax, word
from ..connection import Connection
from ..replies import Members
from ..rows import ROWS, answers
from . import descriptions


@answers("COMMAND", "COMMAND COUNT", "COMMAND DOCS", "COMMAND GETKEYS", "COMMAND GETKEYSANDFLAGS", "COMMAND INFO", "COMMAND LIST")
def command_(client: Connection, args: list[bytes]) -> Any:
    asked = args[2:]
    match word(args[1]) if len(args) > 1 else "INFO":
        case "COUNT":
            return len(ROWS)
        case "INFO":
            found = map(descriptions.find, asked or _all())
            return [None if one is None else descriptions.info(*one) for one in found]
        case "DOCS":
            named = {name.lower(): descriptions.find(name) for name in asked or _all()}
            return {name: descriptions.docs(*one) for name, one in named.items() if one is not None}
        case "GETKEYS":
            return [key for key, _ in _keys(asked)]
        case "GETKEYSANDFLAGS":
            return [[key, Members(use.split())] for key, use in _keys(asked)]
    return _filtered(asked)


def _all() -> list[bytes]:
    return [name.encode() for name in ROWS]


def _filtered(words: list[bytes]) -> list[bytes]:
    """COMMAND LIST: subcommands are in it."""
    names = [name.lower().encode() for name in descriptions.names()]
    if not words:
        return names
    if len(words) != 3 or word(words[0]) != "FILTERBY":
        raise syntax()
    match word(words[1]):
        case "PATTERN":
            return [name for name in names if glob_matches(words[2].lower(), name)]
        case "ACLCAT":
            members = categories.members(words[2].decode("latin-1").lower()) or frozenset()
            return [name.lower().encode() for name in sorted(members)]
        case "MODULE":
            return []
    raise syntax()


def _keys(args: list[bytes]) -> list[tuple[bytes, str]]:
    row = ROWS.get(word(args[0]))
    if row is None:
        raise CommandFailed("ERR", "Invalid command specified")
    if not row.takes(args):
        raise CommandFailed("ERR", "Invalid number of arguments specified for command")
    if not (found := [(args[at], use) for at, use, _ in key_uses(args)]) and row.name not in RUN_SCRIPTS:
        raise CommandFailed("ERR", "The command has no key arguments")
    return found
