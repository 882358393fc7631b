"""What a user may do, packed for the matcher (engine/protocol/src/acl.rs) of the Redis port and of workers that run scripts. No I/O.

A message carries the rights themselves, not a name: a worker knows no users, and what a replica forwards is carried out by another instance, which has
users of its own. Commands are told by name: those that are not allowed if the rules begin with +@all, else those that are. So a command that the other
release does not know is treated as Redis treats one of a new module.

    msgpack [[begins with +@all, [command], {command: [first argument]}, null or [[pattern, kind]]]]     null: all keys

Channels stand among the first arguments, as those of a command `&`. A command `*` there tells a primary of 0.4.0
that the list covers all commands.
"""

from collections.abc import Sequence
from typing import Any, Final

import msgpack

from ...._engine import COMMANDS, OTHERS
from ....protocol.subcommands import SUBCOMMANDS
from .permissions import Permissions, to_bytes

_NAMES: Final = frozenset(
    {*(spec.name.replace(" ", "|") for spec in (*COMMANDS, *OTHERS)), *(f"{name}|HELP" for name in SUBCOMMANDS)}
)
_CHANNELS: Final = "&"
_NAMES_ALL: Final = "*"


def packed(all_of: Sequence[Permissions]) -> bytes:
    """Of a user: the root and the selectors."""
    return bytes(msgpack.packb([_told(one) for one in all_of]))


def _told(one: Permissions) -> list[Any]:
    listed = _NAMES - one.commands if one.begins_with_all else _NAMES & one.commands
    first_args = {name: sorted(map(to_bytes, words)) for name, words in one.first_args.items()}
    first_args[_CHANNELS] = [b"*"] if one.all_channels else sorted(map(to_bytes, one.channels))
    first_args[_NAMES_ALL] = []
    patterns = None if one.all_keys else [[to_bytes(pattern), kind] for pattern, kind in one.keys]
    return [one.begins_with_all, sorted(listed), first_args, patterns]
