"""Applying an upstream's records through the own workers, whatever their number.

Records are split by slot over the own shards and sent to their workers as control calls. Each worker gets its parts in order; a part
that a dead worker has not answered goes to its successor again, with all that followed it: applying twice changes nothing.
While a worker has two parts to do, what comes after them is gathered into one: the busier it is, the fewer messages it gets.
"""

import struct
from collections import deque
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any, Final, NamedTuple

from shmcache._engine import RecordSplitter, WatchedLog, dropped_slots
from shmcache.limits import (
    APPLY_BYTES_IN_FLIGHT_MAX,
    APPLY_PARTS_IN_FLIGHT,
    FRAME_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    STEP_BYTES_MAX,
)
from shmcache.protocol.shm.directory import DirectorySnapshot
from shmcache.protocol.wire import codec, frames

_APPLY: Final = codec.encode_control("apply", {"records": b""})[:-2]
_BYTES: Final = struct.Struct(">BI")
"""Msgpack's head of many bytes (0xc6)."""
_APPLIED: Final = codec.encode_results([{"effective": 0}])[:-1]

_CALL_BYTES: Final = 64
"""What a call counts for."""

Send = Callable[[int, list[bytes]], None]
"""(Own shard, message): hands a message to the shard's worker, if there is one; what is lost is sent again."""


class Steps(NamedTuple):
    """A slice, ready for the workers."""

    calls: list[tuple[int, bytes]]
    """Own shard and payload."""
    dropped: bytes | None
    """The slots that its records empty."""


class Batch:
    """Something that was applied when all its parts were: `done` is called with it then."""

    __slots__ = ("done", "parts_left")

    def __init__(self, done: Callable[[Any], None]) -> None:
        self.done, self.parts_left = done, 0


class _Part:
    """What one worker is to do: a call, or records to apply, which are gathered until they are sent."""

    __slots__ = ("batches", "is_step", "number", "on_error", "on_result", "payload", "records", "size")

    def __init__(self, number: int, size: int, batch: Batch, records: list[bytes], payload: bytes = b"", on_result: Any = None) -> None:
        self.number, self.size, self.batches = number, size, [batch]
        self.records, self.payload, self.on_result = records, payload, on_result
        self.on_error: OnError | None = None
        self.is_step = False
        """Of a full sync."""

    def message(self) -> list[bytes]:
        payload = self.payload or b"".join((_APPLY, _BYTES.pack(0xC6, self.size), *self.records))
        return [frames.pack_header(frames.CONTROL, 0, 0, self.number), payload]


class _Lane:
    """The way to one worker."""

    __slots__ = ("generation", "sent", "up", "waiting")

    def __init__(self) -> None:
        self.generation, self.up = 0, False
        self.sent: deque[_Part] = deque()
        """In order, not answered."""
        self.waiting: deque[_Part] = deque()
        """What comes after them."""


class ApplyFailed(Exception):
    """A worker cannot apply: `reason` says why (no memory, damage)."""

    def __init__(self, shard: int, error: Exception) -> None:
        super().__init__(shard, str(error))
        self.shard, self.reason, self.code = shard, str(error), getattr(error, "code", "")


OnError = Callable[[ApplyFailed], None]
"""Hears of a worker's refusal, instead of the caller of `Applier.answer`. The call is then never done."""


def _read(shard: int, message: list[bytes]) -> Any:
    """The result that a worker has told. Raises ApplyFailed."""
    if frames.unpack_header(message[-2]).flags & frames.ERROR:
        raise ApplyFailed(shard, codec.decode_error(message[-1]))
    result = codec.decode_results(message[-1])[0]
    if isinstance(result, Exception):
        raise ApplyFailed(shard, result)
    return result


class Applier:
    """The way from records to the own shards."""

    def __init__(self, snapshot: DirectorySnapshot, send: Send, *, own_node: int = 0, logs: Sequence[WatchedLog] = ()) -> None:
        """`logs`: the own shards'. A worker gets no records while a pacing tailer of its log lags."""
        self._logs = logs
        self.paced: set[int] = set()
        """The shards whose records wait for that. The caller repeats `resume_paced`."""
        self._lanes = [_Lane() for _ in snapshot.shards]
        self._splitter = RecordSplitter(snapshot.slots, len(self._lanes))
        self._send, self._own_node = send, own_node
        self._numbers = count(1)
        self.bytes_in_flight = 0
        self.slice_bytes = 0
        """The part of those that belongs to full syncs."""
        self.message_bytes = min(shard.message_bytes or MESSAGE_BYTES_MAX for shard in snapshot.shards)
        """A worker closes the channel of a larger call."""
        self.on_drop: Callable[[bytes], None] | None = None
        """In a cluster: hears of slots that are about to lose their keys, and may set `is_held`."""
        self.is_held = False
        """The workers get nothing until `release`."""

    @property
    def generations(self) -> list[int]:
        """Changes when a worker is replaced."""
        return [lane.generation for lane in self._lanes]

    @property
    def shards(self) -> int:
        return len(self._lanes)

    @property
    def is_full(self) -> bool:
        """Whether no more of the log should be taken in for now."""
        return self.bytes_in_flight - self.slice_bytes > APPLY_BYTES_IN_FLIGHT_MAX

    @property
    def idle(self) -> bool:
        return self.bytes_in_flight == 0

    def records(self, records: bytes, batch: Batch) -> None:
        """Apply records, which are `batch` together. Raises EngineError if they are damaged.

        What this instance wrote itself and a peer sends back is left out.
        """
        parts = self._splitter.split(records, self._own_node)
        if self.on_drop is not None and (slots := dropped_slots(records)):
            self.on_drop(slots)
        batch.parts_left = len(parts)
        for shard, part in enumerate(parts):
            if part:
                self._submit_records(shard, part, batch)
            else:
                self._count_down(batch)

    def cut(self, records: bytes | memoryview, moving: bytes | None = None) -> Steps:
        """Prepare a slice of a full sync, or of the `moving` slots. For any thread. Raises EngineError.

        This instance's own writes stay in it, because it may have lost them.
        """
        head = _APPLY if moving is None else codec.encode_control("import", {"slots": moving, "records": b""})[:-2]
        step_bytes = min(STEP_BYTES_MAX, max(0, self.message_bytes - len(head) - _BYTES.size))
        return Steps(*self._splitter.steps(records, head, step_bytes))

    def steps(self, steps: Steps, batch: Batch, on_error: OnError | None = None) -> None:
        """Apply a slice. `on_error` marks it as a slot move's, whose drops are the source's affair."""
        is_sync = on_error is None
        if is_sync and steps.dropped and self.on_drop is not None:
            self.on_drop(steps.dropped)
        batch.parts_left = len(steps.calls) + 1
        for shard, payload in steps.calls:
            part = _Part(next(self._numbers), len(payload), batch, [], payload)
            part.on_error, part.is_step = on_error, is_sync
            self._lanes[shard].waiting.append(part)
            self.bytes_in_flight += part.size
            self.slice_bytes += part.size * is_sync
            self._pump(shard)
        self._count_down(batch)

    def release(self) -> None:
        self.is_held = False
        for shard in range(len(self._lanes)):
            self._pump(shard)

    def resume_paced(self) -> None:
        paced, self.paced = self.paced, set()
        for shard in paced:
            self._pump(shard)

    def everywhere(
        self,
        call: str,
        arguments: dict[str, Any],
        done: Callable[[], None],
        on_result: Callable[[Any], None] | None = None,
        on_error: OnError | None = None,
    ) -> None:
        """Have every worker carry out a call, in its turn after what was given to it before."""
        batch = Batch(lambda _: done())
        batch.parts_left = len(self._lanes)
        for shard in range(len(self._lanes)):
            self._submit_call(shard, codec.encode_control(call, arguments), batch, on_result, on_error)

    def call(self, shard: int, call: str, arguments: dict[str, Any], on_result: Callable[[Any], None], on_error: OnError | None = None) -> None:
        """As `everywhere`, for one worker."""
        batch = Batch(lambda _: None)
        batch.parts_left = 1
        self._submit_call(shard, codec.encode_control(call, arguments), batch, on_result, on_error)

    def _submit_call(self, shard: int, payload: bytes, batch: Batch, on_result: Any, on_error: OnError | None) -> None:
        part = _Part(next(self._numbers), _CALL_BYTES, batch, [], payload, on_result)
        part.on_error = on_error
        self._lanes[shard].waiting.append(part)
        self.bytes_in_flight += _CALL_BYTES
        self._pump(shard)

    def _submit_records(self, shard: int, records: bytes, batch: Batch) -> None:
        waiting, size = self._lanes[shard].waiting, len(records)
        self.bytes_in_flight += size
        if waiting and (last := waiting[-1]).records and last.size + size <= FRAME_BYTES_MAX:
            last.records.append(records)
            last.batches.append(batch)
            last.size += size
            return
        waiting.append(_Part(next(self._numbers), size, batch, [records]))
        self._pump(shard)

    def _pump(self, shard: int) -> None:
        lane = self._lanes[shard]
        while lane.up and lane.waiting and len(lane.sent) < APPLY_PARTS_IN_FLIGHT and not self.is_held:
            if self._logs and lane.waiting[0].size > _CALL_BYTES and self._logs[shard].laggard():
                return self.paced.add(shard)
            part = lane.waiting.popleft()
            lane.sent.append(part)
            self._send(shard, part.message())

    def answer(self, shard: int, message: list[bytes]) -> None:
        """A worker's reply. Raises ApplyFailed if it could not do it."""
        lane = self._lanes[shard]
        if not lane.sent or frames.request_id_of(message[-2]) != lane.sent[0].number:
            return
        part = lane.sent.popleft()
        self.bytes_in_flight -= part.size
        if part.is_step:
            self.slice_bytes -= part.size
        try:
            # Most answers need not be read any further.
            result = None if message[-1].startswith(_APPLIED) else _read(shard, message)
        except ApplyFailed as failure:
            if part.on_error is None:
                raise
            self._pump(shard)
            return part.on_error(failure)
        if lane.waiting:
            # Before anyone hears of it, who might submit more: the worker is to have its next part by then.
            self._pump(shard)
        if part.on_result is not None:
            part.on_result(result)
        for batch in part.batches:
            self._count_down(batch)

    def _count_down(self, batch: Batch) -> None:
        batch.parts_left -= 1
        if not batch.parts_left:
            batch.done(batch)

    def update(self, snapshot: DirectorySnapshot) -> list[int]:
        """Take note of a changed directory; returns the shards whose worker is a new one."""
        changed = []
        for lane, record in zip(self._lanes, snapshot.shards, strict=True):
            up = record.state == "serving" and bool(record.endpoints)
            if (up, record.generation) != (lane.up, lane.generation):
                lane.up, lane.generation = up, record.generation
                changed.append(record.shard)
        return changed

    def resend(self, shard: int) -> None:
        """Give everything that is not answered to the shard's new worker, in order."""
        lane = self._lanes[shard]
        if lane.up:
            for part in lane.sent:
                self._send(shard, part.message())
        self._pump(shard)

    def forget(self) -> None:
        """Drop the records that are not applied yet. Calls stay: a role change must reach every worker."""
        for lane in self._lanes:
            lane.sent = deque(part for part in lane.sent if not (part.records or part.is_step))
            lane.waiting = deque(part for part in lane.waiting if not (part.records or part.is_step))
        self.slice_bytes = 0
        self.bytes_in_flight = sum(part.size for lane in self._lanes for part in (*lane.sent, *lane.waiting))
        for shard in range(len(self._lanes)):
            self._pump(shard)


def reserve_step(applier: Applier, shard: int, entries: int, done: Callable[[bool], None]) -> None:
    """Grow a worker's index in advance, for a short time. `done` hears whether it is large enough.

    A worker of an earlier release refuses the call, and its index grows with the data.
    """
    applier.call(shard, "reserve", {"keys": entries}, lambda result: done(result["done"]), lambda _: done(True))


def delete_all(applier: Applier, done: Callable[[], None]) -> None:
    """Empty a replica, by a full sync that confirms nothing."""
    unfinished = set(range(applier.shards))

    def step(shard: int, call: str, cursor: int) -> None:
        applier.call(shard, call, {"cursor": cursor, "slots": None}, lambda result: stepped(shard, call, int(result["cursor"])))

    def stepped(shard: int, call: str, cursor: int) -> None:
        if cursor or call == "mark":
            return step(shard, call if cursor else "sweep", cursor)
        unfinished.remove(shard)
        if not unfinished:
            done()

    for shard in range(applier.shards):
        step(shard, "mark", 0)
