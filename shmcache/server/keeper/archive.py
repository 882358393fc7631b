"""The keeper's side of the archive: when a segment is ended for it, and what it is told."""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from ...limits import ARCHIVE_CHECK_S_MIN, ARCHIVE_SLOTS_LOOK_S, ARCHIVE_STOP_S
from ...persistence.appending import Appender
from ...persistence.archiving import Archiver, Wanted
from ...persistence.lifecycle.markers import slots_changed_ns
from ...persistence.snapshots import snapshot_numbers
from ...protocol.wire.moves import SaveReport
from ..common.settings import KeeperSettings

_NICE: Final = 10
"""Of the thread that archives: the work of others goes before."""


class KeeperArchive:
    """What an instance with `--archive` does beside its snapshots and its log."""

    def __init__(self, settings: KeeperSettings, log: Any, run: int, ended: Callable[[int], tuple[int, ...]], has_keys: Callable[[], bool], is_timed: Callable[[], bool]) -> None:
        self._ended = ended
        self._has_keys, self._is_timed, self._log = has_keys, is_timed, log
        self._folder = Path(settings.data_dir)
        self._every_s = settings.archive_every_ms / 1000
        self.archiver = Archiver(
            self._folder,
            settings.archive,
            keep=settings.archive_keep,
            verify=settings.archive_verify,
            log=log,
            check_s=max(self._every_s, ARCHIVE_CHECK_S_MIN),
            instance=settings.instance,
            run=run,
            prepare=lambda: os.setpriority(os.PRIO_PROCESS, 0, _NICE),
        )
        self._seen: tuple[int, int] | None = None
        self._segment_since = self._slots_look_at = 0.0
        self._slots_changed_ns = 0

    def step(self, now: float, aof: Appender | None, snapshot: int) -> None:
        """End a segment that has been open for long enough, and say what is new. `snapshot`: the newest one."""
        segment = aof.segment if aof is not None else 0
        if (segment, snapshot) != self._seen:
            if self._seen is not None and snapshot != self._seen[1] and segment == self._seen[0] and aof is not None and aof.rotate():
                # The snapshot is restored with the segment that it begins with: that one shall not wait for its time.
                segment = aof.segment
            self._seen = segment, snapshot
            self._segment_since = now
            self._offer(segment)
        elif aof is not None and aof.takes and aof.has_records and now - self._segment_since >= self._every_s:
            aof.rotate()
        elif self._have_slots_changed(now):
            self._offer(segment)

    def _have_slots_changed(self, now: float) -> bool:
        """The agent replaces the file when slots move."""
        before = self._slots_changed_ns
        if now >= self._slots_look_at:
            self._slots_look_at = now + ARCHIVE_SLOTS_LOOK_S
            with contextlib.suppress(OSError):
                self._slots_changed_ns = slots_changed_ns(self._folder)
        return self._slots_changed_ns != before

    def _offer(self, open_segment: int) -> None:
        ended = self._ended(open_segment)
        self.archiver.offer(Wanted(ended, tuple(snapshot_numbers(self._folder)), self._has_keys(), self._is_timed()))

    def report(self, segment: int, snapshot: int) -> SaveReport:
        """Whether the archive has come as far as this segment and this snapshot. 0: none."""
        status = self.archiver.status()
        if status["segment"] >= segment and status["snapshot"] >= snapshot:
            return SaveReport(is_saved=True)
        return SaveReport(trouble=status["last_error"] and f"uploads fail: {status['last_error']}")

    def end(self) -> None:
        """At an ordered stop, when the last segment has ended."""
        self._offer(0)
        self.archiver.stop(ARCHIVE_STOP_S)
        if self.archiver.is_superseding:
            self.archiver.stop(3 * ARCHIVE_STOP_S)
        if (status := self.archiver.status())["state"] != "idle":
            self._log.error("the archive lacks the newest files until the next start", reason=status["last_error"] or status["delay"] or "uploads are too slow")

    def status(self) -> dict[str, Any]:
        return self.archiver.status()
