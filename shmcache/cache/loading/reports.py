"""Sends a cache's counts to a server on another host (docs/internals/observation.md)."""

import atexit
import contextlib
import operator
import os
import threading
import weakref

from ..._engine import function_of
from ...client.blocking import Client
from ...errors import ShmcacheError
from ...limits import CACHE_REPORT_ROWS_MAX, CACHE_REPORT_S, CACHE_REPORT_TIMEOUT_S
from ..background import Renewal, Renewals
from ..outages.outage import Outage
from ..replica_sets.acks import without_ack

Counts = tuple[int, ...]
"""Hits, misses, waits, loads, and the microseconds of these loads."""


class Reports:
    """A thread sends the counts shortly after the first one. Those that cannot be sent are dropped."""

    def __init__(self, client: Client, outage: Outage) -> None:
        self._client, self._outage = client, outage
        self._rows: dict[bytes, tuple[bytes, Counts, int]] = {}
        """By function: its latest key, which chooses the shard, its counts and its tag."""
        self._lock = threading.RLock()
        self._timer, self._tick = Renewals(self._send), Renewal((), CACHE_REPORT_S, 0)
        _all_reports.add(weakref.ref(self, _all_reports.discard))

    def add(self, name: bytes, counts: Counts, tag: int) -> None:
        function = function_of(name)
        with self._lock:
            rows = self._rows
            if not rows:
                self._timer.add(self._tick)
            elif len(rows) >= CACHE_REPORT_ROWS_MAX and function not in rows and not any(counts[2:]):
                function = name = b""
            if known := rows.get(function):
                counts, tag = tuple(map(operator.add, counts, known[1])), tag or known[2]
            rows[function] = name, counts, tag

    def _send(self, _: object = None) -> tuple[()]:
        with self._lock:
            rows, self._rows = self._rows, {}
        if rows := {one: row for one, row in rows.items() if self._outage.error_for(row[0]) is None}:
            with contextlib.suppress(ShmcacheError, OSError):
                pipeline = without_ack(self._client).pipeline()
                for name, counts, tag in rows.values():
                    pipeline._run(("CACHECOUNT", name, *counts, tag))
                pipeline.execute(raise_on_error=False, timeout=CACHE_REPORT_TIMEOUT_S)
        return ()

    def flush(self) -> None:
        """Send the counts now, and end the thread."""
        self._timer.remove(self._tick)
        self._timer.end_idle_thread()
        self._send()


_all_reports: set[weakref.ref[Reports]] = set()


def _flush_all() -> None:
    for reference in _all_reports.copy():
        if reports := reference():
            reports.flush()


atexit.register(_flush_all)
os.register_at_fork(before=_flush_all, after_in_child=_all_reports.clear)
