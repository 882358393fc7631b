"""Opens a line from each native thread to each worker that the directory names, without waiting for one."""

import contextlib
import time
from functools import partial
from itertools import product
from typing import Any, Final

from ... import _engine
from ...limits import MESSAGE_BYTES_MAX, ROUTER_POLL_MS
from ...protocol.shm.directory import DirectorySnapshot, ShardRecord
from ...protocol.wire.lines import Opening
from ..common.network.poller import Selector

_OPEN_MS: Final = 5
"""How long a worker that is busy may keep this process."""

Place = tuple[int, int]
"""Thread and shard."""


class WorkerLines:
    def __init__(self, native: _engine.Router, threads: int, selector: Selector, log: Any) -> None:
        self._native, self._threads, self._selector, self._log = native, range(threads), selector, log
        self._workers: dict[int, ShardRecord] = {}
        """Those that serve, and those that still answer what they were sent."""
        self._missing: set[Place] = set()
        self._openings: dict[Place, Opening] = {}
        self._again_at = 0.0

    def follow(self, snapshot: DirectorySnapshot) -> None:
        """Take note of the workers that came, went, or take no further requests."""
        for record in snapshot.shards:
            known = self._workers.get(record.shard)
            if known is not None and known.generation == record.generation:
                if known.state == record.state:
                    continue
                if record.state == "draining":
                    self._workers[record.shard] = record
                    self._stop_opening(record.shard)
                    self._native.drain_lines(record.shard)
                    continue
            if self._workers.pop(record.shard, None) is not None:
                self._stop_opening(record.shard)
                self._native.end_lines(record.shard)
            if record.state == "serving":
                self._workers[record.shard] = record
                self._missing.update(product(self._threads, [record.shard]))
                self._again_at = 0.0
        self.retry()

    def note_lost(self, place: Place) -> None:
        """A line has ended. It is opened again while the directory names its worker."""
        if (worker := self._workers.get(place[1])) is not None and worker.state == "serving":
            self._missing.add(place)
            self._again_at = time.monotonic() + ROUTER_POLL_MS / 1000

    @property
    def is_complete(self) -> bool:
        return not self._missing

    def retry(self) -> None:
        """Ask again for the lines that are missing; to be called often."""
        if self._missing and time.monotonic() >= self._again_at:
            self._again_at = time.monotonic() + ROUTER_POLL_MS / 1000
            for place in self._missing - self._openings.keys():
                self._open(place)

    def _open(self, place: Place) -> None:
        worker = self._workers[place[1]]
        try:
            opening = Opening(worker.endpoints[-1], waits=False, is_router=True, open_ms=_OPEN_MS)
        except OSError as error:
            self._log.debug("no shared-memory channel to a worker yet", shard=place[1], reason=str(error))
            return
        if opening.pid != worker.owner_pid:
            # Its successor, at the same path: the directory will tell.
            opening.close()
            return
        self._openings[place] = opening
        self._selector.add_bell(opening.fileno(), partial(self._opened, place))

    def _opened(self, place: Place) -> None:
        with contextlib.closing(self._forget(place)) as opening:
            try:
                if (descriptors := opening.descriptors()) is not None:
                    self._native.add_line(*place, *descriptors, MESSAGE_BYTES_MAX)
                    self._missing.discard(place)
            except (OSError, _engine.EngineError) as error:
                self._log.debug("a worker refused a shared-memory channel", shard=place[1], reason=str(error))

    def _forget(self, place: Place) -> Opening:
        opening = self._openings.pop(place)
        self._selector.remove_bell(opening.fileno())
        return opening

    def _stop_opening(self, shard: int) -> None:
        for place in product(self._threads, [shard]):
            self._missing.discard(place)
            if place in self._openings:
                self._forget(place).close()

    def close(self) -> None:
        for shard in self._workers:
            self._stop_opening(shard)
            self._native.end_lines(shard)
