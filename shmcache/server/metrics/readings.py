"""Readings of an instance at regular times, for `shmcache top` and the page."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from threading import Event
from typing import Any, Final, Protocol

from ...errors import InstanceNotFound, ShmcacheError
from ...limits import VIEW_ROWS_MAX
from ...observation.figures import Process
from ...observation.hot_keys import HotKeys
from ...observation.view import Reading, Row, view
from ...protocol.releases import check_instance
from ...protocol.shm.directory import Directory
from ...protocol.shm.presence import count_clients, is_running
from ..common.gather import Gatherer

_POLL_S: Final = 1.0
"""A request for samples holds for 2 s, and their ring for 16 s."""
_FIRST_POLL_S: Final = 0.05
_FIRST_S: Final = 0.5
"""The first view comes after this time, whatever the interval."""
_SLOW_LOG_S: Final = 5.0
"""A slow log may have 500 KB, so it is read only this often. Its counter does not tell of SLOWLOG RESET."""


class Source(Protocol):
    """Where readings come from. Its methods raise ShmcacheError when the instance is gone."""

    def read(self) -> Reading: ...

    def slow_logs(self, shards: list[int]) -> dict[int, Any]: ...

    def poll(self) -> None:
        """Called before each reading, and at least once a second."""

    def close(self) -> None: ...


class LocalSource:
    """An instance on this host. Accesses are sampled until `close`."""

    def __init__(self, instance: str, gatherer: Gatherer | None = None) -> None:
        """`gatherer`: one that is shared with others. Raises ShmcacheError."""
        self._instance = instance
        self._hot_keys: HotKeys | None = None
        self._unsampled: list[int] = []
        with ExitStack() as held:
            self._directory = Directory.open(instance)
            self._check_running()
            check_instance(instance, self._directory.snapshot().release)
            self._gatherer = gatherer or held.enter_context(closing(Gatherer(instance, "", None)))
            # All other figures are of use without samples.
            with suppress(ShmcacheError, OSError):
                self._hot_keys = held.enter_context(closing(HotKeys(instance)))
            self._held = held.pop_all()

    def _check_running(self) -> None:
        if self._directory.retired or not is_running(self._instance):
            raise InstanceNotFound(f"instance {self._instance!r} is not running")

    def read(self) -> Reading:
        self._check_running()
        snapshot, figures = self._directory.snapshot(), self._gatherer.figures(age_s_max=0)
        if not snapshot.router_endpoints:
            # An instance that a client has started has no router until one is needed.
            figures = replace(figures, up={who: up for who, up in figures.up.items() if who[0] != "router"})
        started, clients = snapshot.supervisor_started_ms / 1000, count_clients(self._instance)
        has_samples = len(self._unsampled) < len(snapshot.shards)
        hot_keys = self._hot_keys.top(VIEW_ROWS_MAX) if self._hot_keys and has_samples else None
        return Reading(figures, started, clients, hot_keys=hot_keys)

    def slow_logs(self, shards: list[int]) -> dict[int, Any]:
        return self._gatherer.slow_logs(shards)

    def poll(self) -> None:
        if self._hot_keys:
            self._unsampled = self._hot_keys.poll()

    def close(self) -> None:
        self._held.close()


def views(source: Source, interval_s: float, stop: Event, first_s: float = _FIRST_S) -> Iterator[Row]:
    """A view every `interval_s`, until `stop` is set. Raises ShmcacheError."""
    readings = _readings(source)
    before = next(readings)
    due, poll_s = time.monotonic() + min(interval_s, first_s), _FIRST_POLL_S
    while True:
        source.poll()
        if (polled := time.monotonic()) >= due:
            after, poll_s = next(readings), _POLL_S
            yield view(before, after)
            before, due = after, max(due + interval_s, polled + interval_s / 2)
        if stop.wait(max(0.0, min(polled + poll_s, due) - time.monotonic())):
            return


def _readings(source: Source) -> Iterator[Reading]:
    """The source's readings with what must be remembered between them: restarts and slow logs."""
    pids: dict[Process, int] = {}
    restarts: dict[Process, float] = {}
    due: dict[int, float] = {}
    logs: dict[int, Any] = {}
    while True:
        reading = source.read()
        for who, process in reading.figures.process.items():
            if pids.setdefault(who, process["pid"]) != process["pid"]:
                pids[who], restarts[who] = process["pid"], reading.figures.time
        slow = [number for number, shard in reading.figures.shards.items() if shard["slow"]]
        if wanted := [number for number in slow if reading.figures.clock >= due.get(number, 0)]:
            logs = logs | source.slow_logs(wanted)
            due |= dict.fromkeys(wanted, reading.figures.clock + _SLOW_LOG_S)
        yield replace(reading, restarts=dict(restarts), slow_logs=logs)
