"""Finds workers that make no progress (docs/internals/architecture.md, "Stalled workers").

The heartbeat in the region is not enough: it also stops during a long command, and while a worker waits for
another one. In both cases the worker's main thread is runnable or wakes up, which the kernel reports.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ....limits import WATCHDOG_CHECKS
from ....protocol.attach import header_of
from ....protocol.shm.names import region_name
from ...common.thread_state import ThreadState, read_main_thread
from ..children import Child


def read_heartbeat(instance: str, shard: int) -> int | None:
    """None if the region cannot be read."""
    return header_of(region_name(instance, shard, "data")).get("heartbeat_ms")


@dataclass(slots=True)
class _Stall:
    """A worker since its last sign of progress."""

    pid: int
    thread: ThreadState
    heartbeat: int | None = None
    seconds: float = 0.0


class Watchdog:
    """Of the workers of one instance, in the order of their shards. A timeout of 0 turns it off."""

    def __init__(
        self, workers: Sequence[Child], timeout_s: float, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._workers, self.timeout_s, self._clock = workers, timeout_s, clock
        self._interval_s = timeout_s / WATCHDOG_CHECKS
        self._checked_at = clock()
        self._stalls: dict[int, _Stall] = {}

    def wait_s(self) -> float:
        """The time until the next check is due."""
        return self._checked_at + self._interval_s - self._clock() if self.timeout_s else float("inf")

    def check(self) -> list[Child]:
        """The workers that have made no progress for the timeout."""
        if self.wait_s() > 0:
            return []
        now = self._clock()
        # After a longer gap the supervisor was paused itself, perhaps with the whole instance or machine.
        observed_s = min(now - self._checked_at, 2 * self._interval_s)
        self._checked_at = now
        stalled = []
        for shard, worker in enumerate(self._workers):
            if self._update(shard, worker, observed_s) >= self.timeout_s:
                del self._stalls[shard]
                stalled.append(worker)
        return stalled

    def _update(self, shard: int, worker: Child, observed_s: float) -> float:
        """Returns the seconds for which the worker has made no progress."""
        thread = read_main_thread(worker.pid) if worker.pid else None
        # A starting worker may wait long for a disk, and so would its successor.
        if thread is None or thread.state == "R" or (not worker.ready and thread.state not in "Tt"):
            self._stalls.pop(shard, None)
            return 0.0
        stall = self._stalls.get(shard)
        if stall is None or (stall.pid, stall.thread) != (worker.pid, thread):
            self._stalls[shard] = _Stall(worker.pid, thread)
            return 0.0
        # Some sandboxes, such as gVisor, count no context switches.
        heartbeat = read_heartbeat(worker.settings.instance, shard)
        has_beaten = stall.heartbeat is not None and heartbeat != stall.heartbeat
        stall.heartbeat, stall.seconds = heartbeat, 0.0 if has_beaten else stall.seconds + observed_s
        return stall.seconds
