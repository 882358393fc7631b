"""The relay's threads, which read and prepare slices without the GIL."""

import os
from collections import deque
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import Any, Final

from ...limits import SLICE_CONNECTIONS_MAX
from ..common.network.poller import Selector

LOG_AFFINITY: Final = 1
"""ZeroMQ's first I/O thread carries the published logs, and no slices."""

_Job = tuple[Callable[[], Any], Callable[[Any], None]]


class Threads:
    """They start when there is work for them, and sleep without a timeout. Callers bound the jobs."""

    def __init__(self, selector: Selector, count: int) -> None:
        self._count = count
        self.connections = min(count, SLICE_CONNECTIONS_MAX)
        """That carry the slices of one link."""
        self.io_threads = self.connections + 2
        """ZeroMQ gives a new connection to its least loaded thread, so acknowledgements get one, too."""
        self.slice_affinity = (1 << self.io_threads) - 1 - LOG_AFFINITY
        self._threads: list[Thread] = []
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()
        self._finished: deque[Callable[[], None]] = deque()
        self._unfinished = 0
        self._bell = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        selector.add_bell(self._bell, self._hand_over)

    def offload(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        """Calls `done` with the result, in the selector's thread. An exception of `work` is raised there."""
        self._unfinished += 1
        if len(self._threads) < min(self._count, self._unfinished):
            self._threads.append(Thread(target=self._serve, name="slices", daemon=True))
            self._threads[-1].start()
        self._jobs.put((work, done))

    def _serve(self) -> None:
        while self._run(self._jobs.get()):
            os.eventfd_write(self._bell, 1)

    def _run(self, job: _Job | None) -> bool:
        """A function of its own, so that a sleeping thread refers to no slice."""
        if job is None:
            return False
        try:
            self._finished.append(partial(job[1], job[0]()))
        except BaseException as error:
            self._finished.append(partial(_raise, error))
        return True

    def _hand_over(self) -> None:
        os.eventfd_read(self._bell)
        for _ in range(len(self._finished)):
            self._unfinished -= 1
            self._finished.popleft()()

    def close(self) -> None:
        for _ in self._threads:
            self._jobs.put(None)
        for thread in self._threads:
            thread.join()
        os.close(self._bell)


def _raise(error: BaseException) -> None:
    raise error
