"""What a client knows of a cluster of several replica sets. No I/O."""

import hashlib
from collections.abc import Mapping
from itertools import chain, zip_longest
from typing import Any, Final, NamedTuple, Self

from ...errors import ProtocolError
from ...limits import CLIENT_INFORMANTS_MAX, CLIENT_SCAN_PASSES_MAX
from ...protocol.connections.host_addresses import hosts_of, prefetch
from ...protocol.shm.cluster import ClusterRegion, Memory, Word
from ...protocol.wire.slot_owners import Served, SlotOwners, bitmap_of
from .exchange import Route
from .nodes import Node, members_of
from .url import router_address

DIGEST_BYTES: Final = 6


class Pass(NamedTuple):
    """A SCAN's walk through one set (docs/internals/slot-moves.md)."""

    name: str
    pending: int
    """The slots that no earlier pass has completed."""
    steady: int
    """Those of them that the set has served at every step. The pass completes them."""

    @classmethod
    def first(cls, owners: SlotOwners, pending: int) -> "Pass":
        name = next(name for name in owners.holders if owners.mask(name) & pending)
        return cls(name, pending, owners.mask(name) & pending)

    def remembered(self, passes: "dict[int, Pass]") -> int:
        """The digest by which a cursor names this pass. The masks are too long for a cursor."""
        data = self.name.encode() + bitmap_of(self.pending) + bitmap_of(self.steady)
        digest = int.from_bytes(hashlib.blake2b(data, digest_size=DIGEST_BYTES).digest()) | 1
        passes.pop(digest, None)
        passes[digest] = self
        for oldest in list(passes)[:-CLIENT_SCAN_PASSES_MAX]:
            passes.pop(oldest, None)
        return digest


class Layout:
    """The sets of one cluster. A client's views share it, and with it the routes."""

    def __init__(self, cluster_id: str, home: str, source: tuple[str, bytes | None]) -> None:
        """`source`: the router and key of the node that the client has connected to."""
        self.cluster_id, self.home, self.source = cluster_id, home, source
        self.owners = SlotOwners()
        """The newest that any node has reported. Other threads replace them, so read them once."""
        self.members: dict[str, dict[str, bytes | None]] = {}
        self.epochs: dict[str, int] = {}
        """By set, as last reported."""
        self.nearby: dict[str, tuple[str, bytes | None]] = {}
        """Of a shm client at a read replica: by set, the router and key of a read replica in its zone."""
        self.routes: dict[str, Route] = {}
        self.served: dict[str, Served] = {}
        """By set: the latest answer to a sweep's question."""
        self.passes: dict[int, Pass] = {}
        self.is_outdated = False
        """Another cluster, or a plain instance, has replaced a node that was in use."""
        self._region: ClusterRegion | None = None
        self._body = -1

    def describes(self, cluster_id: str, home: str) -> bool:
        return (cluster_id, home) == (self.cluster_id, self.home) and not self.is_outdated

    @classmethod
    def of_node(cls, node: Node, cluster: Mapping[str, Any]) -> Self:
        """From the field `cluster` of a `topology` reply. Raises ProtocolError."""
        layout = cls(cluster["id"], cluster["set"], (node.address, node.server_key))
        layout.learn(cluster)
        return layout

    @classmethod
    def of_memory(cls, memory: Memory) -> Self:
        layout = cls(memory.cluster_id, memory.set, (memory.node.router, memory.node.key.encode() or None))
        layout._learn_memory(memory)
        return layout

    def learn(self, cluster: Mapping[str, Any]) -> None:
        """Take what is new in the field `cluster` of a `topology` reply. Raises ProtocolError."""
        try:
            if cluster["id"] != self.cluster_id:
                return
            self._learn_epochs({name: int(state["epoch"]) for name, state in cluster["sets"].items()})
            if cluster["slots"]["version"] > self.owners.version:
                self._adopt(SlotOwners.from_json(cluster["slots"]), cluster["nodes"])
        except AttributeError, KeyError, TypeError, ValueError:
            raise ProtocolError("malformed topology reply") from None

    def watch(self, region: ClusterRegion) -> None:
        """From now on, `look` reads this region."""
        self._region, self._body = region, -1
        self.look()

    def look(self) -> None:
        """Take what is new in the local node's region, if there is one."""
        region = self._region
        if region is not None and (body := region.word(Word.BODY)) != self._body:
            self._learn_memory(region.memory())
            self._body = body

    def _learn_memory(self, memory: Memory) -> None:
        self._learn_epochs({name: state.epoch for name, state in memory.states().items()})
        own = memory.node
        if own.is_read_replica and own.zone:
            for node in memory.nodes.values():
                is_nearby = node.is_read_replica and node.zone == own.zone and not node.is_stopped
                if is_nearby and (address := router_address(node.router)):
                    self.nearby.setdefault(node.set, (address, node.key.encode() or None))
        if memory.owners.version >= self.owners.version:
            nodes = {
                name: {"set": node.set, "router": node.router, "key": node.key}
                for name, node in memory.nodes.items()
                if not node.is_read_replica
            }
            self._adopt(memory.owners, nodes)

    def _learn_epochs(self, epochs: Mapping[str, int]) -> None:
        known = self.epochs
        self.epochs = known | {name: max(epoch, known.get(name, 0)) for name, epoch in epochs.items()}

    def _adopt(self, owners: SlotOwners, nodes: Mapping[str, Any]) -> None:
        # The members come first, because another thread may use the owners at once.
        self.members.update({name: members_of(nodes, name) for name in (self.home, *owners.sets)})
        prefetch(hosts_of(address for name in owners.sets for address in self.members[name]))
        if owners.version > self.owners.version:
            self.owners = owners

    def informants(self, name: str) -> dict[str, bytes | None]:
        """A few nodes, of as many other sets as possible."""
        others = [self.members[other].items() for other in self.owners.sets if other != name]
        return dict([*filter(None, chain.from_iterable(zip_longest(*others)))][:CLIENT_INFORMANTS_MAX])


class LocalNode:
    """What a local client reads of its instance's cluster region."""

    def __init__(self, instance: str) -> None:
        """Raises InstanceNotFound if the instance is in no cluster, LayoutMismatch."""
        self.region = ClusterRegion.open(instance)
        self._seen = -1, 0
        """The body's version and its epoch, replaced together."""

    def layout(self, known: Layout | None) -> Layout | None:
        """None unless the cluster has several sets; `known` if that is still true."""
        memory = self.region.memory()
        if not memory.is_sharded:
            return None
        if known is None or not known.describes(memory.cluster_id, memory.set):
            known = Layout.of_memory(memory)
        known.watch(self.region)
        return known

    def epoch(self) -> int:
        seen, epoch = self._seen
        if (body := self.region.word(Word.BODY)) != seen:
            epoch = self.region.memory().state.epoch
            self._seen = body, epoch
        return epoch
