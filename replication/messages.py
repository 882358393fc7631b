"""The calls that a relay takes and sends, and their replies (docs/internals/replication.md).

On the wire each is a map of its fields. Unknown fields are ignored, and those that another release may lack
have defaults. The handshake refuses a release that is too old.
"""

from dataclasses import KW_ONLY, dataclass, fields, is_dataclass
from typing import Annotated, Any, ClassVar, dataclass_transform

from pydantic import ConfigDict, Field, InstanceOf, StrictBytes, ValidationError

from shmcache.errors import ProtocolError
from shmcache.limits import RELAY_TEXT_CHARS_MAX, SLICE_BYTES
from shmcache.protocol.releases import OLDER
from shmcache.protocol.shm.directory import SHARDS_MAX, SLOTS
from shmcache.protocol.shm.replication import Followed, Fork
from shmcache.protocol.wire.moves import MoveReport

from .succession.ancestry import U32, U64, Address, Members, Name, Term, Terms, adapter
from .succession.rules import Copy, Meeting
from .succession.seen import Seen

Shard = Annotated[int, Field(ge=0, lt=SHARDS_MAX)]
Slot = Annotated[int, Field(ge=0, lt=SLOTS)]
Text = Annotated[str, Field(max_length=RELAY_TEXT_CHARS_MAX)]
Bitmap = Annotated[StrictBytes, Field(min_length=SLOTS // 8, max_length=SLOTS // 8)]
CALLS: dict[str, type["Message"]] = {}


@dataclass_transform()
class Message:
    """Each subclass is a frozen dataclass. One with a `call` is a request of that name."""

    __pydantic_config__ = ConfigDict(alias_generator=lambda name: name.rstrip("_"))
    CALL: ClassVar[str]

    def __init_subclass__(cls, call: str = "") -> None:
        dataclass(frozen=True)(cls)
        if call:
            cls.CALL, CALLS[call] = call, cls


def encode(value: Any) -> Any:
    """As a control call carries it: keys are strings, and optional fields without a value are absent."""
    if is_dataclass(value):
        present = (one.name for one in fields(value) if not one.default is getattr(value, one.name) is None)
        return {name.rstrip("_"): encode(getattr(value, name)) for name in present}
    if isinstance(value, tuple) and value and is_dataclass(value[0]):
        return [*map(encode, value)]
    return {str(key): item for key, item in value.items()} if isinstance(value, dict) else value


def decode[T](kind: type[T], value: object) -> T | Exception:
    """An error reply stays what it is, and a malformed message becomes a ProtocolError."""
    try:
        return value if isinstance(value, Exception) else adapter(kind).validate_python(value)
    except ValidationError as error:
        first = error.errors()[0]
        where = ".".join(map(str, (getattr(kind, "CALL", kind.__name__), *first["loc"])))
        return ProtocolError(f"malformed message: {where[:80]!r}: {first['msg']}")


def _check_positions(*tables: dict[int, int]) -> None:
    if any(
        isinstance(decode(dict[Shard, U64], one), Exception) or {*one} != {*range(len(one))} for one in tables
    ):
        raise ValueError("each shard needs one log position")


# --- the handshake ----------------------------------------------------------------------------------
class Locate(Message, call="replication"):
    """To a router."""


class Endpoints(Message):
    relay: Text
    log: Text


class Hello(Message, call="hello"):
    name: Text
    router: Text
    replica: Text
    history: U64
    epoch: U32
    merge: bool
    node: U32 = 0
    log: U32 = 1
    """The newest version of log records that the sender knows."""
    host: Text | None = None
    """A digest of where the sender runs. Unlike its id, it is the same after a cold start."""
    read_replica: bool = False
    followed: Followed | None = None
    data: Copy | None = None
    """If both sides have an ancestry, it decides instead of `epoch`."""
    release: U32 = OLDER
    libraries: Text | None = None
    """The digest of a replica's function libraries."""


class Welcome(Message):
    instance: Text
    replica_id: Text
    history: U64
    epoch: U32
    role: Text
    syncing: bool
    shards: Annotated[int, Field(gt=0)]
    slots: list[Annotated[list[Slot], Field(min_length=3, max_length=3)]]
    """[[first, last, shard], ...]"""
    heads: dict[int, int]
    oldest: dict[int, int]
    fork: Fork | None
    """Where it left the history of the sender of `Hello`, or the history that both followed."""
    router: Text
    node: U32
    backlog: bool = False
    """It answers `GetBacklog`, and syncs single slots (siblings.py)."""
    entries: tuple[U64, ...] = ()
    terms: Terms | None = None
    members: Members = ()
    current_ms: U64 | None = None
    """See `Word.CURRENT_AS_OF_MS`."""
    release: U32 = OLDER
    seen: Seen | None = None
    """Of an active-active peer, for another one."""
    is_catching_up: bool | None = None

    def __post_init__(self) -> None:
        tables = self.heads, self.oldest, (self.fork or self).heads
        _check_positions(*tables, self.fork.positions if self.fork else {})
        if {*map(len, tables)} != {self.shards} or any(first > last for first, last, _ in self.slots):
            raise ValueError("its positions or slots do not match its shards")

    @property
    def is_spread(self) -> bool:
        """See `SlotTable`."""
        return len(self.slots) > self.shards


class GetBacklog(Message, call="backlog"):
    history: U64
    shard: Shard
    start: U64
    end: U64


class Missed(Message):
    records: StrictBytes
    position: U64


class GetLineage(Message, call="lineage"):
    path: list[Text]
    """The ids of the instances that have passed the call on."""
    patience_ms: U32


class Ancestors(Message):
    ids: list[Text]
    epoch: U32 | None = None
    """Only a primary names it."""
    is_blank: bool = False
    """The sender is a replica by its options, and has no ancestry."""
    has_heir: bool = False
    """One of them follows such an instance, and will end a cycle by taking over."""


# --- gaps and slices --------------------------------------------------------------------------------
class Piece(Message):
    """A reply with the bytes `from_` an offset of `size` (pieces.py)."""

    _: KW_ONLY
    records: StrictBytes | InstanceOf[memoryview] | None = None
    from_: U64 = 0
    size: U64 = 0


class Fetch(Message, call="fetch"):
    shard: Shard
    position: U64
    most: U64
    from_: U64 = 0


class Fetched(Piece):
    frame: tuple[Shard, U32, U64, U64, U64, U64, U64, U64, U64, StrictBytes] | None


class GetSlice(Message):
    """A slice may be requested again, because a reply may be lost."""

    _: KW_ONLY
    shard: Shard
    number: U64
    from_: U64 = 0
    next: U64 = 0
    """All slices before this one have arrived."""
    most: U64 = SLICE_BYTES
    """The wanted size."""


class GetSyncSlice(GetSlice, call="slice"):
    replica: Text
    copy: U64
    history: U64 | None = None
    flushes: bool = False
    slots: Bitmap | None = None
    position: U64 | None = None
    """With `slots`: see `PartialSync`."""


class Slice(Piece):
    _: KW_ONLY
    done: bool
    run: U64 = 0
    permille: U32 | None = None
    uncompressed: U64 | None = None
    bytes_: U64 | None = None
    checksum: U64 | None = None


class SyncSlice(Slice):
    position: U64
    last_stamp: U64
    head: U64 | None = None
    unserved: Bitmap | None = None


# --- beside the log ---------------------------------------------------------------------------------
class GetArrivals(Message, call="arrivals"): ...


class Arrived(Message):
    """A replica's state. It holds for each instance that has applied that replica's logs up to `ends`."""

    stamps: Annotated[list[U64], Field(max_length=SHARDS_MAX)]
    """By shard of the primary: the stamp up to which all its writes are there."""
    current_as_of_ms: U64
    ends: dict[Shard, U64]
    is_spread: bool = False
    followed: Followed | None = None
    """Its positions in the primary's logs, if it follows the primary directly."""
    history: U64 | None = None
    """Of `ends`. A connection can reach another instance than at its handshake."""

    def __post_init__(self) -> None:
        _check_positions(self.followed.positions if self.followed else {})


class GetDigests(Message, call="digests"):
    shard: Shard
    now_ms: U64
    keys_only: bool = False


class GetEntries(GetDigests, call="entries"):
    _: KW_ONLY
    slots: Bitmap
    most: U32


class GetLargeKeys(Message, call="large_keys"):
    shard: Shard
    cursor: U64


# --- roles ------------------------------------------------------------------------------------------
class Replicate(Message, call="replicate"):
    primary: Text = ""


class Promote(Message, call="promote"):
    """From an operator, or from the primary in a switchover."""

    needs_complete: bool | None = None
    epoch: U32 = 0
    detaches: bool | None = None
    """REPLICAOF NO ONE: an upstream that answers keeps its role."""


class Detach(Message, call="detach"):
    """To the upstream of such a replica. Any reply shows that it runs, also a refusal."""

    replica: Text
    instance: Text
    """As in `Split`."""
    patience_ms: U32


class SwitchTo(Message, call="switchover"):
    to: Text


class Confirm(Message, call="confirm"):
    """Before a replica obeys `Promote`, which may have been cancelled since it was sent."""

    replica: Text
    epoch: U32
    followed: Followed | None = None


class Confirmed(Message):
    is_valid: bool
    term: Term | None = None
    replica: Text = ""
    """The primary's own id."""


class Promoted(Message, call="promoted"):
    replica: Text
    epoch: U32


class Announce(Message, call="announce"):
    replica: Text
    router: Address
    address: Address
    """Where the sender has sent it."""
    terms: Terms


class Announced(Message):
    name: Name
    epoch: U32
    members: Members
    meeting: Meeting | None = None
    """Only from a primary."""
    replica: Text = ""
    other_ms: U64 = 0
    """From a replica of another primary: when its data were last current, by that one's clock."""


class NeedReplicas(Message, call="need_replicas"):
    replicas: U32
    silence_ms: U64


class Forget(Message, call="forget"):
    replica: Text


# --- in a cluster -----------------------------------------------------------------------------------
class GetReport(Message, call="cluster"):
    wants_stamp: bool


class Absence(Message, call="absence"):
    """To an upstream, around a planned restart. The first is answered when no write awaits the sender."""

    replica: Text
    is_over: bool


class Goodbye(Message, call="stopping"): ...


class GetServed(Message, call="served"): ...


class Served(Message):
    slots: Bitmap
    ends: dict[Shard, U64]
    history: U64 | None = None


class BeginMove(Message, call="move_begin"):
    attempt: Text
    release: U32 = OLDER


class MoveBegun(Message):
    shards: Annotated[list[Shard], Field(min_length=1)]
    libraries: Text | None
    entries: Annotated[int, Field(ge=0, lt=1 << 63)] = 0


class GetMoveSlice(GetSlice, call="move_slice"):
    attempt: Text


class MoveSlice(Slice):
    is_current: bool
    keys: U32
    stamp: U64


class ReportMove(Message, call="move_report"):
    attempt: Text
    report: MoveReport
    libraries: Text | None


class SaveMove(Message, call="move_save"):
    attempt: Text


def prepare_role_changes() -> None:
    """Building a validator takes 1 to 3 ms, and the first switchover would do that while writes pause."""
    for kind in SwitchTo, Promote, Confirm, Confirmed, Promoted, Announce, Announced:
        adapter(kind)
