"""The replication region: what the relay of an instance knows and others need.

The relay writes it. Workers and gateways read from it how far replicas have acknowledged, clients how current a
replica is, and the next relay (after a kill or a warm restart) who it was and how far it had come. It exists only
where there is or was a relay, and lives as long as the data regions.

    offset  size    content
    0       8       magic "SHMCREPL"
    8       4       layout version
    12      4       shards of this instance
    16      48      zero
    64      32 x 8  words, uint64: see `Word`
    320     256     a bit for each worker and gateway thread, which sets it to be woken (`engine/shm/src/acks.rs`)
    576     8192    stamps: for each shard of the upstream, up to which stamp its log is applied here
    8768    262144  acks: 32 replicas x 1024 shards, uint64: log position that the replica has applied.
                    With up to 512 shards, column 512 + shard is 1 + the position that it has fsynced, or 0
    270912  524288  two bodies of 262144: length (4), crc32 (4), JSON of `Identity`, and the ancestry as an
                    appendix (bodies.py); word BODY names the one in force
    795200  8       which of the next two bodies is in force. A region of an earlier release may end before it
    795208  65536   two bodies of 32768: the known replicas, each as [id, name, address, host]

Every word is written whole, by one aligned store. Positions and stamps only grow while a link lasts.
"""

import contextlib
import dataclasses
import json
import os
import secrets
import struct
import time
from dataclasses import dataclass, field
from enum import Enum, IntEnum, auto
from typing import Any, Final, Literal, NamedTuple, Self

from ..._engine import ACKS_LAYOUT, Acks, Pages
from ...errors import InstanceNotFound
from ...limits import KNOWN_REPLICA_BYTES_MAX, REPLICAS_MAX
from ..wire.clocks import now_us
from .bodies import Bodies
from .directory import SHARDS_MAX
from .names import replication_name
from .regions import mapped, opened, taken
from .slot_table import SlotTable

REPLICATION_LAYOUT_VERSION: Final = 1
RELAY_CALLS: Final = frozenset({"apply", "together", "piece", "reserve", "mark", "sweep", "unmark", "mark_seen", "sweep_seen", "delete_by_pattern", "role", "nothing", "barrier", "import", "drop", "log_libraries"})
"""Control calls of a relay to the workers of its instance; the router lets none of them in."""
_MAGIC: Final = b"SHMCREPL"
_HEADER: Final = struct.Struct("<8sII48x")
_SHARDS_AT: Final = 12
_WORDS_AT: Final = 64
_STAMPS_AT: Final = _WORDS_AT + 64 * 8
_ACKS_AT: Final = ACKS_LAYOUT["ROWS_AT"]
_BODIES_AT: Final = _ACKS_AT + REPLICAS_MAX * SHARDS_MAX * 8
BODY_BYTES: Final = 1 << 18
_BYTES: Final = _BODIES_AT + 2 * BODY_BYTES
_KNOWN_BYTES: Final = 1 << 15
_KNOWN_END: Final = _BYTES + 8 + 2 * _KNOWN_BYTES
assert 8 + REPLICAS_MAX * (KNOWN_REPLICA_BYTES_MAX + 2) <= _KNOWN_BYTES

Role = Literal["primary", "replica"]


class Word(IntEnum):
    """Places of the words."""

    BODY = 0
    """Grows with each stored identity. The lowest bit says which body is in force."""
    IS_REPLICA = ACKS_LAYOUT["IS_REPLICA"]
    EPOCH = 2
    CURRENT_AS_OF_MS = 3
    """A replica holds all that its upstream had written until then (unix ms of this host)."""
    UPSTREAM_SHARDS = 4
    """Of the primary, however many replicas are between; 0: not known yet."""
    REPLICAS_GOOD = 5
    """Replicas that are connected and not further behind than the limit."""
    REPLICAS_KNOWN = ACKS_LAYOUT["REPLICAS_KNOWN"]
    """Replicas that count for quorum and all."""
    FORWARD_WRITES = 7
    REPLICAS_NEEDED = 8
    """One more than must be good for a write to be taken; 0: what the instance was started with."""
    REPLICAS_SILENCE_MS = 9
    """After which a replica is not good any more; 0: none are needed."""
    STALE_MARKS = 10
    """A promotion has interrupted a full sync. Entries that it had marked ignore some records, until another full sync.
    A node of a cluster that has lost some of its shards sets it, too."""
    STANDBY_ROWS = ACKS_LAYOUT["STANDBY_ROWS"]
    """Of a cluster node: a bit for each row of acks that must have a write, and the bits below. 0 outside of a cluster."""
    UPSTREAM_COORDINATES = 12
    """1, without which clients of 0.2.0 would split forwarded cross-shard commands. Stored before UPSTREAM_SHARDS."""
    # Earlier releases may have left a value in word 13.
    UPSTREAM_IS_SPREAD = 20
    """1 if the primary's slot table is spread. Stored before UPSTREAM_SHARDS."""
    FULL_SYNCS = ACKS_LAYOUT["FULL_SYNCS"]
    """Grows by 1 before the first record of a full or partial sync, and after its last: odd while `Identity.syncing`."""
    OFFLINE_ROWS = ACKS_LAYOUT["OFFLINE_ROWS"]
    """A bit for each row of acks that WAIT does not count: it is free, or its replica is silent, syncing or a read replica."""
    OFFERED_EPOCH = 24
    """The epoch of an unanswered switchover that an earlier release has left. It also used word 25."""
    UPSTREAM_HISTORY = 26
    """The history that a replica follows or syncs from. Stored after FULL_SYNCS, and before the data change."""
    CONTAINED_HISTORY = 27
    """The previous UPSTREAM_HISTORY, if the current one has all its writes that arrived here; else 0. Stored before that."""
    PAUSE = ACKS_LAYOUT["PAUSE"]
    """A `Pause`: its end in ms (48 bits), the expected replicas (8), and the available ones (8). 0: none."""
    WORKERS_NEEDED_UNTIL_MS = 23
    """Until then, on the monotonic clock, a stopping worker keeps applying records. The relay renews it."""
    LINK_DOWN = 28
    """1 at a replica that does not follow its upstream, or is in a sync."""
    REFUSES_STALE = 29
    """1 with `replica-serve-stale-data no`. A gateway stores it."""
    EPOCH_BEGAN_US = 18
    """When EPOCH last changed, on the monotonic clock."""
    CATCHES_UP = 19
    """1 from the start of an active-active peer until its relay has the other peers' data. Workers serve nothing meanwhile."""
    HAS_EVICTED = ACKS_LAYOUT["HAS_EVICTED"]
    """1 if an active-active peer may lack keys because of evictions, as its version vector says."""
    PEERS_KNOWN_MS = ACKS_LAYOUT["PEERS_KNOWN_MS"]
    """The instance has all that its active-active peers wrote until then."""


class Pause(NamedTuple):
    """During a planned restart, writes are delayed if they need more replicas than are available."""

    until: float = 0.0
    """On the monotonic clock."""
    expected: int = 0
    """It ends when so many are available. It does not concern writes that need more."""


class Completeness(Enum):
    """Whether an instance's data are a complete copy (`ReplicationRegion.completeness`)."""

    COMPLETE = auto()
    SYNCING = auto()
    """A sync has begun and not ended. The data must not be saved, followed or elected."""
    MIXED = auto()
    """An operator has promoted an unfinished sync, or a node has lost a shard. Only a full sync makes it a replica again."""


FSYNCS_AT: Final = ACKS_LAYOUT["FSYNCS_AT"]
"""The first column of fsyncs, and so the largest number of shards that can have them."""
IN_CLUSTER: Final = 1 << 62
STANDBY_ABSENT: Final = ACKS_LAYOUT["STANDBY_ABSENT"]
"""A standby has no row: nothing counts as acknowledged."""


@dataclass(frozen=True, slots=True)
class Fork:
    """Where an instance left its upstream's history to become a primary."""

    history: int
    """Of the former upstream."""
    epoch: int
    """With which it was promoted."""
    positions: dict[int, int]
    """Upstream's shard -> log position up to which everything was applied."""
    heads: dict[int, int]
    """Own shard -> own log position at that moment: the same state."""
    exact: bool = False
    """As in `Followed`."""


@dataclass(frozen=True, slots=True)
class Followed:
    """How far another instance's logs are applied here."""

    history: int
    positions: dict[int, int]
    exact: bool = False
    """The data contain nothing beyond the positions. Otherwise the positions are only a lower bound."""
    is_spread: bool = False
    """Of the other instance's slot table."""


INDIRECT: Final = "indirect"
"""Key in `Identity.followed` of a chained replica: its positions in the logs of the primary behind its upstream."""


@dataclass(frozen=True, slots=True)
class Identity:
    """Who an instance is to other instances. Outlives its processes, as the data do."""

    replica_id: str
    history: int
    """Names the lineage of this instance's own logs: a new one when what is in them no longer leads to the data
    (a start without data, a full copy from elsewhere)."""
    role: Role = "primary"
    epoch: int = 1
    upstream: str = ""
    """Of a replica: its primary's address."""
    followed: dict[str, Followed] = field(default_factory=dict)
    """By address."""
    syncing: bool = False
    """A full copy was begun and is not complete: the data are no state of anyone."""
    fork: Fork | None = None
    fence: str = ""
    """Left by earlier releases: the addresses of former primaries that have not answered yet, a line each."""
    configured: str = ""
    """The option `replica_of` at the last start: a changed one is obeyed, the same one does not undo what was done live."""
    relay_endpoint: str = ""
    log_endpoint: str = ""
    """Where other instances reach this relay."""


def new_identity() -> Identity:
    """Of an instance that starts without a past."""
    return Identity(secrets.token_hex(8), secrets.randbits(63))


def _int_keys(table: dict[str, int]) -> dict[int, int]:
    return {int(key): value for key, value in table.items()}


def _unpack_identity(data: dict[str, Any]) -> Identity:
    data["followed"] = {
        address: Followed(item["history"], _int_keys(item["positions"]), item.get("exact", False), item.get("is_spread", False))
        for address, item in data["followed"].items()
    }
    if data["fork"] is not None:
        fork = data["fork"]
        data["fork"] = Fork(
            fork["history"], fork["epoch"], _int_keys(fork["positions"]), _int_keys(fork["heads"]), fork.get("exact", False)
        )
    return Identity(**data)


def _ack_at(row: int, shard: int) -> int:
    return _ACKS_AT + 8 * (SHARDS_MAX * row + shard)


class ReplicationRegion:
    """A view of an instance's replication region."""

    def __init__(self, instance: str, fd: int, *, writable: bool = False) -> None:
        """Map an open descriptor, which stays the caller's. Raises InstanceNotFound, LayoutMismatch."""
        whose = f"the replication region of instance {instance!r}"
        has_known = os.fstat(fd).st_size >= _KNOWN_END
        self._map = mapped(fd, _MAGIC, REPLICATION_LAYOUT_VERSION, _BYTES, whose, "start with --cold", writable=writable)
        self._bodies = Bodies(self._map, _WORDS_AT + 8 * Word.BODY, _BODIES_AT, BODY_BYTES)
        self._known = Bodies(self._map, _BYTES, _BYTES + 8, _KNOWN_BYTES) if has_known else None
        self.shards = _HEADER.unpack(self._map[: _HEADER.size])[2]

    @classmethod
    def open(cls, instance: str, *, writable: bool = False) -> Self:
        """Raises InstanceNotFound if the instance has no relay, LayoutMismatch."""
        absent = f"instance {instance!r} has no replication (no relay ever ran)"
        with opened(replication_name(instance), absent, writable=writable) as fd:
            return cls(instance, fd, writable=writable)

    @classmethod
    def take(cls, instance: str, shards: int, *, gid: int = -1) -> Self:
        """The relay's own view: the region as an earlier relay left it, or a new one with a new identity.

        Raises NoSpace, LayoutMismatch.
        """
        def form(region: Pages) -> None:
            region.write(0, _HEADER.pack(bytes(8), REPLICATION_LAYOUT_VERSION, shards))

        with taken(replication_name(instance), _MAGIC, _BYTES, gid, "the replication region", form) as fd:
            # A full /dev/shm must not stop the relay of an upgraded instance.
            with contextlib.suppress(OSError):
                os.posix_fallocate(fd, 0, _KNOWN_END)
            region_ = cls(instance, fd, writable=True)
        if region_.identity() is None:
            region_.store_identity(new_identity())
        return region_

    @classmethod
    def reshard(cls, instance: str, shards: int) -> None:
        """The data have moved to other shards: positions in its own logs mean nothing any more. Its role, and how far it follows others, stay."""
        try:
            cls.open(instance).close()
        except InstanceNotFound:
            return
        region = cls.take(instance, shards)
        identity = region.identity()
        assert identity is not None
        region.store_identity(dataclasses.replace(identity, history=secrets.randbits(63), fork=None))
        for row in range(REPLICAS_MAX):
            region.clear_row(row)
        region._map.write(_SHARDS_AT, struct.pack("<I", shards))
        region.close()

    def word(self, word: Word) -> int:
        return self._map.load(_WORDS_AT + 8 * word)

    def replicas_needed(self) -> tuple[int, int] | None:
        """How many must be good for a write to be taken, and after which silence in ms one is not; None if no relay has said so."""
        count = self.word(Word.REPLICAS_NEEDED)
        return (count - 1, self.word(Word.REPLICAS_SILENCE_MS)) if count else None

    def pause(self) -> Pause:
        word = self.word(Word.PAUSE)
        return Pause((word >> 16) / 1000, word >> 8 & 0xFF)

    def store_pause(self, pause: Pause, available: int) -> None:
        self.store(Word.PAUSE, pause.expected and int(pause.until * 1000) << 16 | pause.expected << 8 | available)

    def guards(self, *words: Word) -> list[tuple[Pages, int, int]]:
        """Where a client's view of the region has these words, for `_engine.Dispatcher`, and what they are."""
        return [(self._map, _WORDS_AT + 8 * word, self.word(word)) for word in words]

    def store(self, word: Word, value: int) -> None:
        self._map.store(_WORDS_AT + 8 * word, value)

    def stamp(self, shard: int) -> int:
        """Up to which stamp the writes of this shard of the primary are applied here."""
        return self._map.load(_STAMPS_AT + 8 * shard)

    def upstream_history(self) -> int:
        """0 at a primary, and at a replica that has not reached its upstream yet."""
        return self.word(Word.UPSTREAM_HISTORY) if self.word(Word.IS_REPLICA) else 0

    @property
    def needs_workers(self) -> bool:
        """Whether an upstream may wait for records that this replica has yet to apply."""
        return time.monotonic() * 1000 < self.word(Word.WORKERS_NEEDED_UNTIL_MS)

    def count_empty_sync(self) -> None:
        """Readers of the logs then treat what follows as other data."""
        self.store(Word.FULL_SYNCS, self.word(Word.FULL_SYNCS) + 2)

    def upstream_table(self) -> SlotTable:
        """Of the primary; without shards until the relay's handshake."""
        return SlotTable(self.word(Word.UPSTREAM_SHARDS), self.word(Word.UPSTREAM_IS_SPREAD) != 0)

    def store_stamp(self, shard: int, stamp: int) -> None:
        self._map.store(_STAMPS_AT + 8 * shard, stamp)

    def clear_stamps(self) -> None:
        """Nothing is known of the upstream's logs any more: whoever waits for a write of its own goes on waiting."""
        used_bytes = len(self._map[_STAMPS_AT:_ACKS_AT].rstrip(b"\0"))
        for shard in range(-(-used_bytes // 8)):
            self.store_stamp(shard, 0)

    def acks(self, *, is_in_cluster: bool) -> Acks:
        """The engine's view of the acknowledgements. The region must be writable."""
        return Acks(self._map, is_in_cluster)

    def store_ack(self, row: int, shard: int, position: int) -> None:
        self._map.store(_ack_at(row, shard), position)

    def clear_row(self, row: int) -> None:
        """No replica has this row any more."""
        self._map.write(_ack_at(row, 0), bytes(8 * SHARDS_MAX))

    def known_replicas(self) -> list[list[str]]:
        return (self._known.read() or []) if self._known else []

    def store_known_replicas(self, rows: list[list[str]]) -> None:
        if self._known:
            # JSON needs up to 12 bytes for a character, and a row has four texts.
            most = KNOWN_REPLICA_BYTES_MAX
            self._known.write([row if len(json.dumps(row)) <= most else [text[: most // 50] for text in row] for row in rows])

    def identity(self) -> Identity | None:
        """As stored last; None if there is none (or the region is damaged)."""
        found = self._bodies.read()
        return None if found is None else _unpack_identity(found)

    def ancestry(self) -> bytes:
        """Empty if an earlier release has stored the identity."""
        return self._bodies.appendix()

    def completeness(self) -> Completeness:
        """The one test of whether the data are complete."""
        if (identity := self.identity()) is not None and identity.syncing:
            return Completeness.SYNCING
        return Completeness.MIXED if self.word(Word.STALE_MARKS) else Completeness.COMPLETE

    def store_identity(self, identity: Identity, completeness: Completeness | None = None, ancestry: bytes | None = None) -> None:
        """With a `completeness`, also the words that repeat both. After a kill in between, it is the former or the new one."""
        if completeness in (Completeness.COMPLETE, Completeness.MIXED):
            self.store(Word.STALE_MARKS, completeness is Completeness.MIXED)
        self._bodies.write(dataclasses.asdict(identity), self.ancestry() if ancestry is None else ancestry)
        if completeness is None:
            return
        if (syncs := self.word(Word.FULL_SYNCS)) % 2 != identity.syncing:
            self.store(Word.FULL_SYNCS, syncs + 1)
        if self.word(Word.EPOCH) != identity.epoch:
            self.store(Word.EPOCH_BEGAN_US, now_us())
        self.store(Word.EPOCH, identity.epoch)
        self.store(Word.IS_REPLICA, identity.role == "replica")

    def close(self) -> None:
        """Nothing to release: the mapping ends with its last reference."""
