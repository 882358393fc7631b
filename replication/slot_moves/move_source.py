"""The source's side of a slot move: it answers the target's relay (docs/internals/slot-moves.md)."""

import struct
import time
from collections import deque
from dataclasses import replace
from typing import Any, Final

from shmcache._engine import RecordSplitter, count_keys
from shmcache.errors import ResponseError
from shmcache.limits import (
    MOVE_QUEUE_BYTES_MAX,
    MOVE_SILENCE_S,
    SLICE_BYTES_MAX,
    SLICE_PART_BYTES_MAX,
)
from shmcache.protocol.shm.directory import SLOTS
from shmcache.protocol.shm.slots import slot_bitmap, slot_ranges
from shmcache.protocol.wire.moves import MoveOrders, MoveReport
from shmcache.protocol.wire.slot_owners import mask_of

from ..copying import Copy
from ..relay import Relay
from ..shipping import OwnLogs
from .move_job import Job

_TAKEN_BYTES_MAX: Final = SLICE_BYTES_MAX + SLICE_PART_BYTES_MAX


class SlotFilter:
    """Keeps the log records of some slots, and the flushes that concern them."""

    def __init__(self, slots: bytes) -> None:
        bits = (slots[slot >> 3] >> (slot & 7) & 1 for slot in range(SLOTS))
        self._splitter = RecordSplitter(struct.pack(f"<{SLOTS}H", *bits), 2)

    def keep(self, records: bytes) -> bytes:
        return self._splitter.split(records)[1]


class SlotCopy(Copy):
    """A copy of some slots of a shard. After the walk its slices continue with the log, up to `end`."""

    def __init__(self, logs: OwnLogs, shard: int, slots: bytes, log_filter: SlotFilter) -> None:
        super().__init__(logs, shard, 0, flushes=False)
        self._slots, self._filter = slots, log_filter
        self.end: int | None = None
        """The log has no record of these slots beyond this position."""
        self._queue: deque[bytes] = deque()
        """Entries and log records that are in no slice yet, in the order of reading."""
        self.queued_bytes = 0

    def read_ahead(self) -> None:
        """Keeps the ring from overtaking a target that pauses. Raises ResponseError."""
        if self._tailer is not None:
            for frame in self._read_log(self._tailer.position + self._tailer.lag_bytes):
                self._enqueue(self._filter.keep(frame.records))

    def _enqueue(self, records: bytes) -> None:
        if records:
            self._queue.append(records)
            self.queued_bytes += len(records)

    def _read(self) -> dict[str, Any]:
        tailer, keys = self._open(), 0
        head = tailer.position + tailer.lag_bytes
        if self._is_walked and self.queued_bytes < SLICE_BYTES_MAX:
            self.read_ahead()
        for _ in range(SLICE_BYTES_MAX // SLICE_PART_BYTES_MAX):
            if self._is_walked or self.queued_bytes >= SLICE_BYTES_MAX:
                break
            try:
                entries, log = self._read_part()
            except ResponseError as error:
                if error.code != "BUSY" or not (keys or self._queue):
                    raise
                break
            keys += count_keys(entries)
            for records in (entries, *(self._filter.keep(frame.records) for frame in log)):
                self._enqueue(records)
        taken: list[bytes] = []
        size = 0
        # A large value goes alone, so that it is not copied again.
        while self._queue and (not taken or size + len(self._queue[0]) <= _TAKEN_BYTES_MAX):
            taken.append(self._queue.popleft())
            size += len(taken[-1])
        self.queued_bytes -= size
        is_sent = self._is_walked and not self._queue
        is_current = is_sent and tailer.position >= head
        self.done = is_sent and self.end is not None and tailer.position >= self.end
        if self.done:
            self.close()
        # The cursor counts with its bits reversed.
        permille = 1000 if self._is_walked else int(f"{self._cursor:064b}"[::-1], 2) * 1000 >> 64
        progress = {"is_current": is_current, "keys": keys, "permille": permille}
        return {"records": b"".join(taken), "done": self.done, **progress}


class Export(Job):
    """One attempt. Its report repeats the target's."""

    def __init__(self, relay: Relay, orders: MoveOrders) -> None:
        super().__init__(relay, orders)
        self._copies: dict[int, SlotCopy] = {}
        self._heard_at = 0.0
        self._stamp = 0
        """After the barrier: the largest of all workers."""

    def block(self, orders: MoveOrders) -> None:
        """The slots are no longer served, so each copy can end where its log ends after the barrier."""
        self.orders = orders
        if not self._copies:
            return self.interrupt("the source has no copy in progress")
        answers: list[dict[str, int]] = []

        def passed() -> None:
            self._stamp = max(answer["stamp"] for answer in answers)
            ends = {answer["shard"]: answer["position"] for answer in answers}
            for shard, copy in self._copies.items():
                copy.end = ends[shard]

        self._relay.applier.everywhere(
            "barrier", {"slots": self._slots}, passed, answers.append, self._refused
        )

    def tick(self, now: float) -> None:
        if self._copies and now - self._heard_at > MOVE_SILENCE_S:
            return self.interrupt("the target does not answer")
        try:
            if sum(copy.queued_bytes for copy in self._copies.values()) < MOVE_QUEUE_BYTES_MAX:
                for copy in self._copies.values():
                    copy.read_ahead()
        except ResponseError as error:
            self.interrupt(error.message)

    def close(self) -> None:
        super().close()
        for copy in self._copies.values():
            copy.close()
        self._copies = {}

    def begin(self) -> dict[str, Any]:
        """Answers `move_begin`. Raises ResponseError."""
        logs = self._relay.logs
        if self.is_running and not self._copies:
            mask, ranges = mask_of(self.orders.slots), slot_ranges(logs.snapshot.slots)
            log_filter = SlotFilter(self._slots)
            self._copies = {
                shard: SlotCopy(logs, shard, self._slots, log_filter)
                for shard in range(logs.shards)
                if mask & int.from_bytes(slot_bitmap(ranges, shard), "little")
            }
        self._note_call()
        return {"shards": list(self._copies), "libraries": self._relay.libraries.digest()}

    def slice(self, shard: int, number: int, start: int | None, first: int) -> dict[str, Any]:
        """Answers `move_slice`. Raises KeyError, and ResponseError like `Copy.slice`."""
        self._note_call()
        try:
            return self._copies[shard].slice(number, start, first) | {"stamp": self._stamp}
        except ResponseError as error:
            if error.code == "GONE":
                self.interrupt(error.message)
            raise

    def take_report(self, report: MoveReport, libraries: str | None) -> dict[str, Any]:
        """Answers `move_report`. Raises ResponseError."""
        self._note_call()
        if report.phase == "complete" and not all(copy.done for copy in self._copies.values()):
            self.interrupt("the target has completed another copy")
        elif report.phase == "complete" and libraries != self._relay.libraries.digest():
            self.interrupt("the function libraries have changed")
        else:
            self.report = replace(report, serial=0)
            if report.phase in ("interrupted", "failed"):
                self.close()
        return {}

    def _note_call(self) -> None:
        if not self._copies:
            raise ResponseError("GONE", self.report.error or "the source has ended this attempt")
        self._heard_at = time.monotonic()
