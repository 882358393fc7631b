"""Applies an upstream's records through this instance's workers, whose number may differ from the upstream's.

Records are split by hash slot into jobs (`jobs.py`). Each worker has one queue, and runs its jobs in order:

    records() ────> Records ──────┐
    together() ───> Barrier ──────┤                    at most
    steps() ──────> SyncStep ─────┼─> waiting ── APPLY_PARTS_IN_FLIGHT ──> sent ── answer() ──> done
    call() ───────> Call ─────────┤                                        │  ^
    a pattern ────> DeletionStep ─┘                                        └──┘ resend(), to a new worker

A job that a dead worker has not answered is sent again, because applying records twice changes nothing.
A Barrier stays at the front of all queues until every worker is idle. The worker of shard 0 then commits it.
Frames that arrive meanwhile are gathered, so a busy replica needs fewer transactions.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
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
from .jobs import (
    CALL_BYTES,
    ApplyFailed,
    Barrier,
    Batch,
    Call,
    DeletionStep,
    Job,
    Records,
    SyncStep,
    WorkerReply,
    messages,
)

_BIN_HEAD_BYTES: Final = 5

WorkerCall = Literal[
    "role",
    "nothing",
    "mark",
    "sweep",
    "unmark",
    "mark_seen",
    "sweep_seen",
    "reserve",
    "barrier",
    "import",
    "drop",
    "log_libraries",
]
_MAY_FAIL: Final = ("reserve", "barrier", "import", "drop", "log_libraries")
"""A refusal of these becomes `Batch.error`. Any other one fails the links."""


class Steps(NamedTuple):
    """One message of a full sync or slot move, cut into calls for the workers."""

    calls: list[tuple[int, bytes]]
    """Pairs of a shard of this instance and a payload."""
    dropped: bytes | None
    """The bitmap of the slots that these records flush."""
    pattern_deletions: Sequence[bytes] = ()


@dataclass(slots=True)
class _Queue:
    generation: int = 0
    is_serving: bool = False
    sent: deque[Job] = field(default_factory=deque)
    waiting: deque[Job] = field(default_factory=deque)
    deletions: deque[tuple[bytes, Batch]] = field(default_factory=deque)
    """Queued pattern deletions. Only the first runs, so other records wait for one step at most."""

    def join_sent_records(self) -> None:
        """Join the unanswered records into atomic groups, so that repeating them revives no deleted key."""
        jobs, self.sent = self.sent, deque()
        for job in jobs:
            if isinstance(job, Records) and self.sent and isinstance(last := self.sent[-1], Records):
                last.records += job.records
                last.batches += job.batches
                # The reply to an earlier copy of the first job must not count for both.
                last.size, last.request_id = last.size + job.size, job.request_id
            else:
                self.sent.append(job)
        for job in self.sent:
            if isinstance(job, Records):
                job.records = [join_groups(b"".join(job.records))]


class Applier:
    def __init__(
        self,
        snapshot: DirectorySnapshot,
        context: Context,
        own_node: int = 0,
        logs: Sequence[WatchedLog] = (),
        *,
        holds_drops: bool = False,
    ) -> None:
        """`logs` are the local shards' write logs. A lagging reader of one pauses that shard's jobs."""
        self._logs = logs
        self.paced: set[int] = set()
        """Backpressure: these shards' logs are too full for more records. The caller polls `resume_paced`."""
        self._queues = [_Queue() for _ in snapshot.shards]
        self._shards = range(len(self._queues))
        self._splitter = RecordSplitter(snapshot.slots, len(self._queues))
        self._emit, self._own_node, self._holds_drops = context.emit, own_node, holds_drops
        self._ids = count(1)
        self.bytes_in_flight = 0
        self.slice_bytes = 0
        """How many of the bytes in flight belong to full syncs."""
        self.message_bytes = min(shard.message_bytes or MESSAGE_BYTES_MAX for shard in snapshot.shards)
        """The largest message that every worker accepts."""
        self.dropping = 0
        """In a cluster: the bitmap of the slots that the waiting records will flush."""
        self.is_held = False
        """The workers get nothing until `release`."""
        self.repeated = 0
        """Records up to this stamp may have been applied before the link resumed."""
        self.seen: Sequence[Sequence[int]] = ()
        """Spans (node, first ms, last ms) of writes that this peer has had, and may have deleted since."""
        self._barriers = 0
        self._gathered: list[tuple[int, bytes]] = []
        """Frames that arrived while a `Barrier` job is queued: the upstream's shard, and records."""
        self._gathered_batch = Batch(1)

    @property
    def generations(self) -> list[int]:
        """A number per shard, which changes when the shard's worker is replaced."""
        return [queue.generation for queue in self._queues]

    @property
    def shards(self) -> int:
        return len(self._queues)

    @property
    def is_full(self) -> bool:
        return self.bytes_in_flight - self.slice_bytes > APPLY_BYTES_IN_FLIGHT_MAX

    @property
    def idle(self) -> bool:
        return self.bytes_in_flight == 0

    def records(self, records: bytes, log: int | None = None, seen: Sequence[Sequence[int]] = ()) -> Batch:
        """Queue replicated records for the workers, skipping this instance's own writes. Raises EngineError.

        Passing `log`, the number of the upstream shard, keeps transactions atomic across local shards.
        `seen` lists (node, first ms, last ms) ranges of received writes, whose full-sync copies are skipped.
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
        """Queue deletions by pattern. They run in steps, between later records, and `batch` waits for
        them.
        """
        for record in records:
            for shard in compress(self._shards, self._splitter.split(record, self._own_node)):
                batch.parts_left += 1
                (deletions := self._queues[shard].deletions).append((record, batch))
                self.bytes_in_flight += len(record)
                if len(deletions) == 1:
                    self._step_deletion(shard, 0)

    def _continue_deletion(self, shard: int, cursor: int) -> None:
        deletions = self._queues[shard].deletions
        if not cursor:
            record, batch = deletions.popleft()
            batch.parts_left -= 1
            self.bytes_in_flight -= len(record)
        if deletions:
            self._step_deletion(shard, cursor)

    def _step_deletion(self, shard: int, cursor: int) -> None:
        record = self._queues[shard].deletions[0][0]
        payload = codec.encode_control("delete_by_pattern", {"record": record, "cursor": cursor})
        self._submit(shard, DeletionStep([Batch(1)], CALL_BYTES, payload, request_id=next(self._ids)))

    def together(self, checked: list[tuple[int, bytes]]) -> Batch:
        """Apply frames of complete transactions, given as pairs of upstream shard and verified records."""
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
        gathered, batch, self._gathered, self._gathered_batch = (
            self._gathered,
            self._gathered_batch,
            [],
            Batch(1),
        )
        self.bytes_in_flight -= sum(len(records) for _, records in gathered)
        for stamp, parts in self._splitter.merge(gathered, self.repeated):
            if stamp is None:
                batch.parts_left += len(parts)
                for shard, records in parts:
                    self._submit_records(shard, records, batch)
            elif parts:
                size = sum(len(records) for _, records in parts)
                barrier = Barrier([batch], size, stamp, dict(parts), request_id=next(self._ids))
                batch.parts_left += 1
                self._barriers += 1
                self.bytes_in_flight += barrier.size
                for queue in self._queues:
                    queue.waiting.append(barrier)
                self._pump(0)
        batch.parts_left -= 1

    def note_drop(self, slots: bytes | None) -> None:
        """Hold all jobs until the node has stopped serving these slots, which the next records will empty."""
        if slots and self._holds_drops:
            self.dropping, self.is_held = self.dropping | int.from_bytes(slots, "little"), True

    def cut(self, records: bytes | memoryview, moving: bytes | None = None) -> Steps:
        """Split records of a full sync or of `moving` slots for `steps`. Thread-safe. Raises EngineError.

        This instance's own writes are kept, because it may have lost them.
        """
        if self.seen:
            head = codec.control_head("apply", {"seen": [*map(list, self.seen)]}, "records")
        elif moving is not None:
            head = codec.control_head("import", {"slots": moving}, "records")
        else:
            head = codec.control_head("apply", {}, "records")
        step_bytes = min(STEP_BYTES_MAX, max(0, self.message_bytes - len(head) - _BIN_HEAD_BYTES))
        return Steps(
            *self._splitter.steps(records, head, step_bytes),
            pattern_deletions(records) if self._own_node else (),
        )

    def steps(self, steps: Steps, *, is_sync: bool = True) -> Batch:
        """Queue the result of `cut`. Without `is_sync` it is for a slot move, and a refusal only sets
        `Batch.error`.
        """
        self.note_drop(steps.dropped if is_sync else None)
        batch = Batch(len(steps.calls), may_fail=not is_sync)
        for shard, payload in steps.calls:
            self.slice_bytes += len(payload) * is_sync
            self._submit(
                shard,
                (SyncStep if is_sync else Call)([batch], len(payload), payload, request_id=next(self._ids)),
            )
        self._begin_deletions(steps.pattern_deletions, batch)
        return batch

    def release(self) -> None:
        self.is_held = False
        for shard in self._shards:
            self._pump(shard)

    def resume_paced(self) -> None:
        paced, self.paced = self.paced, set()
        for shard in paced:
            self._pump(shard)

    def everywhere(self, call: WorkerCall, **arguments: object) -> Batch:
        return self.call(self._shards, call, **arguments)

    def call(self, shards: Sequence[int], call: WorkerCall, **arguments: object) -> Batch:
        batch, payload = Batch(len(shards), may_fail=call in _MAY_FAIL), codec.encode_control(call, arguments)
        for shard in shards:
            self._submit(shard, Call([batch], CALL_BYTES, payload, request_id=next(self._ids)))
        return batch

    def _submit(self, shard: int, job: Job) -> None:
        self._submit_gathered()
        self._queues[shard].waiting.append(job)
        self.bytes_in_flight += job.size
        self._pump(shard)

    def _submit_records(self, shard: int, records: bytes, batch: Batch) -> None:
        waiting, size = self._queues[shard].waiting, len(records)
        self.bytes_in_flight += size
        if waiting and isinstance(last := waiting[-1], Records) and last.size + size <= FRAME_BYTES_MAX:
            last.records.append(records)
            last.batches.append(batch)
            last.size += size
            return
        waiting.append(Records([batch], size, [records], request_id=next(self._ids)))
        self._pump(shard)

    def _pump(self, shard: int) -> None:
        queue = self._queues[shard]
        while (
            queue.is_serving
            and queue.waiting
            and len(queue.sent) < APPLY_PARTS_IN_FLIGHT
            and not self.is_held
        ):
            if isinstance(job := queue.waiting[0], Barrier):
                return self._pump_barrier(job)
            if self._logs and job.size > CALL_BYTES and self._logs[shard].laggard():
                return self.paced.add(shard)
            queue.sent.append(queue.waiting.popleft())
            self._send(shard, job)

    def _pump_barrier(self, barrier: Barrier) -> None:
        if 0 in self.paced or not all(
            queue.is_serving and not queue.sent and queue.waiting[0] is barrier for queue in self._queues
        ):
            return
        if self._logs and any(log.laggard() for log in self._logs):
            return self.paced.add(0)
        self._queues[0].sent.append(barrier)
        self._send(0, barrier)

    def _send(self, shard: int, job: Job) -> None:
        for message in messages(job, self.message_bytes):
            self._emit(ToWorker(shard, message))

    def _end_barrier(self, barrier: Barrier, result: object) -> None:
        if isinstance(result, dict):
            if result.get("is_busy"):
                return self.paced.add(0)
            if reason := result.get("no_room"):
                # Applied separately, the parts that fit would show half of the transaction.
                raise ApplyFailed(0, NoRoom(reason))
        batch, is_applied = barrier.batches[0], isinstance(result, dict) and "effective" in result
        for shard, queue in enumerate(self._queues):
            queue.waiting.popleft()
            if not is_applied and (records := barrier.by_shard.get(shard)):
                # The records are too large for one transaction, so each worker applies its own.
                queue.waiting.appendleft(
                    Records([batch], len(records), [records], request_id=next(self._ids))
                )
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
        queue = self._queues[shard]
        if not queue.sent or frames.request_id_of(message[-2]) != queue.sent[0].request_id:
            return None
        job, result = queue.sent.popleft(), read_reply(message)
        if isinstance(job, Barrier):
            self._end_barrier(job, result)
            return None
        self.bytes_in_flight -= job.size
        if isinstance(job, SyncStep):
            self.slice_bytes -= job.size
        batch, reply = job.batches[0], None
        if isinstance(result, Exception):
            batch.error, result = ApplyFailed(shard, result), {}
            if not batch.may_fail:
                raise batch.error
        if "effective" not in result:
            reply = batch.replies[shard] = WorkerReply(
                **{name: result[name] for name in WorkerReply._fields if name in result}
            )
            if isinstance(job, DeletionStep):
                self._continue_deletion(shard, reply.cursor)
        for batch in job.batches:
            batch.parts_left -= batch.error is None
        if queue.waiting:
            self._pump(shard)
        return reply

    def update(self, snapshot: DirectorySnapshot) -> None:
        for queue, record in zip(self._queues, snapshot.shards, strict=True):
            queue.is_serving, queue.generation = (
                record.state == "serving" and bool(record.endpoints),
                record.generation,
            )

    def resend(self, shard: int) -> None:
        """Give everything that is not answered to the shard's new worker, in order."""
        queue = self._queues[shard]
        if queue.is_serving:
            if not self._own_node:
                queue.join_sent_records()
            for job in queue.sent:
                self._send(shard, job)
        self._pump(shard)

    def forget(self) -> None:
        """Drop all queued jobs except `Call`s, because a role change must reach every worker."""
        for queue in self._queues:
            queue.sent, queue.waiting = (
                deque[Job](job for job in jobs if isinstance(job, Call))
                for jobs in (queue.sent, queue.waiting)
            )
            queue.deletions.clear()
        self._gathered, self._gathered_batch = [], Batch(1)
        self.slice_bytes = self._barriers = 0
        self.bytes_in_flight = sum(
            job.size for queue in self._queues for job in (*queue.sent, *queue.waiting)
        )
        for shard in self._shards:
            self._pump(shard)
