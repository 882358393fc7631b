"""When the keeper makes the next snapshot by itself: after a time, after so many writes, or after both (Redis' save points). No I/O."""

from collections.abc import Callable
from math import inf

from ...limits import SNAPSHOT_LATE_S
from ..common.settings import KeeperSettings


class SnapshotTimes:
    """Of one instance. `records`: writes since the latest snapshot was begun; all times are monotonic seconds."""

    def __init__(self, settings: KeeperSettings, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._every_s: float = settings.snapshot_every_ms / 1000 or inf
        self._after_writes: float = settings.snapshot_after_writes or inf
        self.save_points: list[list[int]] = list(settings.save_points)
        """[seconds, writes]: due when that much of both has come since the latest one."""
        self.records = 0
        self._begun_at = self._before = self._clock()
        self._missed = 0
        self._not_before = 0.0
        self._has_failed = self._is_stopped = False
        self.made()

    @property
    def is_set(self) -> bool:
        return bool(self.save_points) or min(self._every_s, self._after_writes) < inf

    def stop(self) -> None:
        """No snapshot is due any more."""
        self._is_stopped = True

    def is_due(self, now: float) -> bool:
        if self._is_stopped or now < self._not_before:
            return False
        has_come = any(self.records >= writes and now - self._begun_at >= seconds for seconds, writes in self.save_points)
        return has_come or now >= self._next or self.records >= self._after_writes

    def begun(self) -> None:
        """For whatever reason."""
        self._before, self._missed = self._begun_at, self.records
        self._begun_at, self.records = self._clock(), 0

    def is_overdue(self, now: float) -> bool:
        """Whether the latest one failed, or it has been time for one for a while."""
        return self._has_failed or now >= self._next + SNAPSHOT_LATE_S

    def made(self) -> None:
        self._has_failed = False
        self._next = self._clock() + self._every_s

    def failed(self, retry_at: float) -> None:
        """It is tried again then, if it is due: as if it had not been begun."""
        self._has_failed = True
        self._not_before, self._begun_at = retry_at, self._before
        self.records += self._missed
        self._missed = 0
