"""The figures of the page. They are collected only while somebody asks for them, and once for all who do."""

import time
from collections import deque
from contextlib import closing
from threading import Condition, Event, Thread
from typing import Any, Final

from ....errors import ShmcacheError, Unavailable
from ....limits import (
    METRICS_CACHE_S,
    METRICS_CONNECTION_S_MAX,
    PAGE_CURVE_S_MIN,
    PAGE_IDLE_S,
    PAGE_SURVEY_ENTRIES,
    PAGE_SURVEY_S_MIN,
    PAGE_SURVEY_SHARE_MAX,
    VIEW_ROWS_MAX,
)
from ....observation.history import read_history
from ....observation.survey import survey
from ....observation.view import Row, named
from ....protocol.shown import shown
from ...common.gather import Gatherer
from ..readings import LocalSource, views
from .forecast import curves

_PLOTTED: Final = ("time", "ops_per_s", "hit_ratio", "busy", "used_bytes", "memory_bytes", "evicted_per_s", "keys")
_FAULT: Final = "internal error; see the server's log"


class PageData:
    """Used from any thread."""

    def __init__(self, instance: str, gatherer: Gatherer, log: Any) -> None:
        self._instance, self._gatherer, self._log = instance, gatherer, log
        self._changed, self._stop = Condition(), Event()
        self._reader: Thread | None = None
        self._asked_at = self._survey_at = 0.0
        self._latest: Row | str = ""
        """A view, or why there is none."""
        self._memory: Row | None = None

    def now(self) -> Row:
        """Waits for the next view; `memory` in it is the latest survey. Raises Unavailable."""
        with self._changed:
            self._asked_at = time.monotonic()
            if self._reader is None:
                self._reader = Thread(target=self._read, name="page readings", daemon=True)
                self._reader.start()
            if self._asked_at >= self._survey_at:
                self._survey_at = float("inf")
                Thread(target=self._survey, name="page survey", daemon=True).start()
            if not self._changed.wait(METRICS_CONNECTION_S_MAX):
                raise Unavailable("the instance did not return its statistics in time")
            if isinstance(self._latest, str):
                raise Unavailable(self._latest)
            return self._latest | {"memory": self._memory}

    def history(self) -> Row:
        """Raises ShmcacheError."""
        found = read_history(self._instance)
        rows = {part: [{name: row[name] for name in _PLOTTED} for row in found[part]] for part in ("hour", "day")}
        return rows | {"events": [event | {"text": shown(event["text"])} for event in found["events"]]}

    def _read(self) -> None:
        ended, curve = Event(), deque[Row](maxlen=1)
        try:
            with closing(LocalSource(self._instance, self._gatherer)) as source:
                for view in views(source, METRICS_CACHE_S, self._stop):
                    # Without evictions more memory changes nothing.
                    if not curve and view["total"]["evicted_per_s"] and view["role"] == "primary":
                        curve.append({"points": [], "reason": None})
                        Thread(target=self._measure, args=(curve, ended), name="page curve", daemon=True).start()
                    with self._changed:
                        self._latest = view | {"curve": curve[0] if curve else None}
                        self._changed.notify_all()
                        if time.monotonic() - self._asked_at > PAGE_IDLE_S:
                            self._reader = None
                            return
        except Exception as error:
            with self._changed:
                self._latest, self._reader = self._reason(error), None
                self._changed.notify_all()
        finally:
            ended.set()

    def _measure(self, latest: deque[Row], ended: Event) -> None:
        while not ended.is_set():
            try:
                for curve in curves(self._instance, ended):
                    latest.append(curve)
            except Exception as error:
                latest.append({"points": [], "reason": self._reason(error)})
                ended.wait(PAGE_CURVE_S_MIN)

    def _survey(self) -> None:
        began = time.thread_time()
        try:
            found = survey(self._instance, sample=PAGE_SURVEY_ENTRIES, patterns=VIEW_ROWS_MAX, largest=0)
            self._memory = {
                "time": time.time(),
                "bytes": found["total"]["bytes"],
                "patterns": [
                    named(row["pattern"], row["database"]) | {"keys": row["keys"], "bytes": row["bytes"]}
                    for row in found["patterns"]
                ],
                "more": found["more_patterns"],
            }
        except Exception as error:
            self._memory = {"error": self._reason(error)}
        self._survey_at = time.monotonic() + max(PAGE_SURVEY_S_MIN, (time.thread_time() - began) / PAGE_SURVEY_SHARE_MAX)

    def _reason(self, error: Exception) -> str:
        if isinstance(error, ShmcacheError | OSError):
            return shown(str(error))
        self._log.exception("cannot collect statistics for the page")
        return _FAULT

    def close(self) -> None:
        """Ends the sampling."""
        self._stop.set()
        with self._changed:
            reader = self._reader
        if reader is not None:
            reader.join(METRICS_CACHE_S)
