"""Commands about the instance instead of its data: a worker carries them out, whichever way the client is connected."""

import datetime
from collections.abc import Generator
from typing import Any, Final

from ...protocol.commands import Args
from ...protocol.wire import frames
from ...protocol.wire.codec import encode_control
from ..routing.exchange import Deadline, Request, Step, exchange, sole
from ..routing.routes import AnyRoute

COMMANDS: Final = frozenset({"BGREWRITEAOF", "BGSAVE", "CONFIG", "LASTSAVE", "SAVE", "SLOWLOG"})


def administration_steps(route: AnyRoute, args: Args, deadline: Deadline) -> Generator[Step, Any, Any]:
    """The finished result of one of them. After `prepare`. Raises ShmcacheError."""
    words = [part.decode("utf-8", "replace") if type(part) is bytes else str(part) for part in args]
    # A command, and the subcommand if there is one.
    words[:2] = map(str.upper, words[:2])
    request = Request(0, route.slots.slot_of[0], frames.CONTROL, encode_control("administer", {"words": words}))
    yield from exchange(route, [request], deadline)
    return _finished(words, sole(request))


def _finished(words: list[str], result: Any) -> Any:
    """As redis-py has it."""
    if words[0] == "LASTSAVE":
        return datetime.datetime.fromtimestamp(result)
    if words[:2] == ["SLOWLOG", "GET"]:
        return [_slow(*entry) for entry in result]
    return True if result == "OK" else result


def _slow(number: int, start_time: int, duration: int, words: list[bytes]) -> dict[str, Any]:
    return {"id": number, "start_time": start_time, "duration": duration, "command": b" ".join(words), "client_address": b"", "client_name": b""}
