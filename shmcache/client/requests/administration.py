"""Commands about the instance instead of its data: a worker carries them out, whichever way the client is connected."""

from collections.abc import Generator
from typing import Any, Final

from ...protocol.commands import Args
from ...protocol.wire import frames
from ...protocol.wire.codec import encode_control
from ..routing.exchange import Deadline, Request, Step, exchange, sole
from ..routing.routes import AnyRoute

COMMANDS: Final = frozenset({"BGREWRITEAOF", "BGSAVE", "CONFIG", "LASTSAVE", "SAVE", "SLOWLOG"})
_READS: Final = frozenset({"GET", "HELP", "LASTSAVE", "LEN"})
"""The commands and subcommands that change nothing."""


def administration_steps(
    route: AnyRoute, args: Args, deadline: Deadline, retry_writes: bool
) -> Generator[Step, Any, Any]:
    """The raw result of one of them. After `prepare`. Raises ShmcacheError."""
    words = [part.decode("utf-8", "replace") if type(part) is bytes else str(part) for part in args]
    # A command, and the subcommand if there is one.
    words[:2] = map(str.upper, words[:2])
    request = Request(
        0, route.slots.slot_of[0], frames.CONTROL, encode_control("administer", {"words": words})
    )
    request.retries_writes, request.changes_server = retry_writes, _READS.isdisjoint(words[:2])
    yield from exchange(route, [request], deadline)
    return sole(request)
