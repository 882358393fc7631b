"""What a client knows of a cluster of several replica sets, and its route to each set. No I/O."""

from collections.abc import Callable, Mapping
from typing import Any, Self

from ..errors import ConfigError, NotAuthorized, ProtocolError, ShmcacheError, Unavailable
from ..protocol.cluster import Memory
from ..protocol.curve import is_loopback
from ..protocol.slot_owners import SlotOwners
from .nodes import Answer, Choice, Node, Nodes, members_of
from .routes import RouterRoute
from .search import Search
from .url import router_address

Addresses = Mapping[str, bytes | None]
"""Routers with their public keys."""


class Layout:
    """The sets of one cluster. A client's views share it, and with it the routes."""

    def __init__(
        self,
        cluster_id: str,
        home: str,
        owners: SlotOwners,
        nodes: Mapping[str, Any],
        source: tuple[str, bytes | None],
    ) -> None:
        """`nodes`: as in a `topology` reply. `source`: the router and key of the node that told all this."""
        self.cluster_id, self.home, self.owners, self.source = cluster_id, home, owners, source
        self.members = {name: members_of(nodes, name) for name in owners.sets}
        self.nearby: dict[str, tuple[str, bytes | None]] = {}
        """Of a shm client at a read replica: by set, the router and key of a read replica in its zone."""
        self.routes: dict[str, SetRoute] = {}
        self.is_outdated = False
        """Another cluster, or a plain instance, has replaced a node that was in use."""

    def describes(self, cluster_id: str, home: str) -> bool:
        return (cluster_id, home) == (self.cluster_id, self.home) and not self.is_outdated

    @classmethod
    def of_node(cls, node: Node, cluster: Mapping[str, Any]) -> Self:
        """From the field `cluster` of a `topology` reply. Raises ProtocolError."""
        try:
            owners = SlotOwners.from_json(cluster["slots"])
            return cls(
                cluster["id"], cluster["set"], owners, cluster["nodes"], (node.address, node.server_key)
            )
        except (AttributeError, KeyError, TypeError, ValueError):
            raise ProtocolError("malformed topology reply") from None

    @classmethod
    def of_memory(cls, memory: Memory) -> Self:
        nodes = {
            name: {"set": node.set, "router": node.router, "key": node.key}
            for name, node in memory.nodes.items()
            if not node.is_read_replica
        }
        source = memory.node.router, memory.node.key.encode() or None
        layout, own = cls(memory.cluster_id, memory.set, memory.owners, nodes, source), memory.node
        if own.is_read_replica and own.zone:
            for node in memory.nodes.values():
                is_nearby = node.is_read_replica and node.zone == own.zone and not node.is_stopped
                if is_nearby and (address := router_address(node.router)):
                    layout.nearby.setdefault(node.set, (address, node.key.encode() or None))
        return layout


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
        if answer.cluster_id != f"{layout.cluster_id}/{self._name}":
            layout.members[self._name] = members_of(reply["cluster"]["nodes"], self._name)
            self._meet(layout.members[self._name], self.known)
            raise _OtherSet(f"not in replica set {self._name!r}")
        return answer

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
        self._search = Search
        self._target = None
        self.nodes = _SetNodes(
            layout, name, seeds, self._use, is_direct=is_direct, only_loopback=only_loopback
        )

    def _learn_layout(self, node: Node, cluster: dict[str, Any]) -> None:
        """This route stays within its set."""
