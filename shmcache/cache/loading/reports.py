"""Sends a cache's counts to a server on another host (docs/internals/observation.md)."""

import atexit
import contextlib
import os
import time
import weakref
from collections import defaultdict, deque
from collections.abc import Iterator

from ..._engine import function_of
from ...client.blocking import Client
from ...errors import ShmcacheError
from ...limits import CACHE_REPORT_CALLS_MAX, CACHE_REPORT_ROWS_MAX, CACHE_REPORT_S, CACHE_REPORT_TIMEOUT_S
from ..background import Command, Renewal, Renewals
from ..outages.outage import Outage
from ..replica_sets.acks import without_ack

Counts = tuple[int, int, int, int, int, int]
"""The numbers of CACHECOUNT. The last is a function's tag."""


class Reports:
    """A thread sends the counts shortly after the first one. Those that cannot be sent are dropped."""

    def __init__(self, client: Client, outage: Outage) -> None:
        self._client, self._outage = client, outage
        self.unwanted_until = 0.0
        """Until then the server counts the cache's reads by itself."""
        self.begin_process()
        _all_reports.add(weakref.ref(self, _all_reports.discard))

    def begin_process(self) -> None:
        self._counts: deque[tuple[bytes, Counts]] = deque(maxlen=CACHE_REPORT_CALLS_MAX)
        self._is_due = False
        self._timer, self._tick = Renewals(self._send), Renewal((), CACHE_REPORT_S, 0)

    def add(self, name: bytes, counts: Counts) -> None:
        self._counts.append((name, counts))
        if not self._is_due:
            self._is_due = True
            self._timer.add(self._tick)

    def _take(self) -> Iterator[Command]:
        """A command for each function. Its latest key chooses the shard."""
        names: dict[bytes, bytes] = {}
        rows: defaultdict[bytes, list[Counts]] = defaultdict(list)
        with contextlib.suppress(IndexError):
            for _ in range(len(self._counts)):
                name, counts = self._counts.popleft()
                function = function_of(name)
                if len(rows) >= CACHE_REPORT_ROWS_MAX and function not in rows and not any(counts[2:]):
                    function = name = b""
                names[function] = name
                rows[function].append(counts)
        for function, row in rows.items():
            *numbers, tags = zip(*row, strict=True)
            yield "CACHECOUNT", names[function], *map(sum, numbers), max(tags)

    def _send(self, _: object = None) -> tuple[()]:
        self._is_due = False
        commands = [one for one in self._take() if self._outage.error_for(one[1]) is None]
        if commands and time.monotonic() >= self.unwanted_until:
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
