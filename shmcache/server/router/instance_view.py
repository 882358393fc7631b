"""Follows the directory, the role and the cluster, and tells the native threads what has changed.

The threads compare some words of shared memory, the guards, before each request. After a change they wait
for `refresh`, so a new role or worker holds for the very next request.
"""

import contextlib
import time
from dataclasses import dataclass
from typing import Any, Final

from ... import _engine
from ...errors import ShmcacheError
from ...limits import ROUTER_POLL_MS
from ...protocol.attach import open_reader
from ...protocol.shm.directory import Directory, DirectorySnapshot
from .cluster_view import ClusterView
from .replication_view import ReplicationView
from .upstream import Upstream
from .worker_lines import WorkerLines

_CLOSED: Final = ("starting", "retired")


def _regions(snapshot: DirectorySnapshot) -> tuple[object, ...]:
    """What a reader is made for."""
    names = ((record.data_name, record.hints_name) for record in snapshot.shards)
    return snapshot.state in _CLOSED, snapshot.slots, *names


@dataclass
class InstanceView:
    native: _engine.Router
    directory: Directory
    snapshot: DirectorySnapshot
    replication: ReplicationView
    cluster: ClusterView | None
    upstream: Upstream
    workers: WorkerLines
    _version: int = -1
    _reader: _engine.Reader | None = None
    _open_at: float = 0.0
    _told: dict[str, Any] | None = None

    def refresh(self, *, is_awaited: bool = False) -> None:
        """`is_awaited`: a thread waits for a view, even if nothing has changed."""
        # Each guard is read before what it protects.
        if (version := self.directory.version) != self._version:
            self._version = version
            self._follow(self.directory.snapshot())
        self.replication.open()
        guards = [self.directory.guard(version), *self.replication.guards()]
        guards += self.cluster.guards() if self.cluster else []
        if self.replication.has_changed:
            self.upstream.follow_primary()
        if self._reader is None and time.monotonic() >= self._open_at:
            self._open_reader()
        view = {
            "guards": guards,
            "reader": self._reader,
            "forwards": self.upstream.forwards,
            "logs": self.replication.logs(),
        }
        if is_awaited or view != self._told:
            self._told, snapshot = view, self.snapshot
            self.native.set_view(
                **view,
                slots=bytes(snapshot.slots),
                table_code=snapshot.table.code,
                epoch=snapshot.epoch,
                cluster=self.cluster and self.cluster.terms(is_replica=self.replication.is_replica),
            )

    def forget_reader(self) -> None:
        """Its regions were replaced under their names."""
        self._reader = None

    def _follow(self, snapshot: DirectorySnapshot) -> None:
        if self._reader is None or _regions(snapshot) != _regions(self.snapshot):
            self._reader, self._open_at = None, 0.0
        self.snapshot = snapshot
        self.replication.follow(snapshot)
        self.workers.follow(snapshot)

    def _open_reader(self) -> None:
        self._open_at = time.monotonic() + ROUTER_POLL_MS / 1000
        if self.snapshot.state not in _CLOSED:
            # As long as it cannot be mapped, the workers answer.
            with contextlib.suppress(ShmcacheError):
                self._reader = open_reader(self.snapshot)
