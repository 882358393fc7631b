"""Sends a cache's counts to a server on another host (docs/internals/observation.md)."""

import atexit
import contextlib
import os
import weakref
from collections import defaultdict, deque
from collections.abc import Iterator

from ...client.blocking import Client
from ...errors import ShmcacheError
from ...limits import (
    CACHE_REPORT_CALLS_MAX,
    CACHE_REPORT_ROWS_MAX,
    CACHE_REPORT_S,
    CACHE_REPORT_TIMEOUT_S,
)
from ...protocol import forks
from ..background import Command, Renewal, Renewals
from ..outages.outage import Outage
from ..replica_sets.acks import without_ack
from .rows import row_name, tag_of

Counts = tuple[int, int, int, int, int]
"""A function's hits, waits, loads, microseconds of loading and tag."""


def _drained[Item](items: deque[Item]) -> Iterator[Item]:
    """Other threads may add and take items meanwhile."""
    with contextlib.suppress(IndexError):
        for _ in range(len(items)):
            yield items.popleft()


class Reports:
    """A thread sends the counts shortly after the first one. Those that cannot be sent are dropped."""

    def __init__(self, client: Client, outage: Outage, prefix: bytes) -> None:
        self._client, self._outage, self._prefix = client, outage, prefix
        self._key = prefix
        """The latest key that was read. It chooses the shard."""
        self.begin_process()
        _all_reports.add(weakref.ref(self, _all_reports.discard))

    def begin_process(self) -> None:
        self._reads: deque[tuple[int, int]] = deque(maxlen=CACHE_REPORT_CALLS_MAX)
        self._counts: deque[tuple[bytes, Counts]] = deque(maxlen=CACHE_REPORT_CALLS_MAX)
        self._is_due = False
        self._timer, self._tick = Renewals(self._send), Renewal((), CACHE_REPORT_S, 0)

    def count(self, name: bytes, hits: int, misses: int) -> None:
        self._key = name
        self._reads.append((hits, misses))
        if not self._is_due:
            self._schedule()

    def count_function(self, row: bytes, counts: Counts) -> None:
        self._counts.append((row, counts))
        if not self._is_due:
            self._schedule()

    def credit(self, load: object, hits: int) -> None:
        self.count_function(row_name(self._prefix, load), (hits, 0, 0, 0, tag_of(load)))

    def _schedule(self) -> None:
        if not forks.is_before_fork():
            self._is_due = True
            self._timer.add(self._tick)

    def _take(self) -> Iterator[Command]:
        """A command for the hits and misses, and one for each function."""
        if reads := list(_drained(self._reads)):
            yield "CACHECOUNT", self._key, *map(sum, zip(*reads, strict=True)), 0, 0, 0, 0
        rows: defaultdict[bytes, list[Counts]] = defaultdict(list)
        for row, counts in _drained(self._counts):
            rows[row if row in rows or len(rows) < CACHE_REPORT_ROWS_MAX else b""].append(counts)
        for row, calls in rows.items():
            hits, *numbers, tags = zip(*calls, strict=True)
            yield "CACHECOUNT", self._key, sum(hits), 0, *map(sum, numbers), max(tags), row

    def _send(self, _: object = None) -> tuple[()]:
        self._is_due = False
        commands = [one for one in self._take() if self._outage.error_for(one[1]) is None]
        if commands:
            with contextlib.suppress(ShmcacheError, OSError):
                pipeline = without_ack(self._client).pipeline()
                for command in commands:
                    pipeline._run(command)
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
os.register_at_fork(before=_flush_all)
