"""The jobs that an `Applier` gives to workers, and their results."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from shmcache.protocol.wire import codec, frames

CALL_BYTES: Final = 64
"""The size that a job without records counts for."""
_PIECE_BYTES_MAX: Final = 16 << 20


class ApplyFailed(Exception):
    """A worker has refused a job, for example for lack of memory or because records are corrupt."""

    def __init__(self, shard: int, error: Exception) -> None:
        super().__init__(shard, str(error))
        self.shard, self.reason, self.code = shard, str(error), getattr(error, "code", "")


class WorkerReply(NamedTuple):
    position: int = 0
    stamp: int = 0
    """All of the worker's log records up to this stamp lie before `position`."""
    holds: bool = False
    """Some of the worker's replies to clients wait for replicas."""
    cursor: int = 0
    deleted: int = 0
    done: bool = True


class Batch:
    """The progress of all jobs that one call of the `Applier` has made. After an `error` it is never done."""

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


@dataclass(slots=True, eq=False)
class _Job:
    batches: list[Batch]
    size: int
    request_id: int = field(kw_only=True)


@dataclass(slots=True, eq=False)
class Records(_Job):
    """Records of the upstream's log. Later ones are appended until the job is sent."""

    records: list[bytes]

    @property
    def payload(self) -> bytes:
        return codec.encode_control("apply", {"records": b"".join(self.records)})


@dataclass(slots=True, eq=False)
class Call(_Job):
    """A control call, such as a role change or a step of a slot move."""

    payload: bytes


@dataclass(slots=True, eq=False)
class SyncStep(_Job):
    """Records of a full sync. They have their own limit of bytes in flight."""

    payload: bytes


@dataclass(slots=True, eq=False)
class DeletionStep(_Job):
    """One step of the walk that deletes the keys of a pattern."""

    payload: bytes


@dataclass(slots=True, eq=False)
class Barrier(_Job):
    """Records for several workers that must become visible atomically. The job is in all workers' queues."""

    stamp: int
    by_shard: dict[int, bytes]

    @property
    def payload(self) -> bytes:
        return codec.encode_control("together", {"stamp": self.stamp, "parts": [*self.by_shard.items()]})


Job = Records | Call | SyncStep | DeletionStep | Barrier


def messages(job: Job, message_bytes: int) -> Iterator[list[bytes]]:
    """Encode the job as messages of limited size. Only the last has its request id."""
    payload = job.payload
    if (size := len(payload)) <= message_bytes:
        yield [frames.pack_header(frames.CONTROL, 0, 0, job.request_id), payload]
        return
    step = min(_PIECE_BYTES_MAX, message_bytes - CALL_BYTES)
    for at in range(0, size, step):
        header = frames.pack_header(frames.CONTROL, 0, 0, job.request_id if at + step >= size else 0)
        yield [
            header,
            codec.encode_control("piece", {"at": at, "size": size, "data": payload[at : at + step]}),
        ]
