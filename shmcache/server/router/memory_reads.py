"""Requests that the router answers out of shared memory, as clients on the host do."""

import contextlib
import time
from typing import Final

from ... import _engine
from ...errors import ShmcacheError
from ...limits import ROUTER_POLL_MS
from ...protocol.attach import open_reader
from ...protocol.shm.directory import DirectorySnapshot

_CLOSED: Final = ("starting", "retired")


class MemoryReads:
    """A reader of all shards, as long as there is one."""

    def __init__(self, snapshot: DirectorySnapshot) -> None:
        self._reader: _engine.Reader | None = None
        self._snapshot = snapshot
        self._again_at = 0.0

    def follow(self, snapshot: DirectorySnapshot) -> None:
        """Map what the directory names now."""
        before, self._snapshot = self._snapshot, snapshot
        if self._reader is None or _regions(before) != _regions(snapshot):
            self._open()

    def retry(self) -> None:
        """Map anew what was replaced under its name, or was not there; to be called often."""
        if self._reader is None and time.monotonic() >= self._again_at:
            self._open()

    def _open(self) -> None:
        self._reader, self._again_at = None, time.monotonic() + ROUTER_POLL_MS / 1000
        if self._snapshot.state not in _CLOSED:
            # As long as it cannot be mapped the workers answer.
            with contextlib.suppress(ShmcacheError):
                self._reader = open_reader(self._snapshot)

    def answer(self, header: bytes, payload: bytes) -> tuple[bytes, bytes] | None:
        """The reply to a request that only reads; None: a worker has to answer it."""
        if self._reader is None:
            return None
        try:
            return self._reader.answer_batch(header, payload, self._snapshot.epoch)
        except _engine.Retired:
            self._reader = None
            return None


def _regions(snapshot: DirectorySnapshot) -> tuple[object, ...]:
    """What a reader is made for."""
    return snapshot.state in _CLOSED, snapshot.slots, *((record.data_name, record.hints_name) for record in snapshot.shards)
