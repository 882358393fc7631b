"""The limit on this process's connections to workers and routers (lines), shared by all of its clients.

A line costs one descriptor, and a call over all shards needs one line per shard. Without a limit, 32 threads
and 64 shards would take 2,048 descriptors. Two limits follow the soft `RLIMIT_NOFILE`:

* At the target, a quarter of it, a new line replaces an idle one. If none is idle, a call collects its own
  replies first and reuses their descriptors. Sync calls over several shards take turns, because reusing
  another call's lines costs a tenth of opening new ones.
* At the ceiling, half of it, only a call that has no line yet opens one, and idle lines are closed.

The wait for a turn is short and optional, so lock waiters and signal handlers cannot cause a deadlock.
"""

import math
import os
import resource
import threading
import time
import weakref
from typing import Any, Final

from ..._engine import LinePool, is_interrupt, open_lines
from ...limits import CLIENT_LINES_MAX, CLIENT_SHORTAGE_S, CLIENT_TURN_WAIT_S_MAX

_DESCRIPTORS_PER_OPENING: Final = 3
"""The socket, the line's memory, and the engine's copy of the socket."""


class LineBudget:
    """Needs no lock: a race between threads costs one line too many or too few."""

    def __init__(self) -> None:
        # The callbacks of these references are C functions. An exception that a signal handler raises inside
        # a callback written in Python would be lost.
        self._pools: set[weakref.ref[LinePool]] = set()
        self._openings: set[weakref.ref[Any]] = set()
        self._hand = 0
        """The index of the pool that closes a line next."""
        self._turn = threading.Lock()
        self._shortage = (0.0, 0)
        """Until when the process counts as short of descriptors, and the ceiling until then."""
        self._ceiling = CLIENT_LINES_MAX
        """As of the last line that was opened."""

    def new_pool(self) -> LinePool:
        """A pool whose idle lines any thread may close."""
        pool = LinePool()
        self._pools.add(weakref.ref(pool, self._pools.discard))
        return pool

    def count_opening(self, opening: object) -> None:
        """Count the socket of a line that is being opened, until the object is dropped."""
        self._openings.add(weakref.ref(opening, self._openings.discard))

    def _used(self) -> int:
        return open_lines() + len(self._openings)

    def is_below_target(self) -> bool:
        soft_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        until, lowered = self._shortage
        most = lowered if time.monotonic() < until else math.inf
        self._ceiling = int(min(CLIENT_LINES_MAX, soft_limit // 2, most))
        return self._used() < self._ceiling // 2

    def is_below_ceiling(self) -> bool:
        return self._used() < self._ceiling

    def make_room(self) -> bool:
        """Whether a new line stays within the target, after closing an idle one if necessary."""
        return self.is_below_target() or self._close_idle()

    def take_turn(self, deadline: float) -> "threading.Lock":
        """A lock that the caller releases at the end of its call. Waits a quarter of its time at most."""
        turn = self._turn
        wait_s = max(0.0, min(CLIENT_TURN_WAIT_S_MAX, (deadline - time.monotonic()) / 4))
        if not turn.acquire(timeout=wait_s):
            # Its holder waits for a stopped worker, was interrupted, or is a thread of the parent process.
            turn = threading.Lock()
            turn.acquire()
            self._turn = turn
        return turn

    def trim(self) -> None:
        """Close idle lines above the ceiling."""
        while open_lines() > self._ceiling and self._close_idle():
            pass

    def note_failure(self) -> None:
        """A line could not be opened. If the program has used up the descriptors, give half of ours back."""
        if _has_spare_descriptors():
            return
        self._ceiling = self._used() // 2
        self._shortage = (time.monotonic() + CLIENT_SHORTAGE_S, self._ceiling)
        self.trim()

    def _close_idle(self) -> bool:
        """Pools take turns, so the lines of a client that is no longer used are closed in the end."""
        pools = list(self._pools)
        for index in range(self._hand, self._hand + len(pools)):
            if (pool := pools[index % len(pools)]()) is not None and pool.close_one():
                self._hand = index % len(pools) + 1
                return True
        return False


def _has_spare_descriptors() -> bool:
    probes: list[int] = []
    try:
        for _ in range(_DESCRIPTORS_PER_OPENING):
            probes.append(os.open("/", getattr(os, "O_PATH", os.O_RDONLY)))
    except OSError as error:
        if is_interrupt(error):
            raise
        return False
    finally:
        for fd in probes:
            os.close(fd)
    return True


BUDGET: Final = LineBudget()
