"""A client's route to each replica set of a sharded cluster. No I/O."""

import time
from collections.abc import Callable, Mapping
from typing import Any

from ...errors import ConfigError, NotAuthorized, ProtocolError, ShmcacheError, Unavailable, WrongSet
from ...limits import CLIENT_HOLD_MS, CLIENT_IDLE_S
from ...protocol.connections.curve import is_loopback
from .layout import Layout
from .nodes import Answer, Choice, Node, Nodes, members_of
from .routes import RouterRoute

Addresses = Mapping[str, bytes | None]
"""Routers with their public keys."""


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
