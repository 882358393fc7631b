"""Locks, waits and thread starts that survive a signal handler's exception (docs/internals/client.md).

Python 3.14 can raise that exception between `__enter__` and the block (python/cpython#148874), or skip a
block's clean-up at the end of a loop. `with lock` then leaves the lock held. `Condition`, `Event`, `Future`
and `Thread.start` all use that statement, so code that may run in the main thread uses this module instead.
"""

import _thread
import functools
import threading
from collections.abc import Callable
from typing import Any, cast

from .._engine import is_interrupt
from .connections.plain_sockets import is_monkey_patched


def locked[Result](lock: threading.RLock, function: Callable[..., Result], *arguments: Any) -> Result:
    """Call a function under a lock.

    Python runs handlers only at the start of a function, after a call and at a jump back. Each of these
    places that has the lock is inside the `try`, as long as nothing is added to this function.
    """
    try:
        lock.acquire()
        return function(*arguments)
    finally:
        try:
            lock.release()
        except RuntimeError as error:
            # The wait for the lock was interrupted, so this thread does not own it.
            if is_interrupt(error):
                raise


def exclusive[Method: Callable[..., Any]](method: Method) -> Method:
    """Run a method under its object's `_lock`."""

    @functools.wraps(method)
    def call(self: Any, *arguments: Any, **named: Any) -> Any:
        return locked(self._lock, functools.partial(method, **named) if named else method, self, *arguments)

    return cast(Method, call)


class Latch:
    """An event that is set once. Each waiter sleeps on a lock of its own, which `set` only releases."""

    def __init__(self) -> None:
        self.is_set = False
        self._wakers: list[Callable[[], object]] = []

    def set(self) -> None:
        self.is_set = True
        for wake in self._wakers:
            try:
                wake()
            except RuntimeError as error:
                # The waiter has been woken before, or its event loop is closed.
                if is_interrupt(error):
                    raise

    def must_wait(self, wake: Callable[[], object]) -> bool:
        """False if it is set. Otherwise `set` will call `wake`."""
        # In the reverse order of `set`, so that one of the two sees the other.
        self._wakers.append(wake)
        return not self.is_set

    def wait(self, seconds: float) -> None:
        asleep = threading.Lock()
        asleep.acquire()
        if self.must_wait(asleep.release):
            asleep.acquire(timeout=min(max(seconds, 0), threading.TIMEOUT_MAX))


def start_sole(thread: threading.Thread, running: dict[Any, threading.Thread], key: object = None) -> bool:
    """Start the thread and enter it in `running`, unless the key has one. The thread removes its own entry.

    False if the process has no more threads, or is ending. Signal handlers run only in the main thread, so
    that one leaves both steps to a short-lived thread: an exception cannot separate them.
    """
    results: list[bool] = []

    def start() -> None:
        try:
            if running.setdefault(key, thread) is thread:
                thread.start()
            results.append(True)
        except RuntimeError:
            running.pop(key, None)

    if threading.get_ident() == threading.main_thread().ident and not is_monkey_patched():
        try:
            _thread.start_joinable_thread(start).join()
        except RuntimeError as error:
            if is_interrupt(error):
                raise
    if not results:
        start()
    return bool(results)
