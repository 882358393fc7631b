"""The threads that wait for one subscriber's sockets. `loop_waiters` has the same for tasks.

Any caller may read the frame that another one waits for, or consume the edge of a ZeroMQ descriptor. So each
caller wakes the others when it has read something, and when it stops watching the sockets.
"""

import _socket
import contextlib
import select
import threading
from collections.abc import Collection


class Waiters:
    def __init__(self) -> None:
        self.lock = threading.RLock()
        """Guards the subscriber. No caller holds it while it waits, or while a handler runs."""

    def wake(self) -> None:
        """End all present waits."""
        raise NotImplementedError

    def before_close(self) -> None:
        """A socket is about to be closed."""
        self.wake()


class _End(_socket.socket):
    __del__ = _socket.socket.close


class WakeUp:
    """A socket pair that ends one thread's wait."""

    def __init__(self) -> None:
        self.reader, self.writer = (_End(fileno=end.detach()) for end in _socket.socketpair())
        self.reader.setblocking(False)

    def wait(self, descriptors: Collection[int], seconds: float) -> None:
        """Other greenlets run meanwhile."""
        own = self.reader.fileno()
        if hasattr(select, "poll"):
            poll = select.poll()
            for fd in (own, *descriptors):
                poll.register(fd, select.POLLIN)
            poll.poll(seconds * 1000)
        else:
            # eventlet removes `poll`; its `select` takes descriptors of any number.
            select.select([own, *descriptors], [], [], seconds)


class ThreadWaiters(Waiters):
    """The caller of each method holds the lock."""

    def __init__(self) -> None:
        super().__init__()
        self._waiting: set[WakeUp] = set()
        self._spare: WakeUp | None = None

    def enter(self) -> WakeUp:
        wake_up, self._spare = self._spare or WakeUp(), None
        self._waiting.add(wake_up)
        return wake_up

    def leave(self, wake_up: WakeUp) -> None:
        if wake_up not in self._waiting:
            with contextlib.suppress(BlockingIOError):
                wake_up.reader.recv(64)
        self._waiting.discard(wake_up)
        self._spare = wake_up

    def wake(self) -> None:
        while self._waiting:
            self._waiting.pop().writer.send(b"\0")

    def before_close(self) -> None:
        self.wake()
        self._spare = None
