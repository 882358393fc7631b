"""Stops the writes at the source: first by CLIENT PAUSE, and in the end by a setting that refuses them.

REPLICAOF would refuse writes too, but Redis Cluster forbids it, and Sentinel would fail over.
"""

import contextlib
import re
import shlex
from collections.abc import Callable
from typing import Final

from shmcache.errors import NotAuthorized, ShmcacheError, Unavailable

from ..moving.loading import ImportFailed
from ..moving.redis_node import Address, Node, as_dict, redis
from .source import Source, Status

_REFUSING: Final = {"min-replicas-to-write": "1000", "min-replicas-max-lag": "10"}
"""No Redis has so many replicas. The first setting has no effect while the second one is 0."""
_NO_CLIENT: Final = (1 << 63) - 1
_NEEDED_LATER: Final = ("CLIENT UNPAUSE", "SCAN 0", "DUMP key", "PEXPIRETIME key", "MEMORY USAGE key", "TIME")
_HELD_SENTINEL: Final = re.compile(rb"^id=(\d+) .* name=sentinel-\w+-cmd .* flags=\w*b", re.MULTILINE)
_HISTORIES: Final = re.compile(rb"^master_replid2?:(?!0+\b)(\w+)", re.MULTILINE)
Settings = dict[str, dict[str, str]]
"""By node: its settings before the cutover."""


class Fence:
    """Raises NotAuthorized, Unavailable, ImportFailed."""

    def __init__(self, source: Source, say: Callable[[str], None]) -> None:
        self._source, self._say = source, say
        self._nodes: dict[str, Node] = {}
        self._left_out: set[str] = set()
        self.settings: Settings = {}
        self.histories: set[str] = set()
        """The replication ids that the source's primaries have or had."""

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
        replicas: list[Address] = []
        for primary in self.primaries():
            status, where = Status.of(primary), primary.address.shown
            if not status.is_primary:
                raise ImportFailed(f"{where} is a replica: the cutover needs its primary, or --sentinel")
            try:
                self._read_settings(primary)
                self._set(primary, as_dict(primary.call("CONFIG", "GET", *_REFUSING)))
                primary.call("CLIENT", "KILL", "ID", _NO_CLIENT)
                primary.call("CLIENT", "PAUSE", 0, "WRITE")
                _check_permissions(primary)
            except (NotAuthorized, ImportFailed) as error:
                needs = "the commands that docs/operations/following.md lists"
                raise ImportFailed(f"the cutover needs {needs} at the source: {error}") from None
            self.histories.add(status.history)
            replicas += [primary.address.sibling(host, port) for host, port in status.replicas]
        for replica in replicas:
            if replica.shown not in self._left_out and replica.shown not in self.settings:
                self._tolerating(self._admit, self._node(replica))

    def _admit(self, node: Node) -> None:
        """A detached replica still has the source's id as its former one."""
        status = Status.of(node)
        if status.is_primary or status.history not in self.histories:
            raise _foreign(node)
        self._read_settings(node)

    def _check_history(self, node: Node) -> None:
        """Behind NAT, or after its reuse, an address leads to another server. A failover keeps one id."""
        own = _histories(node)
        if own & self.histories:
            return
        for primary in self.primaries():
            with contextlib.suppress(Unavailable):
                if own & _histories(primary):
                    return
        raise _foreign(node)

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
            if node not in self.primaries():
                self._check_history(node)
            work(node)
        except ShmcacheError as error:
            if node in self.primaries():
                raise
            self._say(f"this node is left as it is, and must not become a primary: {error}")
            self._leave_out(node)

    def _leave_out(self, node: Node) -> None:
        shown = node.address.shown
        self._left_out.add(shown)
        self._nodes.pop(shown).close()
        if former := self.settings.pop(shown, None):
            self._say(f"to restore its settings: {undo_commands({shown: former})[0]}")

    def _everywhere(self, work: Callable[[Node], object]) -> None:
        for node in self._all_nodes():
            self._tolerating(work, node)

    def pause(self, seconds: float) -> None:
        for node in self.primaries():
            node.call("CLIENT", "PAUSE", int(seconds * 1000), "WRITE")

    def unpause(self) -> None:
        failure = None
        for node in self.primaries():
            try:
                node.call("CLIENT", "UNPAUSE")
            except Unavailable as error:
                failure = error
        if failure is not None:
            raise failure

    def release_sentinels(self) -> None:
        """The pause holds a Sentinel's PUBLISH and the PINGs after it. A new connection sends PING first."""
        for node in self.primaries():
            with contextlib.suppress(ShmcacheError):
                for number in _HELD_SENTINEL.findall(node.call("CLIENT", "LIST", "TYPE", "normal")):
                    node.call("CLIENT", "KILL", "ID", number)

    def guard_replicas(self) -> None:
        """A replica that is promoted has no pause."""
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
        self._everywhere(self._restore)
        self.end_pause()

    def _restore(self, node: Node) -> None:
        shown = node.address.shown
        if node not in self.primaries() and Status.of(node).is_primary:
            # It would acknowledge the held writes, and lose them when it becomes a replica.
            self._refuse(node)
            node.call("CLIENT", "KILL", "TYPE", "normal")
            node.call("CLIENT", "UNPAUSE")
            self._say(f"{shown} was replaced in a failover and is no replica yet, so it refuses writes")
            self._leave_out(node)
        elif shown in self.settings:
            self._set(node, self.settings[shown])


def _histories(node: Node) -> set[str]:
    """Its replication id, and the one before the latest failover."""
    return {found.decode() for found in _HISTORIES.findall(node.call("INFO", "replication"))}


def _foreign(node: Node) -> ImportFailed:
    return ImportFailed(
        f"the source has listed a replica as {node.address.shown}, but the server there is not a replica "
        "with its replication id (NAT, or an unfinished full sync)"
    )


def _check_permissions(node: Node) -> None:
    """Redis checks a command when a transaction queues it. Executed, UNPAUSE could end another's pause."""
    node.call("MULTI")
    with contextlib.closing(node):
        for reply in node.pipeline([line.split() for line in _NEEDED_LATER]):
            # A node of a Redis Cluster may redirect the key.
            if isinstance(reply, redis.exceptions.NoPermissionError) or "unknown" in str(reply):
                node.checked(reply)


def undo_commands(settings: Settings) -> list[str]:
    return [
        _command_line(Address(shown), "CONFIG", "SET", *(word for pair in former.items() for word in pair))
        for shown, former in settings.items()
    ]


def return_commands(settings: Settings) -> list[str]:
    """What `Fence.restore` does, for the operator."""
    return undo_commands(settings) + [
        _command_line(Address(shown), "CLIENT", "UNPAUSE") for shown in settings
    ]


def _command_line(address: Address, *words: str) -> str:
    place = ["-s", address.path] if address.path else ["-h", address.host, "-p", str(address.port)]
    return shlex.join(["redis-cli", *["--tls"] * address.url.startswith("rediss:"), *place, *words])
