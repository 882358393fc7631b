"""The source's side of a slot move: it answers the target's relay (docs/internals/slot-moves.md)."""

from collections import deque
from dataclasses import replace
from functools import partial
from typing import Any

from shmcache._engine import StreamFrame
from shmcache.errors import ResponseError
from shmcache.limits import MOVE_QUEUE_BYTES_MAX, MOVE_READ_AHEAD_MS, MOVE_SILENCE_S, SLICE_BYTES
from shmcache.protocol.shm.directory import SLOTS
from shmcache.protocol.shm.slots import slot_bitmap, slot_ranges
from shmcache.protocol.wire.moves import MoveOrders, MoveReport
from shmcache.protocol.wire.slot_owners import mask_of

from ..copying import Copy, CopyPool
from ..effects import Caller
from ..messages import GetMoveSlice, MoveBegun
from ..node import Node
from ..receiving.jobs import Batch
from ..shipping import OwnLogs
from .move_job import Job


class SlotCopy(Copy):
    """A copy of some slots of a shard. After the walk its slices continue with the log, up to `end`."""

    def __init__(self, logs: OwnLogs, pool: CopyPool, shard: int, slots: bytes) -> None:
        super().__init__(logs, pool, shard)
        self._options = {"slots": slots, "filters_log": True}
        self.end: int | None = None
        """The log has no record of these slots beyond this position."""
        self.stamp = 0
        """The largest of all workers at the barrier. It is set before `end`."""
        self._is_walked = False
        self._queue: deque[bytes] = deque()
        """Log records that were read ahead. They precede whatever the stream reads next."""
        self.queued_bytes = 0

    def read_ahead(self, now: float, room: int) -> None:
        """Keeps the ring from overrunning a target that pauses. Stops after about `room` bytes."""
        if self in self._pool.jobs or self._tailer is None or not (lag_bytes := self._tailer.lag_bytes):
            return
        if now - self.used_at >= MOVE_READ_AHEAD_MS / 1000 or lag_bytes >= self._tailer.ring_bytes // 8:
            self._work(partial(self._queue_log, self.queued_bytes + room), None)

    def _is_idle(self) -> bool:
        return self._is_walked and not self._queue and not (self._tailer and self._tailer.lag_bytes)

    def _queue_log(self, room: int) -> None:
        assert self._tailer is not None
        head = self._tailer.position + self._tailer.lag_bytes
        while self._tailer.position < head and self.queued_bytes < room:
            self._enqueue(self._frame(SLICE_BYTES, is_log_only=True))

    def _enqueue(self, frame: StreamFrame) -> None:
        self._is_walked = frame.is_walked
        if frame.records:
            self._queue.append(frame.records)
            self.queued_bytes += len(frame.records)

    def _read(self, size: int) -> dict[str, Any]:
        keys = 0
        head = self._tailer.position + self._tailer.lag_bytes if self._tailer else 0
        if self.queued_bytes < size:
            # Also after a short queue: under steady writes there is one before each request.
            frame = self._frame(size - self.queued_bytes)
            keys = frame.keys
            self._enqueue(frame)
        assert self._tailer is not None
        taken = [self._queue.popleft()] if self._queue else []
        taken_bytes = sum(map(len, taken))
        # A large value goes alone, so that it is not copied again.
        while self._queue and taken_bytes + len(self._queue[0]) <= size + size // 3:
            taken.append(self._queue.popleft())
            taken_bytes += len(taken[-1])
        self.queued_bytes -= taken_bytes
        is_sent, position, end = self._is_walked and not self._queue, self._tailer.position, self.end
        is_done = is_sent and end is not None and position >= end
        found = {"records": b"".join(taken), "done": is_done, "is_current": is_sent and position >= head}
        return found | {"keys": keys, "stamp": self.stamp}


class Export(Job):
    """One attempt. Its report repeats the target's."""

    def __init__(self, node: Node, orders: MoveOrders) -> None:
        super().__init__(node, orders)
        self._copies: dict[int, SlotCopy] = {}
        self._heard_at = 0.0
        self._barrier: Batch | None = None

    def block(self, orders: MoveOrders) -> None:
        """The slots are no longer served, so each copy can end where its log ends after the barrier."""
        self.orders = orders
        if not self._copies:
            return self.interrupt("the source has no copy in progress")
        self._barrier = self._node.applier.everywhere("barrier", slots=self._slots)

    def tick(self, now: float) -> None:
        if (barrier := self._barrier) is not None and self._has_finished(barrier):
            self._barrier = None
            for shard, copy in self._copies.items():
                copy.stamp, copy.end = barrier.stamp, barrier.replies[shard].position
        for copy in self._copies.values():
            if copy.error is not None:
                return self._fail(copy.error)
        if self._copies and now - self._heard_at > MOVE_SILENCE_S:
            return self.interrupt("the target does not answer")
        if (room := MOVE_QUEUE_BYTES_MAX - sum(copy.queued_bytes for copy in self._copies.values())) > 0:
            for copy in (copies := list(self._copies.values())):
                copy.read_ahead(now, room // len(copies) + 1)

    def close(self) -> None:
        super().close()
        for copy in self._copies.values():
            copy.close()
        self._copies = {}

    def begin(self) -> MoveBegun:
        """Answers `move_begin`. Raises ResponseError."""
        logs = self._node.logs
        if self.is_running and not self._copies:
            mask, ranges = mask_of(self.orders.slots), slot_ranges(logs.snapshot.slots)
            self._copies = {
                shard: SlotCopy(logs, self._node.pool, shard, self._slots)
                for shard in range(logs.shards)
                if mask & int.from_bytes(slot_bitmap(ranges, shard), "little")
            }
        self._note_call()
        # An estimate: slots may differ in size.
        served = max(1, SLOTS - logs.unserved().bit_count())
        entries = sum(logs.entries()) * min(served, mask_of(self.orders.slots).bit_count()) // served
        return MoveBegun(list(self._copies), self._node.libraries.digest(), entries)

    def slice(self, call: GetMoveSlice, caller: Caller) -> None:
        """See `Copy.request`. Raises ResponseError."""
        self._note_call()
        if call.shard not in self._copies:
            raise ResponseError("PROTOCOL", f"shard {call.shard} has none of the moving slots")
        self._copies[call.shard].request(call, caller)

    def take_report(self, report: MoveReport, libraries: str | None) -> None:
        """Answers `move_report`. Raises ResponseError."""
        self._note_call()
        if report.phase == "complete" and not all(copy.done for copy in self._copies.values()):
            self.interrupt("the target has completed another copy")
        elif report.phase == "complete" and libraries != self._node.libraries.digest():
            self.interrupt("the function libraries have changed")
        else:
            self.report = replace(report, serial=0)
            if report.phase in ("interrupted", "failed"):
                self.close()

    def _note_call(self) -> None:
        if not self._copies:
            raise ResponseError("GONE", self.report.error or "the source has ended this attempt")
        self._heard_at = self._node.context.now
