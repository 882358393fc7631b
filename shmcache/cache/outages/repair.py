"""Deletes the old values of keys whose write was dropped (`dropped.py`).

A process writes such a key again only after the key has left the list. So a stamp that was read while the key
was listed is older than that write, and a deletion that is conditional on the stamp never removes it.
"""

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
    try:
        await send(("CHECKSTAMP", name, stamp), ("DEL", name))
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


async def repair_key(send: Send, dropped: DroppedWrites, name: bytes, node: Node = int) -> None:
    if (version := dropped.versions.get(name)) is not None:
        await _delete(send, dropped, name)
        dropped.forget(name, version)
    if dropped.overflow_has(name):
        await repair_overflow(send, dropped, node)


async def repair_overflow(send: Send, dropped: DroppedWrites, node: Node) -> None:
    """Scan for the keys that are in the Bloom filter."""
    version, cursor = dropped.overflow_version, 0
    # SCAN does not find keys that are being loaded.
    await send(("UNLEASE", b""))
    scanned = node()
    while dropped.overflow_version:
        step = await send(("SCAN", cursor, "COUNT", CACHE_SCAN_KEYS, "TYPE", "string"))
        assert isinstance(step, Sequence)
        cursor, names = step
        if node() != scanned:
            cursor, scanned = 0, node()
            continue
        for name in filter(dropped.overflow_has, names):
            await _delete(send, dropped, name)
        if not cursor:
            break
    dropped.forget_overflow(version)
