"""The supervisor's side of the history. A fault here is logged once and never reaches the instance."""

import contextlib
import time
from collections import deque
from dataclasses import replace
from typing import Any, Final, Self

from ...limits import (
    HISTORY_DAY_ROWS,
    HISTORY_EVENTS_MAX,
    HISTORY_HOUR_ROWS,
    HISTORY_LOOK_S,
    HISTORY_SHARDS_PER_S,
)
from ...observation.events import decide_events, reported
from ...observation.figures import Figures
from ...observation.history import DAY, HOUR, Event, HistoryWriter, Ring, read_history, row_between
from ..common.gather import read_regions
from .plan import Plan
from .yielding import give_way

_ROW_S: Final = {HOUR: 3600 / HISTORY_HOUR_ROWS, DAY: 86_400 / HISTORY_DAY_ROWS}


class Recorder:
    def __init__(self, plan: Plan, log: Any) -> None:
        self._plan, self._log = plan, log
        self._writer: HistoryWriter | None = None
        self._reports: deque[Event] = deque(maxlen=HISTORY_EVENTS_MAX)
        self._lasting: dict[str, float] = {}
        self._last: Figures | None = None
        self._row_starts: dict[Ring, Figures] = {}
        self._down_since: dict[str, float] = {}
        self._look_at = 0.0
        self._started = time.time()
        self._has_begun = self._has_failed = False

    def begin(self, source: str, is_empty: bool) -> None:
        """The instance serves."""
        if not self._has_begun:
            self._has_begun = True
            self.report("started_empty" if is_empty else "started", source=source)
            self.look()

    def report(self, kind: str, **details: object) -> None:
        self._reports.append(reported(time.time(), kind, details))
        self._look_at = 0.0

    def note_death(self, role: str, code: int, error: str, at_every_start: bool) -> None:
        self._down_since.setdefault(role, time.monotonic())
        cause = error or (f"signal {-code}" if code < 0 else f"exit code {code}")
        self.report("process_fails" if at_every_start else "process_died", role=role, cause=cause)

    def note_ready(self, role: str) -> None:
        if role in self._down_since:
            self.report("process_back", role=role, seconds=time.monotonic() - self._down_since.pop(role))

    def look(self, is_last: bool = False) -> None:
        """Write what is due. After a fault the next look tries again."""
        if not (self._has_begun or self._reports) or time.monotonic() < self._look_at:
            return
        self._look_at = time.monotonic() + max(HISTORY_LOOK_S, self._plan.workers / HISTORY_SHARDS_PER_S)
        try:
            self._write(is_last)
        except Exception as error:
            if not self._has_failed:
                self._log.warning("the history cannot be written", reason=repr(error))
            self._has_failed = True

    def _write(self, is_last: bool) -> None:
        writer = self._writer = self._writer or HistoryWriter(self._plan.instance, self._plan.gid)
        if self._has_begun:
            # Before each event too: the time of a kill is the last pulse, and must not precede an event.
            writer.pulse(time.time())
        # First, because a worker that cannot start may have no regions to read.
        while self._reports:
            writer.add_event(self._reports.popleft())
        if not self._has_begun:
            return
        give_way()
        now = read_regions(self._plan.instance, self._plan.workers, give_way)
        give_way()
        events, self._lasting = decide_events(self._last or self._at_start(now), now, self._lasting)
        give_way()
        self._last = now
        writer.pulse(now.time)
        for event in events:
            writer.add_event(event)
        for ring, row_s in _ROW_S.items():
            start = self._row_starts.setdefault(ring, now)
            if now.clock - start.clock > (0 if is_last else row_s):
                writer.add_row(ring, row_between(start, now))
                self._row_starts[ring] = now
        if is_last:
            writer.pulse(0)

    def _at_start(self, first: Figures) -> Figures:
        """A node joins its set, and may lose writes, before the first reading. An earlier run has recorded older events."""
        if first.cluster is None:
            return first
        return replace(first, cluster=first.cluster | {"events": [event for event in first.cluster["events"] if event["at"] < self._started]})

    def end(self, reason: str) -> None:
        """Write the last events, the stop, and the unfinished rows."""
        if not self._has_begun and self._writer is None:
            return
        self._look_at = 0.0
        self.look()
        self.report("stopped", reason=reason)
        self.look(is_last=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        """A failed start is added to a history, but begins none: a mistyped command leaves nothing behind."""
        with contextlib.suppress(Exception):
            events = read_history(self._plan.instance)["events"] if isinstance(error, Exception) and not self._has_begun else []
            # A service manager that tries again and again must not push out the older events.
            if events and str(error)[:40] not in events[-1]["text"]:
                self.report("start_failed", reason=error)
                self.look()
        if self._writer is not None:
            self._writer.close()
