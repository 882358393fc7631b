"""The cluster region: a node's primary lease, and what its agent must not forget.

Only the agent writes it. It lives as long as the data regions, so a restarted worker obeys the lease.

    offset  size    content
    0       8       magic "SHMCCLUS"
    8       4       layout version
    12      4       zero
    16      8       the offset of CLOCK_BOOTTIME in the latest server's time namespace, modulo 2^64
    24      40      zero
    64      64 x 8  words, uint64: see `Word`
    576     2048    the slots that this node serves, as bits (`slot_owners.bitmap_of`)
    2624    1048576 two bodies (bodies.py) with a `Memory`

Times are microseconds of CLOCK_BOOTTIME, which also counts while the host is suspended. They are those of the
server's time namespace.
"""

import struct
import time
from contextlib import closing
from dataclasses import dataclass, field, fields
from enum import IntEnum
from typing import Any, Final, Self

from ..._engine import CUTOVER_AT, LEASE_EPOCH_AT, LEASE_UNTIL_AT, SERVED_SERIAL_AT, SERVED_SLOTS_AT, Pages
from ...errors import InstanceNotFound, LayoutMismatch
from ..wire.clocks import own_offsets
from ..wire.membership import NodeRecord, Orders, SetState, name_of
from ..wire.moves import MoveOrders, MoveProgress, Moves
from ..wire.slot_owners import ALL_SLOTS, Served, SlotOwners
from .bodies import Bodies
from .directory import clock_lead_of
from .names import cluster_name
from .regions import mapped, opened, taken

CLUSTER_LAYOUT_VERSION: Final = 2
FOREVER_US: Final = 1 << 62
_MAGIC: Final = b"SHMCCLUS"
_HEADER: Final = struct.Struct("<8sI")
_BOOT_OFFSET_AT: Final = 16
_WORDS_AT: Final = 64
_BODIES_AT: Final = SERVED_SLOTS_AT + 2048
_BODY_BYTES: Final = 1 << 19
"""The most nodes and sets, with the longest names, need about 300 KB."""
_BYTES: Final = _BODIES_AT + 2 * _BODY_BYTES


def boot_us() -> int:
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000


class Word(IntEnum):
    """Places of the words. The first eight share a cache line."""

    LEASE_UNTIL_US = (LEASE_UNTIL_AT - _WORDS_AT) // 8
    """Until when the workers may write; 0 on a replica."""
    LEASE_EPOCH = (LEASE_EPOCH_AT - _WORDS_AT) // 8
    SERVED_SERIAL = (SERVED_SERIAL_AT - _WORDS_AT) // 8
    """0 until the node is sharded: it serves all slots. Then it grows by 1 before and after each change of
    the served slots, and ends even."""
    CUTOVER = (CUTOVER_AT - _WORDS_AT) // 8
    """1 while the node serves less than its set owns, or may own slots that it does not know of yet."""
    BODY = 8
    ORDERS = 9
    """The serial of `Memory.orders`."""
    PROMISE_UNTIL_US = 10
    """Until when this node has promised not to write."""
    ETCD_CONTACT_US = 11
    """When etcd last answered."""
    PRIMARY_CONTACT_US = 12
    """When the primary last renewed its lease with this node."""
    AGENT_RAN_US = 13
    """When the agent last made a decision."""
    LEASE_ENDED_US = 16
    """When the latest lease ended, if `LEASE_UNTIL_US` no longer says so."""


@dataclass(frozen=True, slots=True)
class Pending:
    """A put whose outcome is not known."""

    state: SetState
    sent_us: int
    """It has not taken effect before: when it was first sent, or when a later read that lacked it began."""


@dataclass(slots=True)
class Memory:
    """What an agent stores before it acts on it, and what observers read."""

    cluster: str = ""
    cluster_id: str = ""
    set: str = ""
    node: NodeRecord = field(default_factory=NodeRecord)
    """This node. Its incarnation is 0 until it has registered."""
    nodes: dict[str, NodeRecord] = field(default_factory=dict)
    """All nodes of the cluster by name, as etcd last had them."""
    state: SetState = field(default_factory=SetState)
    """The newest that this node has seen."""
    owners: SlotOwners = field(default_factory=SlotOwners)
    """The newest that this node has seen. It serves a part of its set's slots while a move ends."""
    moves: Moves = field(default_factory=Moves)
    """The newest that etcd has had."""
    move_orders: MoveOrders = field(default_factory=MoveOrders)
    move_progress: MoveProgress = field(default_factory=MoveProgress)
    other_sets: dict[str, SetState] = field(default_factory=dict)
    """By name: the newest that etcd has had (cluster/other_sets.py)."""
    addresses: dict[str, list[str]] = field(default_factory=dict)
    """By host name: the last known IP addresses (server/common/network/node_addresses.py)."""
    pending: Pending | None = None
    heartbeat_us: int = 0
    """`Pending.sent_us` of this node's latest successful put."""
    ready_epoch: int = 0
    """The epoch in which all workers are known to be primaries."""
    epoch_min: int = 0
    """The epoch in etcd when the server started. An operator may have replaced this node meanwhile."""
    ran_outside: bool = False
    """The data were served outside this set, and the node has neither led nor followed since."""
    followed_fork: int = 0
    """`SetState.fork_stamp` when the node last led or followed. etcd may not list it yet."""
    orders: Orders = field(default_factory=Orders)
    is_superseded: bool = False
    """Another server has registered under this node's name. This one takes no further part."""
    etcd_error: str = ""
    """Why etcd cannot be used at present."""
    write_error: str = ""
    """Why writes fail on this node, even with a lease."""
    failovers: int = 0
    """Changes of the primary that this node has seen."""
    planned_failovers: int = 0
    lost_writes: int = 0
    """Writes that this node took as a primary and that its successors never received."""
    failover_ms: int = 0
    """This node's `failover_after`."""
    latest: dict[str, dict[str, Any]] = field(default_factory=dict)
    """The latest event of each kind, however old."""
    events: list[dict[str, Any]] = field(default_factory=list)
    """The latest changes, each with `number`, `at` (Unix seconds), `kind` and details."""

    @property
    def role(self) -> str:
        """primary, standby, replica, read_replica, or none while the node has no primary to follow."""
        if self.orders.role and self.node.is_read_replica:
            return "read_replica"
        return "standby" if self.orders.is_standby else self.orders.role or "none"

    @property
    def is_sharded(self) -> bool:
        """Whether this node may lack slots. It stays so."""
        return self.owners.is_sharded or bool(self.owners.ranges and self.set not in self.owners.ranges)

    def members(self) -> list[NodeRecord]:
        """The nodes of this node's set, itself included."""
        return [node for node in self.nodes.values() if node.set == self.set]

    def eligible(self) -> list[NodeRecord]:
        """The members that may become the primary: all but the read replicas."""
        return [node for node in self.members() if not node.is_read_replica]

    def states(self) -> dict[str, SetState]:
        """Of all sets, this node's first. A set that has not started yet has version 0."""
        others = (name for name in self.owners.sets if name != self.set)
        return {self.set: self.state} | {name: self.other_sets.get(name) or SetState() for name in others}

    def record_of(self, node_id: str) -> NodeRecord | None:
        """None if no node has this id now."""
        found = self.nodes.get(name_of(node_id))
        return found if found is not None and found.id == node_id else None

    def to_json(self) -> dict[str, Any]:
        return {one.name: getattr(self, one.name) for one in fields(self)} | {
            "node": self.node.to_json(),
            "nodes": [node.to_json() for node in self.nodes.values()],
            "state": self.state.text,
            "owners": self.owners.to_json(),
            "moves": self.moves.text,
            "move_orders": self.move_orders.to_json(),
            "move_progress": self.move_progress.to_json(),
            "other_sets": {name: state.text for name, state in self.other_sets.items()},
            "pending": self.pending and [self.pending.state.text, self.pending.sent_us],
            "orders": self.orders.to_json(),
        }

    @classmethod
    def from_json(cls, found: dict[str, Any]) -> Self:
        plain = {one.name: found[one.name] for one in fields(cls) if one.name in found}
        pending = found["pending"]
        parsed: dict[str, Any] = {
            "node": NodeRecord.from_json(found["node"]),
            "nodes": {node.name: node for node in map(NodeRecord.from_json, found["nodes"])},
            "state": SetState.parse(found["state"]),
            "pending": pending and Pending(SetState.parse(pending[0]), pending[1]),
            "orders": Orders.from_json(found["orders"]),
            "moves": Moves.parse(found.get("moves", "")),
            "move_orders": MoveOrders.from_json(found.get("move_orders", {})),
            "move_progress": MoveProgress.from_json(found.get("move_progress", {})),
            "other_sets": {name: SetState.parse(text) for name, text in found.get("other_sets", {}).items()},
        }
        if "owners" in found:
            parsed["owners"] = SlotOwners.from_json(found["owners"])
        return cls(**plain | parsed)


class ClusterRegion:
    def __init__(self, instance: str, fd: int, *, writable: bool = False) -> None:
        """Map an open descriptor, which stays the caller's. Raises InstanceNotFound, LayoutMismatch."""
        whose, advice = f"the cluster region of instance {instance!r}", "start with --cold"
        self._map = mapped(fd, _MAGIC, CLUSTER_LAYOUT_VERSION, _BYTES, whose, advice, writable=writable)
        self._bodies = Bodies(self._map, _WORDS_AT + 8 * Word.BODY, _BODIES_AT, _BODY_BYTES)
        self._lead_us = clock_lead_of(instance).boot_us

    @classmethod
    def open(cls, instance: str) -> Self:
        """Read-only. Raises InstanceNotFound if the instance is not in a cluster, LayoutMismatch."""
        reason = "it does not exist, or it was started without --cluster"
        absent = f"instance {instance!r} is not in a cluster: {reason}"
        with opened(cluster_name(instance), absent) as fd:
            return cls(instance, fd)

    @classmethod
    def take(cls, instance: str, *, gid: int = -1) -> Self:
        """Writable: as it was left, or new with an expired lease. Raises NoSpace, LayoutMismatch."""

        def form(region: Pages) -> None:
            region.write(0, _HEADER.pack(bytes(8), CLUSTER_LAYOUT_VERSION))

        with taken(cluster_name(instance), _MAGIC, _BYTES, gid, "the cluster region", form) as fd:
            return cls(instance, fd, writable=True)

    def word(self, word: Word) -> int:
        return self._map.load(_WORDS_AT + 8 * word)

    def guard(self, word: Word, value: int) -> tuple[Pages, int, int]:
        """For the engine, which compares the word with this value."""
        return self._map, _WORDS_AT + 8 * word, value

    def store(self, word: Word, value: int) -> None:
        self._map.store(_WORDS_AT + 8 * word, value)

    def now_us(self) -> int:
        """The server's CLOCK_BOOTTIME, also for a process in another time namespace."""
        return boot_us() + self._lead_us

    def adopt_clock(self) -> bool:
        """For a server that starts. In a new time namespace it clears all times and returns True."""
        offsets = own_offsets()
        if offsets is None or (offset := offsets.boot_us % (1 << 64)) == self._map.load(_BOOT_OFFSET_AT):
            return False
        for word in Word:
            if word.name.endswith("_US"):
                self.store(word, 0)
        memory = self.memory()
        memory.heartbeat_us, memory.pending = 0, memory.pending and Pending(memory.pending.state, 0)
        self.store_memory(memory)
        self._map.store(_BOOT_OFFSET_AT, offset)
        return True

    def lease_left_us(self) -> int:
        """Negative if the lease has ended."""
        return self.word(Word.LEASE_UNTIL_US) - self.now_us()

    def lease_age_us(self) -> int:
        """For how long another node may have taken writes: 0 with a lease, FOREVER_US before the first."""
        ended_us = max(self.word(Word.LEASE_UNTIL_US), self.word(Word.LEASE_ENDED_US))
        return max(0, self.now_us() - ended_us) if ended_us else FOREVER_US

    def store_lease(self, epoch: int, until_us: int) -> None:
        before_us = self.word(Word.LEASE_UNTIL_US)
        if before_us and (until_us < before_us or epoch != self.word(Word.LEASE_EPOCH)):
            self.store(Word.LEASE_ENDED_US, min(before_us, boot_us()))
        if epoch != self.word(Word.LEASE_EPOCH):
            self.store(Word.LEASE_UNTIL_US, 0)
            self.store(Word.LEASE_EPOCH, epoch)
        self.store(Word.LEASE_UNTIL_US, until_us)

    def memory(self) -> Memory:
        """Empty until the first agent has stored it."""
        found = self._bodies.read()
        return Memory() if found is None else Memory.from_json(found)

    def served_bits(self) -> int:
        """The mask of served slots. During a change each bit is the old or the new one."""
        if not self.word(Word.SERVED_SERIAL):
            return ALL_SLOTS
        return int.from_bytes(self._map[SERVED_SLOTS_AT:_BODIES_AT], "little")

    def served(self) -> Served:
        """During a change no slot is certain, so the mask is empty."""
        if not (serial := self.word(Word.SERVED_SERIAL)):
            return Served(0, ALL_SLOTS)
        mask = self.served_bits()
        is_steady = serial % 2 == 0 and self.word(Word.SERVED_SERIAL) == serial
        return Served(serial, mask if is_steady else 0)

    def store_served_slots(self, bitmap: bytes, is_cutover: bool = False) -> None:
        """Makes the node sharded. Both the old and the new slots must be safe to serve meanwhile."""
        assert len(bitmap) == _BODIES_AT - SERVED_SLOTS_AT
        serial = self.word(Word.SERVED_SERIAL)
        if not serial:
            self._map.write(SERVED_SLOTS_AT, bitmap)
        self.store(Word.SERVED_SERIAL, serial | 1)
        self.store(Word.CUTOVER, 1)
        self._map.write(SERVED_SLOTS_AT, bitmap)
        self.store(Word.CUTOVER, is_cutover)
        self.store(Word.SERVED_SERIAL, (serial | 1) + 1)

    def store_memory(self, memory: Memory) -> None:
        self._bodies.write(memory.to_json())
        self.store(Word.ORDERS, memory.orders.serial)

    def close(self) -> None:
        """Nothing to release: the mapping ends with its last reference."""


def known_nodes(instance: str) -> list[NodeRecord]:
    """Empty if the instance is not in a cluster."""
    try:
        return list(read_memory(instance).nodes.values())
    except InstanceNotFound, LayoutMismatch:
        return []


def read_memory(instance: str) -> Memory:
    """What a node's agent has stored. Raises InstanceNotFound, LayoutMismatch."""
    with closing(ClusterRegion.open(instance)) as region:
        return region.memory()
