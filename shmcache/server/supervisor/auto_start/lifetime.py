"""When an instance ends by itself: it has had no clients for a while, or its names in /dev/shm are gone."""

import contextlib
import os
import time
from pathlib import Path
from typing import Any, Final

from .... import _engine
from ....errors import ShmcacheError
from ....protocol.attach import open_reader
from ....protocol.shm.directory import DirectoryWriter
from ....protocol.shm.presence import count_clients, exclude_clients
from ....protocol.shm.regions import is_current, open_region
from ....protocol.shm.search import limits_instance
from ...common.gather import ask_gateway
from .launch import Launch

_ASK_S: Final = 0.2
_ESTABLISHED: Final = "01"


def _has_connections(ports: set[int]) -> bool:
    for table in ("tcp", "tcp6") if ports else ():
        with contextlib.suppress(OSError):
            rows = map(str.split, Path("/proc/net", table).read_text().splitlines()[1:])
            if any(row[3] == _ESTABLISHED and int(row[1].rpartition(":")[2], 16) in ports for row in rows):
                return True
    return False


class Lifetime:
    """`idle_s`: 0 is never. `gateways`: the sockets at which they tell their figures."""

    def __init__(self, directory: DirectoryWriter, idle_s: float, gateways: list[Path], launch: Launch | None) -> None:
        self._directory, self._idle_s, self._gateways, self._launch = directory, idle_s, gateways, launch
        self._regions: dict[str, int] = {}
        self._used_at = 0.0
        self._visits: list[int] = []

    def begin(self) -> None:
        """The instance serves."""
        if not self._regions and (self._idle_s or self._launch):
            for record in self._directory.current.shards:
                for name in (record.data_name, record.hints_name, record.log_name):
                    self._regions[name] = open_region(name, writable=True)

    def about(self) -> dict[str, Any]:
        """For `shmcache status`."""
        found: dict[str, Any] = {"idle_timeout_s": self._idle_s}
        if launch := self._launch:
            found |= {"started_by": launch.starter, "started_by_pid": launch.starter_pid, "log": launch.log}
        return found

    def has_lost_names(self) -> bool:
        """At a logout systemd may remove a user's objects (RemoveIPC)."""
        return self._launch is not None and not (
            self._directory.is_current and all(is_current(name, fd) for name, fd in self._regions.items())
        )

    def retire_regions(self) -> None:
        """Send the clients of regions without names to the next server."""
        for name, fd in self._regions.items():
            with contextlib.suppress(_engine.EngineError):
                if name.endswith(".data"):
                    _engine.retire_region(fd)
                _engine.give_back(fd)

    def is_over(self) -> bool:
        """Whether the instance ends for lack of clients. If so, no client can attach any more."""
        if not self._regions:
            return False
        now, is_asked = time.monotonic(), self._directory.take_end_request()
        visits = self._visits_if_unused()
        if visits != self._visits or not visits:
            self._used_at, self._visits = now, visits
        if 0 < self._idle_s <= now - self._used_at and self._has_rate_limits():
            self._used_at = now
        is_due = is_asked or 0 < self._idle_s <= now - self._used_at
        return bool(visits) and is_due and exclude_clients(self._regions[self._directory.current.shards[0].data_name])

    def _has_rate_limits(self) -> bool:
        """A limit per day must outlast the pauses of a program that runs once an hour."""
        snapshot = self._directory.current
        try:
            return snapshot.instance == limits_instance() and bool(open_reader(snapshot).command("DBSIZE"))
        except (OSError, ShmcacheError, _engine.EngineError):
            return True

    def _visits_if_unused(self) -> list[int]:
        """Numbers that change when a client comes; none while one is there."""
        snapshot = self._directory.current
        endpoints = (*snapshot.router_endpoints, *snapshot.hub_endpoints)
        ports = {int(endpoint.rpartition(":")[2]) for endpoint in endpoints if endpoint.startswith("tcp:")}
        if count_clients(snapshot.instance, 1) or _has_connections(ports):
            return []
        try:
            gateways = [ask_gateway(path, b"", _ASK_S) for path in self._gateways]
        except (OSError, ValueError):
            # It is too busy to answer, or being replaced.
            return []
        if any(gateway["clients"] for gateway in gateways):
            return []
        joined_ns = os.fstat(self._regions[snapshot.shards[0].hints_name]).st_mtime_ns
        return [joined_ns, *(gateway["connections"] for gateway in gateways)]

    def close(self) -> None:
        for fd in self._regions.values():
            os.close(fd)
