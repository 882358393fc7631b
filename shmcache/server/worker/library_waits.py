"""Replies to FUNCTION changes in a cluster. They wait until the standby has the libraries."""

import contextlib
import time
from collections.abc import Callable

from ...limits import LIBRARY_ACK_S_MAX, LIBRARY_WAITS_MAX
from ..common.function_libraries import LibrariesFile, Watched
from ..common.settings import WorkerSettings
from .replication import Replicating

Release = Callable[[bool], None]
"""Its argument says whether the standby has them."""


class LibraryWaits:
    def __init__(self, settings: WorkerSettings, replicating: Replicating) -> None:
        self._file = Watched(LibrariesFile(settings.folder, settings.instance, settings.gid))
        self._replicating = replicating
        self.waiting: list[tuple[float, Release]] = []

    def add(self, timeout_ms: int | None, release: Release) -> None:
        """`timeout_ms`: the request's `ack_timeout`, if it has one."""
        if (is_there := self._is_at_standby()) or len(self.waiting) >= LIBRARY_WAITS_MAX:
            return release(is_there)
        timeout_s = LIBRARY_ACK_S_MAX if timeout_ms is None else timeout_ms / 1000
        self.waiting.append((time.monotonic() + timeout_s, release))

    def review(self, now: float) -> None:
        """Release all replies if the standby has the present libraries, else those that have timed out."""
        if not self.waiting:
            return
        is_there, waiting, self.waiting = self._is_at_standby(), self.waiting, []
        for until, release in waiting:
            if is_there or now >= until:
                release(is_there)
            else:
                self.waiting.append((until, release))

    def _is_at_standby(self) -> bool:
        with contextlib.suppress(OSError):
            self._file.look()
            return self._replicating.standby_has_libraries(self._file.digest)
        return False
