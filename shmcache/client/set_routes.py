"""What a client knows of a cluster of several replica sets, and its route to each set. No I/O."""

import time
from collections.abc import Callable, Mapping
from itertools import chain, zip_longest
from typing import TYPE_CHECKING, Any, Self

from ..errors import ConfigError, NotAuthorized, ProtocolError, ShmcacheError, Unavailable, WrongSet
from ..limits import CLIENT_HOLD_MS, CLIENT_IDLE_S, CLIENT_INFORMANTS_MAX
from ..protocol.connections.curve import is_loopback
from ..protocol.connections.host_addresses import hosts_of, prefetch
from ..protocol.shm.cluster import ClusterRegion, Memory, Word
from ..protocol.wire.slot_owners import Served, SlotOwners
from .nodes import Answer, Choice, Node, Nodes, members_of
from .routes import RouterRoute
from .search import Search
from .url import router_address

if TYPE_CHECKING:
    from .scan_pass import Pass

Addresses = Mapping[str, bytes | None]
"""Routers with their public keys."""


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
        self.routes: dict[str, SetRoute] = {}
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
        except (AttributeError, KeyError, TypeError, ValueError):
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


class _OtherSet(ProtocolError):
    """The node is healthy, but belongs to another set."""


class _SetNodes(Nodes):
    """The nodes of one set. Seeds of other sets only tell where these are."""

    def __init__(
        self,
        layout: Layout,
        name: str,
        seeds: Addresses,
        use: Callable[[Choice | None], None],
        *,
        is_direct: bool,
        only_loopback: bool,
    ) -> None:
        super().__init__(seeds, use, is_direct=is_direct, only_loopback=only_loopback)
        self._layout, self._name = layout, name
        if not is_direct:
            self._meet(layout.members[name], self.known)

    @property
    def is_dissolved(self) -> bool:
        return False

    def _checked(self, node: Node, reply: Any, now: float) -> Answer:
        if isinstance(reply, ShmcacheError):
            raise reply
        if not isinstance(reply, dict) or not isinstance(reply.get("clock_us"), int):
            raise ProtocolError("malformed topology reply")
        layout = self._layout
        answer = Answer.read(reply, now) if "cluster" in reply else None
        if answer is None or reply["cluster"]["id"] != layout.cluster_id:
            is_in_use = node.address == layout.source[0] or (self.current and self.current[0] is node)
            layout.is_outdated |= bool(is_in_use)
            raise ProtocolError(f"{node.address} belongs to another cluster")
        layout.learn(reply["cluster"])
        if answer.cluster_id != f"{layout.cluster_id}/{self._name}":
            layout.members[self._name] = members_of(reply["cluster"]["nodes"], self._name)
            self._meet(layout.members[self._name], self.known)
            raise _OtherSet(f"not in replica set {self._name!r}")
        return answer

    def decide(self, now: float, answered: Node | None = None) -> None:
        """A drained set may have been switched off, which only the other sets can tell."""
        nodes = [node for node in self.known.values() if node.error is None]
        if nodes and not self._is_direct and all(node.is_silent(now, CLIENT_HOLD_MS) for node in nodes):
            self._meet(self._layout.informants(self._name), self.known)
        super().decide(now, answered)

    def departure(self) -> WrongSet | None:
        is_silent = self.is_held or all(
            node.error or node.is_silent(time.monotonic(), CLIENT_HOLD_MS) for node in self.known.values()
        )
        if is_silent and self._name not in self._layout.owners.ranges:
            return WrongSet(WrongSet.default_code, f"replica set {self._name!r} has left the cluster")
        return None

    def _of_one_cluster(self, found: list[Choice], now: float) -> list[Choice]:
        return found

    def refusal(self, *, of_all: bool) -> ShmcacheError | None:
        if self._layout.is_outdated and not self.has_primary:
            return Unavailable("another cluster has replaced this one; not executed")
        own = [node for node in self.known.values() if not isinstance(node.error, _OtherSet)]
        remote = [address for address in self._layout.members[self._name] if not is_loopback(address)]
        if not own and remote and self._only_loopback:
            return ConfigError(
                f"replica set {self._name!r} is at {remote[0]}, which needs CURVE keys: pass server_key and "
                "client_key, or turn encryption off with curve=off"
            )
        errors = [node.error for node in own if isinstance(node.error, NotAuthorized)]
        return errors[0] if errors and (not of_all or len(errors) == len(own)) else None


class SetRoute(RouterRoute):
    """The route to the primary of one set, or with `is_direct` to its only seed."""

    def __init__(
        self,
        layout: Layout,
        name: str,
        seeds: Addresses,
        *,
        only_loopback: bool,
        changed: Callable[[RouterRoute], None],
        is_direct: bool = False,
    ) -> None:
        super().__init__(next(iter(seeds)), is_direct=is_direct, changed=changed)
        self.where = f"replica set {name!r}"
        self._layout, self._used_at = layout, time.monotonic()
        self._search = Search
        self._target = None
        self.nodes = _SetNodes(
            layout, name, seeds, self._use, is_direct=is_direct, only_loopback=only_loopback
        )

    def note_use(self) -> None:
        """A write to a node that was switched off meanwhile would end as OutcomeUnknown, so ask first."""
        used_at, self._used_at = self._used_at, time.monotonic()
        if self._used_at - used_at > CLIENT_IDLE_S:
            self.forget()
            self._changed(self)

    def learn_layout(self, node: Node | None, cluster: dict[str, Any]) -> None:
        """This route stays within its set."""
        self._layout.learn(cluster)
