"""COMMANDLOG: Valkey's interface to the slow log."""

from typing import Any

from ....errors import CommandFailed
from ..arguments import word
from ..rows import answers
from .debug_commands import slowlog


@answers("COMMANDLOG GET", "COMMANDLOG LEN", "COMMANDLOG RESET")
async def commandlog(client: Any, args: list[bytes]) -> Any:
    kind = word(args[-1])
    if kind in ("LARGE-REQUEST", "LARGE-REPLY"):
        raise CommandFailed("ERR", "large requests and replies are not logged: the only type is slow")
    if kind != "SLOW":
        raise CommandFailed("ERR", "type should be one of the following: slow, large-request, large-reply")
    return await slowlog(client, [b"SLOWLOG", *args[1:-1]])
