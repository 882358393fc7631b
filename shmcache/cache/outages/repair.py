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


async def _repair(send: Send, dropped: DroppedWrites, name: bytes, command: Command) -> None:
    for _ in range(_CONDITIONAL_TRIES):
        stamp = await send(("KEYSTAMP", name))
        if not dropped.hides(name) or await _send_if_unchanged(send, command, stamp):
            return
    # Other clients keep writing the key, or this replica lags behind its primary.
    await send(command)


async def repair_key(send: Send, dropped: DroppedWrites, name: bytes) -> None:
    """Delete a listed key. If only its new TTL was dropped, apply that, unless it is longer."""
    if (version := dropped.versions.get(name)) is not None:
        command: Command = ("DEL", name)
        if (end := dropped.expiries.get(name)) is not None:
            command = ("PEXPIRE", name, max(0, int((end - time.monotonic()) * 1000)), "LT")
        await _repair(send, dropped, name, command)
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
            await _repair(send, dropped, name, ("DEL", name))
        dropped.scan = scanned, cursor
        if not cursor:
            dropped.forget_overflow(version)
