"""Waiting for the workers during a role change, with a timeout: one stuck worker must not prevent it."""

import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from shmcache.limits import ROLE_CHANGE_WAIT_S, ROLE_CHANGES_MAX


@dataclass(slots=True, eq=False)
class _Barrier:
    until: float
    done: Callable[[], None]


class Barriers:
    """Each callback runs once: when the workers have answered, or after `ROLE_CHANGE_WAIT_S`."""

    def __init__(self) -> None:
        self._open: deque[_Barrier] = deque()

    def add(self, done: Callable[[], None]) -> Callable[[], None]:
        """Returns the function to call when all workers have answered."""
        barrier = _Barrier(time.monotonic() + ROLE_CHANGE_WAIT_S, done)
        self._open.append(barrier)
        return lambda: self._release(barrier)

    def __len__(self) -> int:
        return len(self._open)

    @property
    def is_full(self) -> bool:
        return len(self._open) >= ROLE_CHANGES_MAX

    def tick(self, now: float) -> None:
        while self._open and now >= self._open[0].until:
            self._release(self._open[0])

    def _release(self, barrier: _Barrier) -> None:
        if barrier in self._open:
            self._open.remove(barrier)
            barrier.done()
