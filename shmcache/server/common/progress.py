"""The progress of a long operation in the server's log."""

import time
from collections.abc import Callable
from typing import Any

from ...limits import PROGRESS_LINE_S
from ...protocol.progress import Estimator, Progress


class LoggedProgress(Estimator):
    """Logs a line every `PROGRESS_LINE_S`, so a short operation logs none."""

    def __init__(
        self, operation: str, log: Any, on_advance: Callable[[Progress], None] = lambda _: None
    ) -> None:
        super().__init__(operation)
        self._log, self._on_advance, self._logged_at = log, on_advance, time.monotonic()

    def note(self, done: float, total: float | None, work: object = None) -> bool:
        if has_advanced := super().note(done, total, work):
            self._on_advance(self.progress())
        if time.monotonic() - self._logged_at >= PROGRESS_LINE_S:
            self._logged_at, progress = time.monotonic(), self.progress()
            self._log.info(str(progress), **progress.to_json())
        return has_advanced
