"""Blocking commands of the native client. No I/O.

The server tries such a command once. A client that gets nothing parks it in the worker (`parking`). Where it cannot, it waits
until a key is ready (`readiness`), and tries again.
"""

import time
from collections.abc import Callable, Generator
from typing import Any, Final

from ....errors import ReadOnly, Unblocked
from ....protocol import stream_reads
from ....protocol.commands import BLOCKING_MOVES, READ_ONLY, TABLE, Args, keys_in
from ...routing.exchange import Steps
from ..session import Session
from .parking import NotServed
from .readiness import Condition, Readiness

WAITING: Final = frozenset(name for name, spec in TABLE.items() if "blocking" in spec.flags)
"""Commands whose nil is no answer yet."""


def waiting_steps(args: Args, session: Session, park: Callable[[Session, Args, float], Steps] | None = None) -> Generator[Args | Steps, Any, Any]:
    """Execute a blocking command: yields commands and exchanges, and is sent their results. Returns the result.

    A `ReadOnly` error is sent like a result. Raises `Unblocked` if the instance becomes a replica meanwhile.
    `park`: `parking.park_steps`. Without it, the command is never parked.
    """
    if args[0] in stream_reads.NAMES:
        args, seconds = yield from _settled(stream_reads.StreamRead.of(args))
    else:
        seconds = _seconds_of(args)
    until = time.monotonic() + seconds if seconds else float("inf")
    route, readiness = session.route, None
    took_writes = False
    while True:
        result = yield args
        if isinstance(result, ReadOnly):
            raise Unblocked.by_demotion() if took_writes else result
        if (result is not None and result != []) or until <= time.monotonic():
            return result
        own = session.of_keys(keys_in(args))
        if own.route is not route:
            route, readiness = own.route, None
        parked = NotServed.CANNOT_PARK if park is None else (yield park(own, args, until))
        if isinstance(parked, ReadOnly):
            raise parked
        if parked is NotServed.TRY_AGAIN:
            took_writes = args[0] not in READ_ONLY
            continue
        if parked is not NotServed.CANNOT_PARK:
            return result if parked is NotServed.TIMED_OUT else parked
        if readiness is None:
            readiness = Readiness(route, session.database, _conditions(args))
            if args[0] in READ_ONLY:
                # XREAD also works on a replica, so only a wait shows the role.
                yield readiness.wait(0)
            took_writes = args[0] not in READ_ONLY or readiness.is_read_only is False
        yield readiness.wait(max(0, until - time.monotonic()))
        while readiness.is_in_vain and route.set_epoch is not None and time.monotonic() < until:
            # If the primary died during a needless attempt, the caller would get OutcomeUnknown.
            yield readiness.wait(max(0, until - time.monotonic()))
        if readiness.is_in_vain and route.set_epoch is not None:
            return result
        if args[0] in READ_ONLY and took_writes and readiness.is_read_only:
            raise Unblocked.by_demotion()
        took_writes = took_writes or readiness.is_read_only is False


def _conditions(args: Args) -> list[Condition]:
    if args[0] not in stream_reads.NAMES:
        keys = [args[1]] if args[0] in BLOCKING_MOVES else keys_in(args)
        return [(key, "EXISTS") for key in keys]
    read = stream_reads.StreamRead.of(args)
    if read.group is not None:
        return [(key, "GROUP", read.group) for key in read.keys]
    # "+" asks for the last entry, whichever it is.
    ids = ["0" if after in ("+", b"+") else after for after in read.ids]
    return [(key, "AFTER", after) for key, after in zip(read.keys, ids, strict=True)]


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
