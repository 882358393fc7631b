"""The cluster as Redis Cluster clients see it: redirects, and the replies of CLUSTER. No I/O or clock."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Self

from ....errors import CommandFailed
from ....protocol.shm.cluster import Memory
from ....protocol.wire.membership import NodeRecord, SetState, name_of
from ....protocol.wire.slot_owners import SlotOwners, mask_of
from .standing import Address, Standing, address_of, digest, redis_id


class Redirects(NamedTuple):
    """What the port needs for MOVED and CLUSTERDOWN. Sets are numbered as in `Memory.states`."""

    sets: tuple[int, ...]
    """The set of each slot; this node's is 0."""
    held: bytes
    """A bitmap of the slots whose commands `Cutovers` must see first."""
    primaries: list[tuple[str, str] | None]
    """By set: `HOST:PORT` for clients without and with TLS; None if clients cannot be sent there."""
    is_primary: bool
    """The port does not redirect the commands of this node's set."""


def _owners(memory: Memory) -> SlotOwners:
    """A node of an earlier release has stored none, and its cluster has one set."""
    return memory.owners if memory.owners.ranges else SlotOwners.initial([memory.set])


def set_numbers(standing: Standing) -> tuple[int, ...]:
    numbers = {name: number for number, name in enumerate(standing.memory.states())}
    return tuple(map(numbers.__getitem__, _owners(standing.memory).by_slot))


class NodeSlots(NamedTuple):
    """Slot s is bit s of each mask."""

    own: int
    unserved: int
    """Own slots in their cutover, or that a replica has not received yet."""
    arriving: int
    """Other sets' slots that this node is copying."""
    serial: int
    """Of the move orders. It tells two attempts at one move apart."""

    @classmethod
    def of(cls, standing: Standing) -> Self:
        memory, orders = standing.memory, standing.memory.move_orders
        own = _owners(memory).mask(memory.set)
        arriving = mask_of(orders.slots) & ~own if orders.step == "receive" else 0
        return cls(own, own & ~standing.served.mask, arriving, orders.serial)

    def is_own(self, slot: int) -> bool:
        return bool(self.own >> slot & 1)

    def is_arriving(self, slot: int) -> bool:
        return bool(self.arriving >> slot & 1)

    def holds(self, slot: int | None) -> bool:
        """None: any of the set's slots."""
        return bool(self.unserved if slot is None else (self.unserved | self.arriving) >> slot & 1)


def master_of(standing: Standing, name: str) -> tuple[NodeRecord | None, bool]:
    """The node that a set's clients are sent to, if it has a Redis port, and whether it is down."""
    memory = standing.memory
    if name == memory.set:
        node, is_down = standing.master, standing.is_master_down
    else:
        state = memory.other_sets.get(name)
        node = memory.nodes.get(name_of(state.primary)) if state else None
        is_down = node is None or node.is_stopped
    return (node, is_down) if address_of(node) else (None, True)


def primaries(standing: Standing) -> list[tuple[str, str] | None]:
    """See `Redirects`. A node never redirects to itself."""
    masters = (master_of(standing, name) for name in standing.memory.states())
    own = standing.memory.node.name
    return [
        None if node is None or is_down or node.name == own else (_place(node, False), _place(node, True))
        for node, is_down in masters
    ]


def _address(node: NodeRecord, has_tls: bool) -> Address:
    return address_of(node, has_tls) or ("", 0)


def _place(node: NodeRecord, has_tls: bool) -> str:
    """As in Redis, an IPv6 address has no brackets."""
    return "{}:{}".format(*_address(node, has_tls))


@dataclass(frozen=True, slots=True)
class Member:
    record: NodeRecord
    id: str
    is_down: bool


@dataclass(frozen=True, slots=True)
class Shard:
    """A replica set. Nodes without a Redis port are left out."""

    epoch: int
    ranges: list[tuple[int, int]]
    master: Member | None
    replicas: list[Member]

    @property
    def members(self) -> list[Member]:
        return [self.master, *self.replicas] if self.master else self.replicas

    @property
    def slots(self) -> int:
        return sum(last + 1 - first for first, last in self.ranges)


def _config_epoch(memory: Memory, state: SetState) -> int:
    """It grows with each failover of the set and each slot move, so clients can tell the newer view."""
    return state.epoch + _owners(memory).version - 1


def _shard(standing: Standing, name: str, close: Collection[str] | None) -> Shard:
    memory, state = standing.memory, standing.memory.states()[name]
    master, is_down = master_of(standing, name)

    def is_usable(node: NodeRecord) -> bool:
        if node.is_read_replica:
            return True
        # A set has a standby whenever one of its replicas keeps up.
        if node.is_stopped or not state.has_standby or node.name == name_of(state.primary):
            return False
        return node.id == state.standby or close is None or node.id in close

    # A read replica is listed only by itself, so that the clients of other regions never choose it.
    known = {key: node for key, node in memory.nodes.items() if not node.is_read_replica}
    nodes = sorted((known | {memory.node.name: memory.node}).items())
    replicas = [
        Member(node, redis_id(standing, node), not is_usable(node))
        for _, node in nodes
        if node.set == name and address_of(node) and not (master and node.name == master.name)
    ]
    ranges = [(first, last) for first, last, owner in _owners(memory).runs if owner == name]
    leader = Member(master, redis_id(standing, master), is_down) if master else None
    return Shard(_config_epoch(memory, state), ranges, leader, replicas)


def shard_id(standing: Standing) -> str:
    return digest(f"{standing.memory.cluster_id}/{standing.memory.set}")


class ClusterMap:
    def __init__(
        self, standing: Standing, close: Mapping[str, Collection[str] | None], has_tls: bool
    ) -> None:
        """`close`: by set, the ids of the replicas that keep up, as far as its primary has said."""
        memory, self._has_tls = standing.memory, has_tls
        self._own_id, self._own_epoch = redis_id(standing, memory.node), _config_epoch(memory, memory.state)
        self._shards = [_shard(standing, name, close.get(name)) for name in sorted(memory.states())]

    def slots(self) -> list[Any]:
        found = []
        for shard in self._shards:
            listed = (one for one in shard.members if one is shard.master or not one.is_down)
            places = ((*_address(one.record, self._has_tls), one.id) for one in listed)
            nodes = [[host.encode(), port, id_.encode(), {}] for host, port, id_ in places]
            found += [[first, last, *nodes] for first, last in shard.ranges if shard.master]
        return sorted(found, key=lambda entry: entry[0])

    def _ports(self, node: NodeRecord) -> dict[bytes, int]:
        plain, tls = (_address(node, has_tls)[1] for has_tls in (False, True))
        if plain != tls:
            return {b"port": plain, b"tls-port": tls}
        # A node of an earlier release does not say which kind its port is.
        return {b"tls-port" if node.resp_tls or self._has_tls else b"port": plain}

    def shards(self) -> list[Any]:
        def describe(shard: Shard, member: Member) -> dict[bytes, Any]:
            host, _ = _address(member.record, self._has_tls)
            return {
                b"id": member.id.encode(),
                **self._ports(member.record),
                b"ip": host.encode(),
                b"endpoint": host.encode(),
                b"role": b"master" if member is shard.master else b"replica",
                b"replication-offset": 0,
                b"health": b"fail" if member.is_down else b"online",
            }

        return [
            {
                b"slots": [edge for edges in shard.ranges for edge in edges if shard.master],
                b"nodes": [describe(shard, member) for member in shard.members],
            }
            for shard in self._shards
            if shard.members
        ]

    def nodes(self) -> str:
        return "".join(f"{self._line(shard, one)}\n" for shard in self._shards for one in shard.members)

    def replicas(self, node_id: str) -> list[bytes]:
        """Raises CommandFailed."""
        for shard in self._shards:
            if shard.master and shard.master.id == node_id:
                return [self._line(shard, one).encode() for one in shard.replicas]
            if any(one.id == node_id for one in shard.replicas):
                raise CommandFailed("ERR", "The specified node is not a master")
        raise CommandFailed("ERR", f"Unknown node {node_id[:128]}")

    def _line(self, shard: Shard, member: Member) -> str:
        """There is no cluster bus, so its port and the ping times are 0."""
        is_own, is_master = member.id == self._own_id, member is shard.master
        has_failed = member.is_down and not is_own
        flags = ["myself"] * is_own + ["master" if is_master else "slave"] + ["fail"] * has_failed
        followed = shard.master.id if shard.master and not is_master else "-"
        words = [
            member.id,
            f"{_place(member.record, self._has_tls)}@0",
            ",".join(flags),
            followed,
            f"0 0 {shard.epoch}",
        ]
        words.append("disconnected" if has_failed else "connected")
        if is_master:
            words += (str(first) if first == last else f"{first}-{last}" for first, last in shard.ranges)
        return " ".join(words)

    def info(self) -> dict[str, Any]:
        """The fields of CLUSTER INFO that depend on the cluster."""
        assigned = [(shard.slots, shard.master.is_down) for shard in self._shards if shard.master]
        served = sum(slots for slots, is_down in assigned if not is_down)
        return {
            # Clients that read `fail` send no command, not even for the slots that are served.
            "cluster_state": "ok" if served else "fail",
            "cluster_slots_assigned": sum(slots for slots, _ in assigned),
            "cluster_slots_ok": served,
            "cluster_slots_fail": sum(slots for slots, is_down in assigned if is_down),
            "cluster_known_nodes": sum(len(shard.members) for shard in self._shards),
            "cluster_size": sum(slots > 0 for slots, _ in assigned),
            "cluster_current_epoch": max(shard.epoch for shard in self._shards),
            "cluster_my_epoch": self._own_epoch,
        }
