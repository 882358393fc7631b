"""Stops the writes at the source: first by CLIENT PAUSE, and in the end by a setting that refuses them.

REPLICAOF would refuse writes too, but Redis Cluster forbids it, and Sentinel would fail over.
"""

import contextlib
import shlex
from collections.abc import Callable
from typing import Final

from shmcache.errors import NotAuthorized, ShmcacheError, Unavailable

from ..moving.loading import ImportFailed
from ..moving.redis_node import Address, Node, as_dict
from .source import Source, Status

_REFUSING: Final = {"min-replicas-to-write": "1000", "min-replicas-max-lag": "10"}
"""No Redis has so many replicas. The first setting has no effect while the second one is 0."""
_NO_CLIENT: Final = (1 << 63) - 1
Settings = dict[str, dict[str, str]]
"""By node: its settings before the cutover."""


class Fence:
    """Raises NotAuthorized, Unavailable, ImportFailed."""

    def __init__(self, source: Source, say: Callable[[str], None]) -> None:
        self._source, self._say = source, say
        self._nodes: dict[str, Node] = {}
        self.settings: Settings = {}

    def close(self) -> None:
        for node in self._nodes.values():
            node.close()

    def _node(self, address: Address) -> Node:
        if address.shown not in self._nodes:
            self._nodes[address.shown] = Node(address)
        return self._nodes[address.shown]

    def primaries(self) -> list[Node]:
        return [self._node(locator.primary) for locator in self._source.primaries.values()]

    def _all_nodes(self) -> list[Node]:
        """Also the replicas, because a failover must not make the source writable again."""
        primaries = self.primaries()
        for shown in self.settings.keys() - self._nodes.keys():
            former = Address(shown)
            self._node(primaries[0].address.sibling(former.host, former.port))
        return list(self._nodes.values())

    def prepare(self) -> None:
        """Check the permissions, and read the settings of the primaries and their replicas."""
        for primary in self.primaries():
            status, where = Status.of(primary), primary.address.shown
            if not status.is_primary:
                raise ImportFailed(f"{where} is a replica: the cutover needs its primary, or --sentinel")
            try:
                self._read_settings(primary)
                self._set(primary, as_dict(primary.call("CONFIG", "GET", *_REFUSING)))
                primary.call("CLIENT", "KILL", "ID", _NO_CLIENT)
                primary.call("CLIENT", "PAUSE", 0, "WRITE")
            except (NotAuthorized, ImportFailed) as error:
                needs = "CONFIG GET, CONFIG SET, CLIENT PAUSE, CLIENT UNPAUSE and CLIENT KILL"
                raise ImportFailed(f"the cutover needs {needs} at the source: {error}") from None
            for host, port in status.replicas:
                self._tolerating(self._read_settings, self._node(primary.address.sibling(host, port)))

    def _read_settings(self, node: Node) -> None:
        if node.address.shown not in self.settings:
            self.settings[node.address.shown] = as_dict(node.call("CONFIG", "GET", *_REFUSING))

    def _set(self, node: Node, settings: dict[str, str]) -> None:
        node.call("CONFIG", "SET", *(word for pair in settings.items() for word in pair))

    def _refuse(self, node: Node) -> None:
        self._read_settings(node)
        self._set(node, _REFUSING)

    def _tolerating(self, work: Callable[[Node], object], node: Node) -> None:
        """A failure at a primary is raised. A node that fails otherwise is named once, and then left out."""
        try:
            work(node)
        except ShmcacheError as error:
            if node in self.primaries():
                raise
            self._say(f"this node is left as it is, and must not become a primary: {error}")
            self._nodes.pop(node.address.shown).close()
            self.settings.pop(node.address.shown, None)

    def _everywhere(self, work: Callable[[Node], object]) -> None:
        for node in self._all_nodes():
            self._tolerating(work, node)

    def pause(self, seconds: float) -> None:
        for node in self.primaries():
            node.call("CLIENT", "PAUSE", int(seconds * 1000), "WRITE")

    def unpause(self) -> None:
        for node in self.primaries():
            # A node that is down has no pause when it restarts.
            with contextlib.suppress(Unavailable):
                node.call("CLIENT", "UNPAUSE")

    def guard_replicas(self) -> None:
        """A pause also holds the Sentinels' PUBLISH, after which they may promote a replica."""
        for node in self._all_nodes():
            if node not in self.primaries():
                self._tolerating(self._refuse, node)

    def close_for_writes(self) -> None:
        """The held writes are dropped with their connections, so none is acknowledged."""
        self._everywhere(self._refuse)
        self._everywhere(lambda node: node.call("CLIENT", "KILL", "TYPE", "normal"))
        self._everywhere(lambda node: node.call("CLIENT", "KILL", "TYPE", "pubsub"))

    def end_pause(self) -> None:
        self._everywhere(lambda node: node.call("CLIENT", "UNPAUSE"))

    def restore(self) -> None:
        self._everywhere(lambda node: self._set(node, self.settings[node.address.shown]))
        self.end_pause()

    def undo_commands(self) -> list[str]:
        return [
            _command_line(
                Address(shown), "CONFIG", "SET", *(word for pair in former.items() for word in pair)
            )
            for shown, former in self.settings.items()
        ]


def _command_line(address: Address, *words: str) -> str:
    place = ["-s", address.path] if address.path else ["-h", address.host, "-p", str(address.port)]
    return shlex.join(["redis-cli", *["--tls"] * address.url.startswith("rediss:"), *place, *words])
