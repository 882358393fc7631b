"""Deletes the old values of keys whose write was dropped (`dropped.py`).

A process writes such a key again only after the key has left the list. So a stamp that was read while the key
was listed is older than that write, and a deletion that is conditional on the stamp never removes it.
"""

import math
import time
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from ...errors import ResponseError
from ...limits import CACHE_SCAN_KEYS
from ...protocol.wire.frames import stamp_before
from ..background import Command
from .dropped import DroppedWrites

_CONDITIONAL_TRIES: Final = 3
Node = Callable[[], object]
"""Its result changes with a failover, after which a cursor is invalid."""


class Send(Protocol):
    """Runs commands, as one transaction if there are several, and returns the last result."""

    async def __call__(self, *commands: Command) -> object: ...


async def delete_unchanged(send: Send, name: bytes, stamp: object) -> bool:
    """False if the key has another stamp. The deletion also voids the key's load leases."""
    return await _send_if_unchanged(send, ("DEL", name), stamp)


async def _send_if_unchanged(send: Send, command: Command, stamp: object) -> bool:
    try:
        await send(("CHECKSTAMP", command[1], stamp), command)
    except ResponseError as error:
        if error.code != "ABORTED":
            raise
        return False
    return True


async def _delete(send: Send, dropped: DroppedWrites, name: bytes) -> None:
    for _ in range(_CONDITIONAL_TRIES):
        stamp = await send(("KEYSTAMP", name))
        if not dropped.hides(name) or await delete_unchanged(send, name, stamp):
            return
    # Other clients keep writing the key, or this replica lags behind its primary.
    await send(("DEL", name))


async def _shorten(send: Send, name: bytes, at_ms: int, life_ms: int) -> None:
    """Apply a dropped TTL, unless it is longer or the key has been written since."""
    stamp = await send(("KEYSTAMP", name))
    if isinstance(stamp, int) and 0 < stamp <= stamp_before(at_ms):
        left_ms = max(0, at_ms + life_ms - int(time.time() * 1000))
        await _send_if_unchanged(send, ("PEXPIRE", name, left_ms, "LT"), stamp)


async def repair_key(send: Send, dropped: DroppedWrites, name: bytes) -> None:
    if (version := dropped.versions.get(name)) is not None:
        expiry = dropped.expiries.get(name)
        await (_shorten(send, name, *expiry) if expiry else _delete(send, dropped, name))
        dropped.forget(name, version)


async def repair_overflow(send: Send, dropped: DroppedWrites, node: Node, until: float = math.inf) -> None:
    """Scan for the keys that are in the Bloom filter. It pauses at `until`, and the next call continues."""
    while (version := dropped.overflow_version) and time.monotonic() < until:
        scanned, cursor = dropped.scan
        if scanned != (version, node()):
            # SCAN does not find keys that are being loaded.
            await send(("UNLEASE", b""))
            scanned, cursor = (version, node()), 0
        step = await send(("SCAN", cursor, "COUNT", CACHE_SCAN_KEYS, "TYPE", "string"))
        assert isinstance(step, Sequence)
        cursor, names = step
        if scanned != (version, node()):
            continue
        for name in filter(dropped.overflow_has, names):
            await _delete(send, dropped, name)
        dropped.scan = scanned, cursor
        if not cursor:
            dropped.forget_overflow(version)
