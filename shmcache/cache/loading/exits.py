"""Background refreshes get time to finish when a cache is closed or the program ends."""

import atexit
import contextlib
import functools
import threading
import time
from collections.abc import Awaitable, Callable
from importlib import import_module
from typing import NamedTuple

from ...protocol import forks
from ...protocol.threads import Latch


class _Refresh(NamedTuple):
    owner: object
    until: float


_running: dict[Latch, _Refresh] = {}
"""The refreshes of threads. REFRESHES_MAX bounds those of each cache."""
forks.after_fork(_running.clear)


def track(owner: object, until: float) -> Callable[[], None]:
    """Wait for a refresh at exit, at most `until` (monotonic). Returns the function to call at its end."""
    _register()
    done = Latch()
    _running[done] = _Refresh(owner, until)

    def ended() -> None:
        _running.pop(done, None)
        done.set()

    return ended


def wait_for_refreshes(owner: object = None) -> None:
    """Those of one cache, or of all."""
    if threading.current_thread().name == "shmcache refresh":
        # A load that closes its cache would wait for itself.
        return
    for done, refresh in _running.copy().items():
        if owner in (None, refresh.owner):
            done.wait(refresh.until - time.monotonic())


@functools.cache
def _register() -> None:
    atexit.register(wait_for_refreshes)
    # The hooks of `threading` run earlier, also in children of `multiprocessing`. The last one runs first,
    # so a load can still use a ThreadPoolExecutor. RuntimeError: the main thread has ended already.
    with contextlib.suppress(AttributeError, RuntimeError):
        import_module("concurrent.futures.thread")
        threading._register_atexit(wait_for_refreshes)  # type: ignore[attr-defined]


async def outlast_cancellation(attempt: Callable[[], Awaitable[None]], until: float) -> None:
    """Run an attempt, and once more if it is cancelled before `until` (monotonic).

    At its end `asyncio.run` cancels all tasks, those inside a load too, and waits for them.
    """
    import asyncio

    try:
        await attempt()
    except asyncio.CancelledError:
        task = asyncio.current_task()
        if task is None or (left_s := until - time.monotonic()) <= 0:
            raise
        task.uncancel()
        async with asyncio.timeout(left_s):
            await attempt()
