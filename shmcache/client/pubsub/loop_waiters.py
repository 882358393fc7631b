"""The tasks that wait for one subscriber's sockets, as `waiters` describes it for threads."""

import asyncio
from collections.abc import Mapping

from ..transport.loop_inbox import _wake
from .waiters import Waiters


class LoopWaiters(Waiters):
    def __init__(self) -> None:
        super().__init__()
        self._waiting: dict[asyncio.Future[None], Mapping[int, object]] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._watched: dict[int, object] = {}
        """Sockets by descriptor. The reference keeps a socket open while the loop watches it."""

    @property
    def is_waiting(self) -> bool:
        return bool(self._waiting)

    async def wait(self, sockets: Mapping[int, object], seconds: float) -> None:
        """It always suspends."""
        if seconds <= 0:
            return await asyncio.sleep(0)
        if (loop := asyncio.get_running_loop()) is not self._loop:
            self._unwatch()
            self._loop = loop
        for fd, socket in sockets.items():
            if fd not in self._watched:
                loop.add_reader(fd, self._on_readable, loop, fd)
                self._watched[fd] = socket
        self._waiting[waiter := loop.create_future()] = sockets
        timer = loop.call_later(seconds, _wake, waiter)
        try:
            await waiter
        finally:
            self._waiting.pop(waiter, None)
            timer.cancel()

    def _on_readable(self, loop: asyncio.AbstractEventLoop, fd: int) -> None:
        if any(fd in sockets for sockets in self._waiting.values()):
            self.wake()
        else:
            # No task will read it, and the loop would report it in every iteration.
            loop.remove_reader(fd)
            self._watched.pop(fd, None)

    def wake(self) -> None:
        if self._waiting:
            waiting, self._waiting = self._waiting, {}
            for waiter in waiting:
                if not waiter.get_loop().is_closed():
                    _wake(waiter)

    def before_close(self) -> None:
        self.wake()
        self._unwatch()

    def _unwatch(self) -> None:
        if self._loop is not None and not self._loop.is_closed():
            for fd in self._watched:
                self._loop.remove_reader(fd)
        self._watched.clear()
