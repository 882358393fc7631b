"""Applying an upstream's records through the own workers, whatever their number.

Records are split by slot over the own shards and sent to their workers as control calls. Each worker gets its parts in order; a part
that a dead worker has not answered goes to its successor again, with all that followed it: applying twice changes nothing.
While a worker has two parts to do, what comes after them is gathered into one: the busier it is, the fewer messages it gets.

A step with cross-shard writes is a *barrier*: it stands in the queues of all workers. Once they have all reached it, the worker of
shard 0 commits it as one transaction. Frames that arrive meanwhile are gathered, so a busy replica needs fewer transactions.
"""

import struct
from collections import deque
from collections.abc import Sequence
from itertools import compress, count
from typing import Final, Literal, NamedTuple

from shmcache._engine import (
    NoRoom,
    RecordSplitter,
    WatchedLog,
    dropped_slots,
    join_groups,
    needs_of,
    pattern_deletions,
)
from shmcache.limits import (
    APPLY_BYTES_IN_FLIGHT_MAX,
    APPLY_PARTS_IN_FLIGHT,
    FRAME_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    STEP_BYTES_MAX,
)
from shmcache.protocol.shm.directory import DirectorySnapshot
from shmcache.protocol.wire import codec, frames
from shmcache.protocol.wire.control import read_reply

from ..context import Context
from ..effects import ToWorker

_APPLY: Final = codec.encode_control("apply", {"records": b""})[:-2]
_BYTES: Final = struct.Struct(">BI")
"""Msgpack's head of many bytes (0xc6)."""
_APPLIED: Final = codec.encode_results([{"effective": 0}])[:-1]

_CALL_BYTES: Final = 64
"""What a call counts for."""
_PIECE_BYTES_MAX: Final = 16 << 20

WorkerCall = Literal["role", "nothing", "mark", "sweep", "unmark", "mark_seen", "sweep_seen", "reserve", "barrier", "import", "drop", "log_libraries"]
_MAY_FAIL: Final = ("reserve", "barrier", "import", "drop", "log_libraries")
"""A refusal of these becomes `Batch.error`. Any other one fails the links."""


class WorkerReply(NamedTuple):
    position: int = 0
    stamp: int = 0
    """The worker's log has all records up to this stamp before `position`."""
    holds: bool = False
    """Some of its replies wait for replicas."""
    cursor: int = 0
    deleted: int = 0
    done: bool = True


class Steps(NamedTuple):
    """A slice, ready for the workers."""

    calls: list[tuple[int, bytes]]
    """Own shard and payload."""
    dropped: bytes | None
    """The slots that its records empty."""
    pattern_deletions: Sequence[bytes] = ()


class Batch:
    """Records or a call that the workers were given. After an `error` it is never done."""

    def __init__(self, parts: int = 0, *, may_fail: bool = False) -> None:
        self.parts_left, self.may_fail = parts, may_fail
        self.replies: dict[int, WorkerReply] = {}
        self.error: ApplyFailed | None = None

    @property
    def is_done(self) -> bool:
        return not self.parts_left

    @property
    def positions(self) -> dict[int, int]:
        return {shard: reply.position for shard, reply in self.replies.items()}

    @property
    def stamp(self) -> int:
        return max(reply.stamp for reply in self.replies.values())


class _Part:
    """What one worker is to do: a call, or records to apply, which are gathered until they are sent."""

    __slots__ = ("batches", "is_deletion", "is_step", "number", "payload", "records", "size", "together")

    def __init__(self, number: int, size: int, batch: Batch, records: list[bytes], payload: bytes = b"", *, is_step: bool = False) -> None:
        """`is_step`: of a full sync."""
        self.number, self.size, self.batches = number, size, [batch]
        self.records, self.payload, self.is_step = records, payload, is_step
        self.together: tuple[int, dict[int, bytes]] | None = None
        """Of a barrier: its largest stamp, and the records by shard."""
        self.is_deletion = False
        """It is a step of its lane's first pattern deletion."""

    def messages(self, message_bytes: int) -> list[list[bytes]]:
        if self.together:
            payload = codec.encode_control("together", {"stamp": self.together[0], "parts": [*self.together[1].items()]})
        else:
            payload = self.payload or b"".join((_APPLY, _BYTES.pack(0xC6, self.size), *self.records))
        if len(payload) <= message_bytes:
            return [[frames.pack_header(frames.CONTROL, 0, 0, self.number), payload]]
        size, step = len(payload), min(_PIECE_BYTES_MAX, message_bytes - _CALL_BYTES)
        return [
            [
                frames.pack_header(frames.CONTROL, 0, 0, self.number if at + step >= size else 0),
                codec.encode_control("piece", {"at": at, "size": size, "data": payload[at : at + step]}),
            ]
            for at in range(0, size, step)
        ]


class _Lane:
    """The way to one worker."""

    __slots__ = ("deletions", "generation", "sent", "up", "waiting")

    def __init__(self) -> None:
        self.generation, self.up = 0, False
        self.sent: deque[_Part] = deque()
        """In order, not answered."""
        self.waiting: deque[_Part] = deque()
        """What comes after them."""
        self.deletions: deque[tuple[bytes, Batch]] = deque()
        """Pattern deletions. Only the first one runs, so that other records wait for one step at most."""


def _is_call(part: _Part) -> bool:
    return not (part.records or part.is_step or part.together or part.is_deletion)


def _join_records(sent: deque[_Part]) -> None:
    """A dead worker may have applied any of these records. As one group, they bring no deleted key back for a moment."""
    parts = [sent.popleft() for _ in range(len(sent))]
    for part in parts:
        if part.records and sent and (last := sent[-1]).records:
            last.records += part.records
            last.batches += part.batches
            # The reply to an earlier copy of the first part must not count for both.
            last.size, last.number = last.size + part.size, part.number
        else:
            sent.append(part)
    for part in sent:
        if part.records:
            part.records = [join_groups(b"".join(part.records))]


class ApplyFailed(Exception):
    """A worker cannot apply: `reason` says why (no memory, damage)."""

    def __init__(self, shard: int, error: Exception) -> None:
        super().__init__(shard, str(error))
        self.shard, self.reason, self.code = shard, str(error), getattr(error, "code", "")


class Applier:
    """The way from records to the own shards."""

    def __init__(self, snapshot: DirectorySnapshot, context: Context, own_node: int = 0, logs: Sequence[WatchedLog] = (), *, holds_drops: bool = False) -> None:
        """`logs`: the own shards'. A worker gets no records while a pacing tailer of its log lags."""
        self._logs = logs
        self.paced: set[int] = set()
        """The shards whose records wait for that. The caller repeats `resume_paced`."""
        self._lanes = [_Lane() for _ in snapshot.shards]
        self._shards = range(len(self._lanes))
        self._splitter = RecordSplitter(snapshot.slots, len(self._lanes))
        self._emit, self._own_node, self._holds_drops = context.emit, own_node, holds_drops
        self._numbers = count(1)
        self.bytes_in_flight = 0
        self.slice_bytes = 0
        """The part of those that belongs to full syncs."""
        self.message_bytes = min(shard.message_bytes or MESSAGE_BYTES_MAX for shard in snapshot.shards)
        """A worker closes the channel of a larger call."""
        self.dropping = 0
        """In a cluster: the mask of the slots that held records are about to empty."""
        self.is_held = False
        """The workers get nothing until `release`."""
        self.repeated = 0
        """Records up to this stamp may have been applied before the link resumed."""
        self.seen: Sequence[Sequence[int]] = ()
        """At an active-active peer: the writes that a slice must not bring back."""
        self._barriers = 0
        self._gathered: list[tuple[int, bytes]] = []
        """The frames behind the barriers: the upstream's shard and the records."""
        self._gathered_batch = Batch(1)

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

    def records(self, records: bytes, log: int | None = None, seen: Sequence[Sequence[int]] = ()) -> Batch:
        """Raises EngineError if they are corrupt. This instance's own writes, which a peer sends back, are left out.

        `log`: the upstream's shard, if each group has to be atomic also where it has keys of several own shards.
        `seen`: at an active-active peer, the writes that the upstream's own syncs must not bring back.
        """
        if self._barriers:
            if log is not None:
                needs_of(records)
                return self.together([(log, records)])
            self._submit_gathered()
        parts, is_spread = self._splitter.split_noting(records, self._own_node, seen)
        if is_spread and log is not None:
            return self.together([(log, records)])
        batch = Batch()
        if self._holds_drops:
            self.note_drop(dropped_slots(records))
        for shard in compress(self._shards, parts):
            batch.parts_left += 1
            self._submit_records(shard, parts[shard], batch)
        if self._own_node:
            self._begin_deletions(pattern_deletions(records), batch)
        return batch

    def _begin_deletions(self, records: Sequence[bytes], batch: Batch) -> None:
        """Each walks the index in steps. Later records pass it, but its batch is done only at the end."""
        for record in records:
            for shard in compress(self._shards, self._splitter.split(record, self._own_node)):
                batch.parts_left += 1
                (deletions := self._lanes[shard].deletions).append((record, batch))
                self.bytes_in_flight += len(record)
                if len(deletions) == 1:
                    self._step_deletion(shard, 0)

    def _continue_deletion(self, shard: int, cursor: int) -> None:
        deletions = self._lanes[shard].deletions
        if not cursor:
            record, batch = deletions.popleft()
            batch.parts_left -= 1
            self.bytes_in_flight -= len(record)
        if deletions:
            self._step_deletion(shard, cursor)

    def _step_deletion(self, shard: int, cursor: int) -> None:
        record = self._lanes[shard].deletions[0][0]
        payload = codec.encode_control("delete_by_pattern", {"record": record, "cursor": cursor})
        part = _Part(next(self._numbers), _CALL_BYTES, Batch(1), [], payload)
        part.is_deletion = True
        self._submit(shard, part)

    def together(self, checked: list[tuple[int, bytes]]) -> Batch:
        """Apply frames that have all parts of their transactions: pairs of the upstream's shard and of checked records."""
        batch = self._gathered_batch
        self._gathered += checked
        for _, records in checked:
            self.bytes_in_flight += len(records)
            if self._holds_drops:
                self.note_drop(dropped_slots(records))
        if not self._barriers:
            self._submit_gathered()
        return batch

    def _submit_gathered(self) -> None:
        if not self._gathered:
            return
        gathered, batch, self._gathered, self._gathered_batch = self._gathered, self._gathered_batch, [], Batch(1)
        self.bytes_in_flight -= sum(len(records) for _, records in gathered)
        for stamp, parts in self._splitter.merge(gathered, self.repeated):
            if stamp is None:
                batch.parts_left += len(parts)
                for shard, records in parts:
                    self._submit_records(shard, records, batch)
            elif parts:
                barrier = _Part(next(self._numbers), sum(len(records) for _, records in parts), batch, [])
                barrier.together = stamp, dict(parts)
                batch.parts_left += 1
                self._barriers += 1
                self.bytes_in_flight += barrier.size
                for lane in self._lanes:
                    lane.waiting.append(barrier)
                self._pump(0)
        batch.parts_left -= 1

    def note_drop(self, slots: bytes | None) -> None:
        """The next records empty or lack these slots, so they wait until the node no longer serves them."""
        if slots and self._holds_drops:
            self.dropping, self.is_held = self.dropping | int.from_bytes(slots, "little"), True

    def cut(self, records: bytes | memoryview, moving: bytes | None = None) -> Steps:
        """Prepare a slice of a full sync, or of the `moving` slots. For any thread. Raises EngineError.

        This instance's own writes stay in it, because it may have lost them.
        """
        head = _APPLY if moving is None else codec.encode_control("import", {"slots": moving, "records": b""})[:-2]
        if self.seen:
            head = codec.encode_control("apply", {"seen": [*map(list, self.seen)], "records": b""})[:-2]
        step_bytes = min(STEP_BYTES_MAX, max(0, self.message_bytes - len(head) - _BYTES.size))
        return Steps(*self._splitter.steps(records, head, step_bytes), pattern_deletions(records) if self._own_node else ())

    def steps(self, steps: Steps, *, is_sync: bool = True) -> Batch:
        """Apply a slice. A slot move's may fail, and its drops concern only the source."""
        self.note_drop(steps.dropped if is_sync else None)
        batch = Batch(len(steps.calls), may_fail=not is_sync)
        for shard, payload in steps.calls:
            self.slice_bytes += len(payload) * is_sync
            self._submit(shard, _Part(next(self._numbers), len(payload), batch, [], payload, is_step=is_sync))
        self._begin_deletions(steps.pattern_deletions, batch)
        return batch

    def release(self) -> None:
        self.is_held = False
        for shard in range(len(self._lanes)):
            self._pump(shard)

    def resume_paced(self) -> None:
        paced, self.paced = self.paced, set()
        for shard in paced:
            self._pump(shard)

    def everywhere(self, call: WorkerCall, **arguments: object) -> Batch:
        return self.call(self._shards, call, **arguments)

    def call(self, shards: Sequence[int], call: WorkerCall, **arguments: object) -> Batch:
        """Each of these workers executes it after what it was given before."""
        batch, payload = Batch(len(shards), may_fail=call in _MAY_FAIL), codec.encode_control(call, arguments)
        for shard in shards:
            self._submit(shard, _Part(next(self._numbers), _CALL_BYTES, batch, [], payload))
        return batch

    def _submit(self, shard: int, part: _Part) -> None:
        self._submit_gathered()
        self._lanes[shard].waiting.append(part)
        self.bytes_in_flight += part.size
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
            if lane.waiting[0].together:
                return self._pump_barrier(lane.waiting[0])
            if self._logs and lane.waiting[0].size > _CALL_BYTES and self._logs[shard].laggard():
                return self.paced.add(shard)
            part = lane.waiting.popleft()
            lane.sent.append(part)
            self._send(shard, part)

    def _pump_barrier(self, barrier: _Part) -> None:
        if 0 in self.paced or not all(lane.up and not lane.sent and lane.waiting[0] is barrier for lane in self._lanes):
            return
        if self._logs and any(log.laggard() for log in self._logs):
            return self.paced.add(0)
        self._lanes[0].sent.append(barrier)
        self._send(0, barrier)

    def _send(self, shard: int, part: _Part) -> None:
        for message in part.messages(self.message_bytes):
            self._emit(ToWorker(shard, message))

    def _end_barrier(self, barrier: _Part, parts: dict[int, bytes], message: list[bytes]) -> None:
        is_applied = message[-1].startswith(_APPLIED)
        if not is_applied and isinstance(result := read_reply(message), dict):
            if result.get("is_busy"):
                return self.paced.add(0)
            if reason := result.get("no_room"):
                # Applied separately, the parts that fit would show half of the transaction.
                raise ApplyFailed(0, NoRoom(reason))
        batch = barrier.batches[0]
        for shard, lane in enumerate(self._lanes):
            lane.waiting.popleft()
            if not is_applied and shard in parts:
                # It is too large for one transaction.
                lane.waiting.appendleft(_Part(next(self._numbers), len(parts[shard]), batch, [parts[shard]]))
                batch.parts_left += 1
        self.bytes_in_flight -= barrier.size * is_applied
        batch.parts_left -= 1
        self._barriers -= 1
        if not self._barriers:
            self._submit_gathered()
        for shard in self._shards:
            self._pump(shard)

    def answer(self, shard: int, message: list[bytes]) -> WorkerReply | None:
        """Take a worker's reply. Returns None if it only confirms records. Raises ApplyFailed."""
        lane = self._lanes[shard]
        if not lane.sent or frames.request_id_of(message[-2]) != lane.sent[0].number:
            return None
        part = lane.sent.popleft()
        if part.together:
            self._end_barrier(part, part.together[1], message)
            return None
        self.bytes_in_flight -= part.size
        if part.is_step:
            self.slice_bytes -= part.size
        batch, reply = part.batches[0], None
        if not message[-1].startswith(_APPLIED):
            if isinstance(result := read_reply(message), Exception):
                batch.error, result = ApplyFailed(shard, result), {}
                if not batch.may_fail:
                    raise batch.error
            reply = batch.replies[shard] = WorkerReply(**{name: result[name] for name in WorkerReply._fields if name in result})
            if part.is_deletion:
                self._continue_deletion(shard, reply.cursor)
        for batch in part.batches:
            batch.parts_left -= batch.error is None
        if lane.waiting:
            self._pump(shard)
        return reply

    def update(self, snapshot: DirectorySnapshot) -> None:
        for lane, record in zip(self._lanes, snapshot.shards, strict=True):
            lane.up, lane.generation = record.state == "serving" and bool(record.endpoints), record.generation

    def resend(self, shard: int) -> None:
        """Give everything that is not answered to the shard's new worker, in order."""
        lane = self._lanes[shard]
        if lane.up:
            if not self._own_node:
                _join_records(lane.sent)
            for part in lane.sent:
                self._send(shard, part)
        self._pump(shard)

    def forget(self) -> None:
        """Drop the records that are not applied yet. Calls stay: a role change must reach every worker."""
        for lane in self._lanes:
            lane.sent, lane.waiting = (deque(filter(_is_call, parts)) for parts in (lane.sent, lane.waiting))
            lane.deletions.clear()
        self._gathered, self._gathered_batch = [], Batch(1)
        self.slice_bytes = self._barriers = 0
        self.bytes_in_flight = sum(part.size for lane in self._lanes for part in (*lane.sent, *lane.waiting))
        for shard in range(len(self._lanes)):
            self._pump(shard)
