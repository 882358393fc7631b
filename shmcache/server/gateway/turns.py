"""How the commands that Python answers share its one thread. No I/O."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Final

from ...errors import ShmcacheError

_HANDSHAKE: Final = frozenset({b"AUTH", b"HELLO"})
_OF_CLIENT: Final = frozenset({b"SETNAME", b"ID", b"TRACKING", b"NO-EVICT", b"NO-TOUCH"})


def is_handshake(args: list[bytes]) -> bool:
    """Whether it is a quick command that libraries send on connecting. The port answers the others."""
    name = args[0].upper()
    return name in _HANDSHAKE or (name == b"CLIENT" and len(args) > 1 and args[1].upper() in _OF_CLIENT)


class Turns:
    """Commands begin one at a time, in order. Between two, the event loop does all that takes no turn."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def take(self) -> None:
        async with self._lock:
            # The loop hears the port before the second pass, in which a login is answered.
            await asyncio.sleep(0)
            await asyncio.sleep(0)


class SharedResults:
    """A request shares a computation that has begun after its arrival, so it misses no earlier change."""

    def __init__(self) -> None:
        self._latest: dict[Hashable, tuple[int, asyncio.Task[Any]]] = {}

    async def get(self, key: Hashable, arrived_ns: int, compute: Callable[[], Awaitable[Any]]) -> Any:
        """The result of `compute`, or its ShmcacheError. `arrived_ns` is of the monotonic clock."""
        if key not in self._latest or self._latest[key][0] <= arrived_ns:
            self._latest[key] = time.monotonic_ns(), asyncio.create_task(_outcome(compute))
        task = self._latest[key][1]
        return task.result() if task.done() else await asyncio.shield(task)

    def clear(self) -> None:
        self._latest.clear()


async def _outcome(compute: Callable[[], Awaitable[Any]]) -> Any:
    try:
        return await compute()
    except ShmcacheError as error:
        return error
