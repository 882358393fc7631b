"""For whom a script runs: what it calls must be allowed to the user who called it, as in Redis."""

from typing import Final

from ..._engine import OTHERS, CommandSpec, Rights
from ...errors import CommandFailed
from ...protocol.commands import TABLE
from ...protocol.scripts import ANSWERED_ELSEWHERE
from ...protocol.subcommands import SUBCOMMANDS

_DENIED: Final = {
    "command": "The user executing the script can't run this command or subcommand",
    "key": "The user executing the script can't access at least one of the keys mentioned in the command arguments",
    "channel": "The user executing the script can't publish to the channel mentioned in the command",
}


KEYLESS: Final = {row.name: row for row in OTHERS if row.name in ("PUBLISH", "SELECT", "SPUBLISH", "SWAPDB")}
"""What no shard knows, but scripts may call."""


class Caller:
    """Somebody who may not do everything. `rights`: what `acl.passing.packed` made."""

    __slots__ = ("_permissions",)

    def __init__(self, rights: bytes) -> None:
        """Raises CommandFailed."""
        try:
            self._permissions = Rights(rights)
        except ValueError as error:
            raise CommandFailed("ERR", str(error)) from None

    def check(self, spec: CommandSpec, args: list[bytes]) -> None:
        """Raises CommandFailed if a script of theirs may not call this."""
        found = self._permissions.denial([spec.name.encode(), *args[1:]])
        if found is not None:
            raise CommandFailed("ERR", _DENIED[found[0]])

    def may(self, name: str, args: list[bytes]) -> bool:
        """Whether `check` would pass; not for what no script can call."""
        spec = KEYLESS.get(name) or TABLE.get(name)
        return spec is not None and self._permissions.denial([spec.name.encode(), *args[1:]]) is None


def verdict(caller: Caller | None, args: list[bytes]) -> bool | None:
    """redis.acl_check_cmd: None if there is no such command. `caller` None: somebody who may do everything."""
    name = args[0].upper().decode("latin-1")
    if not _is_command(name, args):
        return None
    return caller is None or caller.may(name, args)


def _is_command(name: str, args: list[bytes]) -> bool:
    """Whether there is such a command, and subcommand if one is given."""
    if name in SUBCOMMANDS and len(args) > 1 and args[1].upper().decode("latin-1") not in SUBCOMMANDS[name]:
        return False
    return name in TABLE or name in ANSWERED_ELSEWHERE
