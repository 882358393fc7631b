"""What `Relay.step` returns. The process executes the effects in order, and may be killed between any two."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, final

from shmcache.protocol.shm.replication import Completeness, Identity, ReplicationRegion, Word

from .messages import Message, decode
from .succession.ancestry import Ancestry, pack

Lane = Literal["router", "relay"] | int
"""A connection to a peer. Numbers are those for slices. Each keeps the order of its messages."""


class Peer(NamedTuple):
    """Names the connections of one link or slot move."""

    address: str
    number: int


class Caller(NamedTuple):
    route: list[bytes]
    request_id: int
    is_local: bool = False
    has_checksum: bool = False


class Future[T]:
    """A result that a later event brings. The waiting state polls it, and cancels by dropping it."""

    def __init__(self, kind: type[T] | None = None) -> None:
        """`kind`: the result is a reply, which is decoded to this."""
        self._kind, self.is_done = kind, False
        self.result: T | Exception | None = None

    def resolve(self, result: Any) -> None:
        self.result, self.is_done = result if self._kind is None else decode(self._kind, result), True


@final
@dataclass(slots=True)
class ToWorker:
    shard: int
    message: list[bytes]


@final
@dataclass(slots=True)
class Publish:
    message: bytes


@final
@dataclass(slots=True)
class Acknowledge:
    peer: Peer
    data: bytes


@final
@dataclass(slots=True)
class Wake:
    """A worker or gateway thread that waits for an acknowledgement."""

    waiter: int


class Store(NamedTuple):
    identity: Identity
    completeness: Completeness
    ancestry: Ancestry
    upstream_history: int
    contained_history: int

    def write(self, region: ReplicationRegion) -> None:
        region.store_identity(self.identity, self.completeness, pack(self.ancestry))
        region.store(Word.CONTAINED_HISTORY, self.contained_history)
        region.store(Word.UPSTREAM_HISTORY, self.upstream_history)
        # The ancestry holds an unanswered switchover from here on.
        region.store(Word.OFFERED_EPOCH, 0)


class Persist(NamedTuple):
    """Replace the file `ancestry`, in a thread of its own. It ends with `Completed`: None or an OSError."""

    data: bytes
    future: Future[None]


class Connect(NamedTuple):
    """To a peer's relay. Earlier requests to it get no reply."""

    peer: Peer
    endpoint: str


class Subscribe(NamedTuple):
    """To a peer's published messages that begin with one of these prefixes, and to no others."""

    peer: Peer
    prefixes: frozenset[bytes]
    endpoint: str = ""
    """If given, a new connection is made."""


class Disconnect(NamedTuple):
    peer: Peer
    only_slices: bool = False


class Send(NamedTuple):
    peer: Peer
    lane: Lane
    request_id: int
    call: Message


class Ask(NamedTuple):
    """One call to the relay behind a router. It ends with `Completed`, also after a timeout."""

    address: str
    call: Message
    future: Future[Any]


class Run(NamedTuple):
    """Read or prepare a slice in a thread. It ends with `Completed`."""

    work: Callable[[], object]
    future: Future[Any]


class Answer(NamedTuple):
    """`result` is a message or an exception. None stands for the relay's status."""

    caller: Caller
    result: object = None


class Notify(NamedTuple):
    """A call without a reply, over the connection that a replica has made."""

    route: list[bytes]
    call: Message


class SaveLost(NamedTuple):
    """The new primary lacks the own logs from these positions on, or else their records after this stamp."""

    upstream: str
    positions: dict[int, int]
    stamp: int = 0


class Ready(NamedTuple):
    """For the supervisor. If a replica lacks its data, a second one follows once it has them."""

    lacks_data: str = ""
    error: str = ""


ControlEffect = (
    Connect | Subscribe | Disconnect | Send | Store | Persist | Ask | Run | Answer | Notify | SaveLost | Ready
)
Effect = Publish | ToWorker | Acknowledge | Wake | ControlEffect
