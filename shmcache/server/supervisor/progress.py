"""The progress of the long steps of a start or stop: in the log, in the directory, and for systemd."""

import contextlib
import math
import time
from collections.abc import Callable
from typing import Any

from ...errors import InstanceNotFound
from ...limits import PROGRESS_SAMPLE_S, PROGRESS_TIMEOUT_S
from ...protocol.progress import Progress
from ...protocol.shm.directory import DirectoryWriter
from ...protocol.shm.persistence import PersistenceRegion, Row
from ...protocol.shm.progress import pack_progress
from ..common.progress import LoggedProgress
from ..common.systemd import extend_timeout

Note = Callable[..., Any]
"""`Estimator.note`."""


class Steps:
    """A step stays published until the next one begins, so the time between two counts as idle."""

    def __init__(self, directory: DirectoryWriter, log: Any) -> None:
        self._directory, self._log = directory, log
        self._notified_at = -math.inf
        self._restore: Note | None = None

    def begin(self, operation: str) -> Note:
        """The step is published from the first call of the result, which any thread may make."""
        return LoggedProgress(operation, self._log, self._publish).note

    def _publish(self, progress: Progress) -> None:
        self._directory.store_progress(pack_progress(progress))
        if time.monotonic() - self._notified_at >= PROGRESS_SAMPLE_S:
            self._notified_at = time.monotonic()
            with contextlib.suppress(OSError):
                extend_timeout(PROGRESS_TIMEOUT_S, str(progress))

    def begin_restore(self) -> None:
        """The workers are about to load from disk."""
        self._restore = self.begin("restore")
        self._restore(0, None)

    def follow_restore(self) -> None:
        """Add up what the workers have read."""
        snapshot = self._directory.current
        # A worker that dies in every attempt reads and reads, but the start gets nowhere.
        if self._restore is None or any(record.state == "failed" for record in snapshot.shards):
            return
        with (
            contextlib.suppress(InstanceNotFound),
            contextlib.closing(PersistenceRegion.open(snapshot.instance)) as region,
        ):
            read, totals = (
                [region.row(shard, row) for shard in range(region.shards)]
                for row in (Row.READ_BYTES, Row.TOTAL_BYTES)
            )
            self._restore(sum(read), sum(totals) if all(totals) else None)

    def end(self) -> None:
        """The instance serves, or its start was interrupted."""
        self._restore = None
        self._directory.store_progress(0)
