"""What `Relay.step` takes."""

from dataclasses import dataclass
from typing import Any, NamedTuple, final

from shmcache.protocol.shm.directory import DirectorySnapshot

from .effects import Caller, Future, Peer
from .messages import Message


@final
@dataclass(slots=True)
class Tick:
    """At `Relay.due_at`, after the messages that have arrived by then."""

    unix_s: float
    lease_age_us: int = 0
    """For how long another primary may have taken writes. Heartbeats are dated back by it."""


@final
@dataclass(slots=True)
class Written:
    """A worker has rung the relay."""


@final
@dataclass(slots=True)
class Published:
    peer: Peer
    message: bytes


@final
@dataclass(slots=True)
class Acknowledged:
    route: list[bytes]
    data: bytes


@final
@dataclass(slots=True)
class WorkerReplied:
    shard: int
    message: list[bytes]


class WorkerConnected(NamedTuple):
    shard: int


class WorkersChanged(NamedTuple):
    snapshot: DirectorySnapshot


class Called(NamedTuple):
    caller: Caller
    call: Message


class Completed(NamedTuple):
    future: Future[Any]
    result: object


class Notified(NamedTuple):
    peer: Peer
    call: Message


class Replied(NamedTuple):
    """The sender of the request decodes `result`, because only it knows the type."""

    peer: Peer
    request_id: int
    result: object


class Corrupted(NamedTuple):
    """A reply has failed its checksum. The connection works."""

    peer: Peer
    is_slice: bool


class Unreachable(NamedTuple):
    """The endpoint is invalid, or its key is unknown."""

    peer: Peer
    reason: str


class Started(NamedTuple):
    relay_endpoint: str
    log_endpoint: str


class Restarting(NamedTuple):
    is_absent: bool
    """A worker or this relay is about to stop, or a worker has not returned yet."""
    pauses_writes: bool = False
    """This relay is about to stop, and its successor will have to meet the replicas again."""


class Stopping(NamedTuple):
    is_drained: bool


PeerEvent = Replied | Corrupted | Unreachable
ControlEvent = (
    PeerEvent
    | WorkerConnected
    | WorkersChanged
    | Called
    | Completed
    | Notified
    | Started
    | Restarting
    | Stopping
)
Event = Tick | Written | Published | Acknowledged | WorkerReplied | ControlEvent
