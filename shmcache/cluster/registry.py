"""A cluster's keys in etcd, and how a node registers there (docs/internals/cluster.md). No I/O."""

import json
from dataclasses import dataclass
from typing import Final, Self

from ..errors import ConfigError
from ..limits import CLUSTER_ENDED_IDS_MAX, CLUSTER_NODES_MAX, REPLICAS_MAX
from ..protocol.shm.cluster import Memory
from ..protocol.wire.membership import SCHEMA, NodeRecord, SetState, canonical
from ..protocol.wire.moves import Moves
from ..protocol.wire.slot_owners import SlotOwners

FORMAT: Final = 2
"""The newest format of a cluster that this release knows, and that of a new cluster."""


def prefix_of(cluster: str) -> str:
    return f"/shmcache/{cluster}/"


def own_keys(memory: Memory) -> list[str]:
    """The keys that a node's role depends on. None for a single set, whose nodes read all keys."""
    if not memory.is_sharded:
        return []
    names = {memory.node.name, *(node.name for node in memory.members())}
    return ["cluster", f"set/{memory.set}", *(f"node/{name}" for name in sorted(names))]


@dataclass(frozen=True, slots=True)
class Registry:
    """All keys of a cluster, from one linearizable read or from a `Mirror`."""

    values: dict[str, str]
    cluster_id: str
    format: int
    nodes: dict[str, NodeRecord]
    sets: dict[str, SetState]
    owners: SlotOwners
    moves: Moves

    @classmethod
    def parse(cls, values: dict[str, str], former: Self | None = None) -> Self:
        """Raises ConfigError if a value is not one of shmcache's. `former` has most values parsed already."""
        if former is not None and former.values == values:
            return former
        cluster_id, log_format, nodes, sets, owners = "", FORMAT, {}, {}, SlotOwners()
        moves = Moves()
        for key, text in values.items():
            kind, _, name = key.partition("/")
            if kind not in ("cluster", "node", "set", "slots", "moves"):
                continue
            if former is not None and kind != "cluster" and former.values.get(key) == text:
                if kind == "node":
                    nodes[name] = former.nodes[name]
                elif kind == "set":
                    sets[name] = former.sets[name]
                elif kind == "moves":
                    moves = former.moves
                else:
                    owners = former.owners
                continue
            try:
                value = json.loads(text)
                if value["schema"] > SCHEMA:
                    raise ConfigError(f"etcd: the key {key} was written by a later release of shmcache")
                if kind == "cluster":
                    cluster_id, log_format = str(value["id"]), int(value["format"])
                elif kind == "node":
                    nodes[name] = NodeRecord.from_json(value)
                elif kind == "set":
                    sets[name] = SetState.parse(text)
                elif kind == "moves":
                    moves = Moves.parse(text)
                else:
                    owners = SlotOwners.from_json(value)
            except (ValueError, TypeError, KeyError) as error:
                raise ConfigError(f"etcd: the key {key} has an invalid value: {error!r}") from None
        return cls(values, cluster_id, log_format, nodes, sets, owners, moves)

    def state_of(self, name: str) -> SetState:
        return self.sets.get(name) or SetState()

    def check(self, memory: Memory) -> None:
        """Whether this node can be part of this cluster. Raises ConfigError."""
        node = memory.node
        if memory.cluster_id and self.cluster_id and memory.cluster_id != self.cluster_id:
            raise ConfigError(
                f"cluster: etcd holds another cluster named {memory.cluster!r} than the one this node was "
                "in. Check --etcd. If etcd has lost its data, `shmcache cluster recover` on this node "
                "restores its cluster; --cold joins the other one and discards this node's data"
            )
        if self.owners.version == memory.owners.version and self.owners != memory.owners:
            raise ConfigError(
                f"initial_sets: this node has divided the slots among {', '.join(memory.owners.sets)}, but "
                f"etcd divides them differently, among {', '.join(self.owners.sets)}. Give all nodes the "
                "same list; --cold joins with etcd's slots and discards this node's data"
            )
        if (namesake := self.nodes.get(node.name)) is not None and namesake.set != memory.set:
            raise ConfigError(
                f"node_name: {node.name!r} is a node of set {namesake.set}, and names are unique in the "
                f"cluster. Give another --node-name, or first run `shmcache cluster forget {node.name}`"
            )
        if node.formats < self.format:
            raise ConfigError(f"cluster: {memory.cluster!r} needs a later release (log format {self.format})")
        members = [other for other in self.nodes.values() if other.set == memory.set]
        is_full = len(self.nodes) >= CLUSTER_NODES_MAX or len(members) > REPLICAS_MAX
        if is_full and node.name not in self.nodes:
            raise ConfigError(
                f"cluster: a cluster has at most {CLUSTER_NODES_MAX} nodes, and a set {REPLICAS_MAX + 1}; "
                "`shmcache cluster forget` removes old ones"
            )

    def is_behind(self, memory: Memory) -> bool:
        """Whether the node knows newer slots or moves: etcd has lost data, or this read is outdated."""
        return self.owners.version < memory.owners.version or self.moves.version < memory.moves.version

    def supersedes(self, node: NodeRecord) -> bool:
        """Whether another server has registered under the name of this registered node."""
        found = self.nodes.get(node.name)
        return found is not None and found.id != node.id and found.incarnation >= node.incarnation > 0

    def registration(self, memory: Memory, new_id: str) -> dict[str, str]:
        """The values that this node has to write; none if etcd has them. `new_id`: for a new cluster."""
        node = memory.node.following(self.nodes.get(memory.node.name), CLUSTER_ENDED_IDS_MAX)
        key, missing = f"node/{node.name}", {}
        if node != self.nodes.get(node.name):
            kept = json.loads(self.values.get(key, "{}"))
            missing[key] = canonical(kept | node.to_json())
        if not self.cluster_id:
            missing["cluster"] = canonical({"id": memory.cluster_id or new_id, "format": FORMAT})
        if self.is_behind(memory) and (memory.moves.version or self.moves.version):
            missing["moves"] = max(self.moves, memory.moves, key=lambda moves: moves.version).restored().text
        if not self.owners.ranges or self.owners.version < memory.owners.version:
            owners = memory.owners if memory.owners.ranges else SlotOwners.initial([memory.set])
            missing["slots"] = canonical(owners.to_json())
        return missing
