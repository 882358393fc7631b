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


class SnapshotJob:
    """It has ended when `walk.manifest` or `error` is set."""

    def __init__(self, walk: Walk, threads: int) -> None:
        self.walk, self.began = walk, time.monotonic()
        self.error: BaseException | None = None
        self.is_written = False
        """The files are complete, and wait for `publish`."""
        self._stopped, self._decided = threading.Event(), threading.Event()
        self._waiting: queue.SimpleQueue[int] = queue.SimpleQueue()
        for shard in range(walk.shards):
            self._waiting.put(shard)
        self._threads = [self._start(work) for work in (self._finish, *[self._copy] * threads)]

    def _start(self, work: Callable[[], None]) -> threading.Thread:
        def run() -> None:
            try:
                work()
            except BaseException as error:
                self.error = self.error or error
                self._stopped.set()

        thread = threading.Thread(target=run, name="snapshot", daemon=True)
        thread.start()
        return thread

    def _run(self, steps: Steps) -> bool:
        """False if the job was stopped."""
        return not any(self._stopped.wait(0 if goes_on else SNAPSHOT_POLL_MS / 1000) for goes_on in steps)

    def _copy(self) -> None:
        with contextlib.suppress(queue.Empty):
            while not self._stopped.is_set():
                self._run(self.walk.copy(self._waiting.get_nowait()))

    def _finish(self) -> None:
        if self._run(self.walk.finish()):
            self.is_written = True
            self._decided.wait()
            if not self._stopped.is_set():
                self.walk.publish()

    def publish(self) -> None:
        """After `is_written`: the caller has checked that the data were valid throughout."""
        self._decided.set()

    def close(self) -> None:
        """Wait for the threads, and remove the snapshot unless it was published."""
        self._stopped.set()
        self._decided.set()
        for thread in self._threads:
            thread.join()
        self.walk.close()
