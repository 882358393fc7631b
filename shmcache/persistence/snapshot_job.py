"""The threads of one snapshot: some copy a shard each, and one follows the logs of the finished shards.

They have normal priority. At a lower one a snapshot hardly advances on a busy host, and writes overrun it.
"""

import contextlib
import queue
import threading
import time
from collections.abc import Callable

from ..limits import SNAPSHOT_POLL_MS
from .walking import Steps, Walk

StartThread = Callable[[Steps], Callable[[], None]]
"""Runs the steps in the background, and returns a function that waits for their end."""


def start_thread(steps: Steps) -> Callable[[], None]:
    def run() -> None:
        for goes_on in steps:
            if not goes_on:
                time.sleep(SNAPSHOT_POLL_MS / 1000)

    thread = threading.Thread(target=run, name="snapshot", daemon=True)
    thread.start()
    return thread.join


class SnapshotJob:
    """It has ended when `walk.manifest` or `error` is set."""

    def __init__(self, walk: Walk, threads: int, start: StartThread = start_thread) -> None:
        self.walk, self.began = walk, time.monotonic()
        self.error: BaseException | None = None
        self.is_written = False
        """The files are complete, and wait for `publish`."""
        self._stopped, self._decided = threading.Event(), threading.Event()
        self._waiting: queue.SimpleQueue[int] = queue.SimpleQueue()
        for shard in range(walk.shards):
            self._waiting.put(shard)
        parts = self._finish, *[self._copy] * threads
        self._joins = [start(self._until_stopped(part())) for part in parts]

    def _until_stopped(self, steps: Steps) -> Steps:
        try:
            while not self._stopped.is_set() and (goes_on := next(steps, None)) is not None:
                yield goes_on
        except BaseException as error:
            self.error = self.error or error
            self._stopped.set()

    def _copy(self) -> Steps:
        with contextlib.suppress(queue.Empty):
            while True:
                yield from self.walk.copy(self._waiting.get_nowait())

    def _finish(self) -> Steps:
        yield from self.walk.finish()
        self.is_written = True
        while not self._decided.is_set():
            yield False
        self.walk.publish()

    def publish(self) -> None:
        """After `is_written`: the caller has checked that the data were valid throughout."""
        self._decided.set()

    def close(self) -> None:
        """Wait for the threads, and remove the snapshot unless it was published."""
        self._stopped.set()
        for join in self._joins:
            join()
        self.walk.close()
