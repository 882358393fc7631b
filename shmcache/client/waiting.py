"""Commands that wait for an element: how long, and how often they are tried. No I/O.

The server tries such a command once. A client that gets nothing tries it again, until its time is over.
"""

import time
from collections.abc import Generator
from typing import Any, Final

from ..errors import ReadOnly, Unblocked
from ..limits import CLIENT_ROLE_POLL_S
from ..protocol import frames, stream_reads
from ..protocol.codec import decode_results, encode_control
from ..protocol.commands import READ_ONLY, TABLE, Args
from .exchange import Deadline, Request, Steps, exchange
from .routes import LocalRoute, RouterRoute

WAITING: Final = frozenset(name for name, spec in TABLE.items() if "blocking" in spec.flags)
"""Commands whose nil is no answer yet."""
_PAUSE_FIRST_S: Final = 0.001
_PAUSE_LAST_S: Final = 0.02


def waiting_steps(args: Args, route: LocalRoute | RouterRoute, timeout: float) -> Generator[Args | Steps | float, Any, Any]:
    """Carry out a command that waits: yields commands and exchanges, whose results it is sent, and seconds to sleep. Returns the result.

    A `ReadOnly` error is sent like a result. Raises `Unblocked` if the instance becomes a replica meanwhile.
    """
    if args[0] in stream_reads.NAMES:
        args, seconds = yield from _settled(stream_reads.StreamRead.of(args))
    else:
        seconds = _seconds_of(args)
    until = time.monotonic() + seconds if seconds else float("inf")
    pause = _PAUSE_FIRST_S
    # A write notices the demotion by its error. XREAD has to ask for the role.
    role_at = 0.0 if args[0] in READ_ONLY else float("inf")
    took_writes = False
    while True:
        result = yield args
        if isinstance(result, ReadOnly):
            raise Unblocked.by_demotion() if took_writes else result
        left = until - time.monotonic()
        if (result is not None and result != []) or left <= 0:
            return result
        if time.monotonic() >= role_at:
            takes_writes = yield _takes_writes(route, Deadline.after(timeout))
            if took_writes and takes_writes is False:
                raise Unblocked.by_demotion()
            took_writes = took_writes or takes_writes is True
            role_at = time.monotonic() + CLIENT_ROLE_POLL_S
        took_writes = took_writes or args[0] not in READ_ONLY
        yield min(pause, left)
        pause = min(pause * 2, _PAUSE_LAST_S)


def _takes_writes(route: LocalRoute | RouterRoute, deadline: Deadline) -> Steps:
    """True, False, or None if the router does not say: earlier releases do not know the call."""
    if isinstance(route, LocalRoute):
        return route.takes_writes
    request = Request(0, 0, frames.CONTROL, encode_control("takes_writes", {}))
    yield from exchange(route, [request], deadline)
    return decode_results(request.outcome)[0] if isinstance(request.outcome, bytes) else None


def _settled(read: stream_reads.StreamRead) -> Generator[Args, Any, tuple[Args, float]]:
    """A read of streams as it can be tried again and again, and how long."""
    if read.block_ms is None:
        return read.args, -1.0
    last = []
    for key in read.unsettled:
        last.append((yield stream_reads.newest(key)))
    return read.settled(last).args, read.block_ms / 1000


def _seconds_of(args: Args) -> float:
    """Seconds that a command may wait (0: for ever), as it says itself; -1 for what is no number, which the server refuses."""
    given: Any = args[1] if TABLE[args[0]].numkeys else args[-1]
    try:
        return float(given)
    except (TypeError, ValueError):
        return -1.0
