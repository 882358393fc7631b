"""When the next backup is due: after a time, after so many writes, or after both (Redis' save points)."""

import contextlib
import time
from collections.abc import Callable
from math import inf
from pathlib import Path
from typing import Final

from ...errors import ShmcacheError
from ...limits import SCHEDULE_NOTE_S, SNAPSHOT_LATE_S
from ...persistence.lifecycle.markers import last_rewind_ms, note_schedule, read_schedule
from ...persistence.snapshots import Manifest, Purpose, read_manifest, snapshot_numbers
from ..common.settings import KeeperSettings

_RESTARTING: Final = Purpose.BACKUP, Purpose.RECOVERY
"""These restart the schedule. A backup directly after a recovery would displace the files for another attempt."""


class SnapshotTimes:
    """Of one instance. `records`: writes since the latest snapshot was begun; all times are monotonic seconds."""

    def __init__(self, settings: KeeperSettings, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._every_s: float = settings.snapshot_every_ms / 1000 or inf
        self._after_writes: float = settings.snapshot_after_writes or inf
        self.save_points: list[list[int]] = list(settings.save_points)
        """[seconds, writes]: due when that much of both has come since the latest one."""
        self.records = 0
        self._begun_at = self._since = self._clock()
        self._next = self._since + self._every_s
        self._missed = self._carried = 0
        """Writes since the newest backup that are in the running snapshot, and those before them."""
        self._not_before = self._note_at = 0.0
        self._has_failed = self._is_stopped = False
        self._folder = Path(settings.data_dir)
        self._backup, self._noted = (0, time.time_ns() // 1_000_000), (0, 0, 0)

    def resume(self, now_ms: int) -> None:
        """Continue the schedule of earlier keepers. Only this uses the wall clock, which can jump."""
        self._backup = 0, now_ms
        for number in snapshot_numbers(self._folder):
            with contextlib.suppress(ShmcacheError, OSError):
                if (manifest := read_manifest(self._folder, number)).purpose in _RESTARTING:
                    self._backup = number, manifest.ended_ms
        with contextlib.suppress(OSError, ValueError):
            if self._backup[1] < (rewound_ms := last_rewind_ms(self._folder)) <= now_ms:
                # The operator may try an older snapshot next, which a backup would displace.
                self._backup = self._backup[0], rewound_ms
            number, since_ms, writes = read_schedule(self._folder)
            if (number, since_ms) == self._backup or number == self._backup[0] == 0:
                self._backup, self._carried = (number, since_ms), writes
        age_s, now = (now_ms - self._backup[1]) / 1000, self._clock()
        # After the clock was set back, the backup may have any age.
        self._since = now - (now_ms / 1000 if age_s < -SNAPSHOT_LATE_S else max(0, age_s))
        self._next = max(now, self._since + self._every_s)

    def note(self, now: float) -> None:
        """For `resume`."""
        if not self.is_set or (now < self._note_at and not self._is_stopped):
            return
        self._note_at = now + SCHEDULE_NOTE_S
        writes = self._carried + self._missed + self.records if self.save_points or self._after_writes < inf else 0
        if (state := (*self._backup, writes)) != self._noted:
            with contextlib.suppress(OSError):
                note_schedule(self._folder, *state)
                self._noted = state

    @property
    def is_set(self) -> bool:
        return bool(self.save_points) or min(self._every_s, self._after_writes) < inf

    def stop(self) -> None:
        """No snapshot is due any more."""
        self._is_stopped = True

    def is_due(self, now: float) -> bool:
        if self._is_stopped or now < self._not_before:
            return False
        records = self._carried + self.records
        has_come = any(records >= writes and now - self._since >= seconds for seconds, writes in self.save_points)
        return has_come or now >= self._next or records >= self._after_writes

    def begun(self) -> None:
        """For whatever reason."""
        self._missed += self.records
        self._begun_at, self.records = self._clock(), 0

    def is_overdue(self, now: float) -> bool:
        """Whether the latest one failed, or it has been time for one for a while."""
        return self._has_failed or now >= self._next + SNAPSHOT_LATE_S

    def made(self, manifest: Manifest) -> None:
        self._has_failed, self._carried, self._missed = False, self._carried + self._missed, 0
        if manifest.purpose in _RESTARTING:
            self._backup, self._carried = (manifest.number, manifest.ended_ms), 0
            self._since, self._next = self._begun_at, self._clock() + self._every_s

    def failed(self, retry_at: float) -> None:
        """It is tried again then, if it is due: as if it had not been begun."""
        self._has_failed = True
        self._not_before = retry_at
        self.records += self._missed
        self._missed = 0
