"""The replica sets of a sharded cluster, found through any one of its nodes.

Commands that read figures, digests or cursors need one particular node of each set, not a routing client.
"""

import contextlib
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Annotated, Any, Final, Self, TypeVar
from urllib.parse import quote

import typer

from shmcache.errors import CacheTimeout, InstanceNotFound, ProtocolError, ShmcacheError, Unavailable
from shmcache.protocol.shm.directory import SLOTS
from shmcache.protocol.shown import shown
from shmcache.protocol.wire.slot_owners import Served

from .connection import ControlChannel, Target, check_running, process_endpoint
from .outcome import NO_CONNECTION, exit_code_of

if TYPE_CHECKING:
    from shmcache.protocol.shm.cluster import Memory

ThisNode = Annotated[
    bool, typer.Option("--this-node", help="In a cluster of several replica sets, cover only the given node.")
]

_FIRST_PROBE_S: Final = 0.5
"""The wait for each node doubles in every round, so that a dead node does not use up the timeout."""
_ROUND_PAUSE_S: Final = 0.1
_Read = TypeVar("_Read")


class SetUnreachable(Unavailable):
    """Its message names the replica set."""


class SetFailed(ShmcacheError):
    """Its message names the replica set."""


@contextlib.contextmanager
def naming_set(name: str, node: str = "") -> Iterator[None]:
    """Put the set's name into errors, and keep their exit code."""
    try:
        yield
    except SetUnreachable, SetFailed:
        raise
    except ShmcacheError as error:
        kind = SetUnreachable if exit_code_of(error) == NO_CONNECTION else SetFailed
        raise kind(f"set {name}{node and f', node {node}'}: {error}") from error


@dataclass(frozen=True)
class Node:
    name: str
    set: str
    endpoint: str
    """Of its router."""
    url: str
    """Of this node alone, with its keys."""
    instance: str | None
    """Set only for the given node, if it was given by name."""
    timeout: float

    @cached_property
    def channel(self) -> ControlChannel:
        return ControlChannel(self.timeout, self.url)

    def close(self) -> None:
        if channel := self.__dict__.pop("channel", None):
            channel.close()


@dataclass(frozen=True)
class Primary:
    """A node that had its set's primary lease when it answered."""

    node: Node
    epoch: int
    topology: dict[str, Any]

    @property
    def term(self) -> tuple[str, int]:
        """Changes with every failover."""
        return self.node.name, self.epoch

    @cached_property
    def served(self) -> Served:
        return Served.from_json(self.topology["cluster"]["served"])


class Sets:
    """A context manager. Its methods raise SetUnreachable and SetFailed."""

    def __init__(self, target: Target, endpoint: str, cluster: dict[str, Any], timeout: float) -> None:
        """`cluster`: that field of the `topology` reply from `endpoint`."""
        self._target, self._timeout = target, timeout
        # The given address may be a tunnel, while the advertised one cannot be reached from here.
        url = f"shm://{target.instance}" if target.instance else _url(target, endpoint, None)
        self.given = Node(cluster["node"], cluster["set"], endpoint, url, target.instance, timeout)
        self._nodes: dict[str, Node] = {}
        self._adopt(cluster)

    def _adopt(self, cluster: dict[str, Any]) -> None:
        self.names: list[str] = sorted(cluster["slots"]["owners"])
        self._cluster, given, former, self._nodes = cluster, self.given, self._nodes, {}
        for name, about in sorted(cluster["nodes"].items()):
            url = _url(self._target, given.endpoint, about)
            node = Node(name, about["set"], about["router"], url, None, self._timeout)
            self._nodes[name] = former.pop(name) if former.get(name) == node else node
        self._nodes[given.name] = given
        self._likely = {name: state["primary"] for name, state in cluster["sets"].items()}
        for node in former.values():
            if node is not given:
                node.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        for node in self._nodes.values():
            node.close()

    def members(self, name: str) -> list[Node]:
        return [node for node in self._nodes.values() if node.set == name]

    def topology(self, node: Node, timeout: float | None = None) -> dict[str, Any]:
        """The reply of a node, checked to be that node's. Raises ShmcacheError."""
        found: dict[str, Any] = node.channel.call(node.endpoint, "topology", timeout=timeout)
        cluster = found.get("cluster", {})
        if (cluster.get("id"), cluster.get("node")) != (self._cluster["id"], node.name):
            raise ProtocolError(f"another server answers at {node.endpoint}")
        if cluster["slots"]["version"] > self._cluster["slots"]["version"]:
            self._adopt(cluster)
        return found

    def primary(self, name: str) -> Primary:
        """Asks the set's nodes, and waits for the end of a failover within the timeout."""
        until, wait_s = time.monotonic() + self._timeout, _FIRST_PROBE_S
        nodes = sorted(self.members(name), key=lambda node: node.name != self._likely.get(name))
        reasons: dict[str, str] = {}
        while nodes:
            for node in nodes:
                with naming_set(name, node.name):
                    try:
                        found = self.topology(node, min(wait_s, self._timeout))
                    except (CacheTimeout, Unavailable, ProtocolError) as error:
                        is_silent = isinstance(error, CacheTimeout)
                        reasons[node.name] = f"no answer at {node.endpoint}" if is_silent else str(error)
                        continue
                if found["cluster"]["has_lease"] and "write_slots" not in found:
                    self._likely[name] = node.name
                    return Primary(node, found["cluster"]["sets"][name]["epoch"], found)
                reasons[node.name] = "no primary lease"
            if (left_s := until - time.monotonic()) <= 0:
                break
            wait_s = min(2 * wait_s, max(_FIRST_PROBE_S, left_s / len(nodes)))
            time.sleep(_ROUND_PAUSE_S)
        why = "; ".join(f"{node}: {reason}" for node, reason in reasons.items()) or "it has no nodes"
        raise SetUnreachable(f"set {name} has no reachable primary ({why})")

    def read_each(self, read: Callable[[Primary], _Read]) -> dict[str, _Read]:
        """By set. It reads again if slots have moved meanwhile, so that each slot counts exactly once."""
        until = time.monotonic() + self._timeout
        while True:
            with naming_set(self.given.set, self.given.name):
                self.topology(self.given)
            primaries = {name: self.primary(name) for name in self.names}
            masks = [primary.served.mask for primary in primaries.values()]
            # Overlapping masks would carry, and lose bits.
            if sum(masks).bit_count() == sum(mask.bit_count() for mask in masks) == SLOTS:
                found = {}
                for name, primary in primaries.items():
                    with naming_set(name, primary.node.name):
                        found[name] = read(primary)
                if all(self.primary(name).served == one.served for name, one in primaries.items()):
                    return found
            if time.monotonic() > until:
                raise SetFailed(
                    "the sets do not agree on the slots during a move: see `shmcache cluster status`"
                )
            time.sleep(_ROUND_PAUSE_S)


def _url(target: Target, given: str, about: dict[str, Any] | None) -> str:
    """The URL of another node, or without `about` of the given one. Each node has its own server key."""
    from shmcache.client.routing.access import settings_of
    from shmcache.client.routing.url import parse

    options = settings_of(parse(target.url).routers.get(given, {}) if target.url else {}, {})
    if about and about["key"] and (options["server_key"] or options["client_key"]):
        options["server_key"] = about["key"]
    query = "".join(f"&{name}={quote(value, safe='')}" for name, value in options.items() if value)
    return f"{about['router'] if about else given}?direct=true{query}"


def node_memory(instance: str) -> "Memory | None":
    """None unless the instance is a node of a cluster."""
    from shmcache.protocol.shm.cluster import read_memory

    try:
        return read_memory(instance)
    except InstanceNotFound:
        return None


def _sharded_memory(instance: str) -> "Memory | None":
    memory = node_memory(instance)
    return memory if memory is not None and memory.is_sharded else None


def _ask_cluster(target: Target, timeout: float) -> tuple[str, dict[str, Any] | None]:
    """The target's router, and the field `cluster` of its topology."""
    if target.instance is not None:
        check_running(target.instance)
    endpoint = target.endpoint or process_endpoint(str(target.instance), "router")
    with ControlChannel(timeout, target.url) as channel:
        return endpoint, channel.call(endpoint, "topology").get("cluster")


def find_cluster(target: Target, timeout: float) -> Sets | None:
    """As `find_sets`, but also for a cluster of one set."""
    endpoint, cluster = _ask_cluster(target, timeout)
    return None if cluster is None else Sets(target, endpoint, cluster, timeout)


def find_sets(target: Target, timeout: float, *, this_node: bool = False) -> Sets | None:
    """None unless the target is a node of a sharded cluster. Raises ShmcacheError.

    Also None, with a note on stderr, if `this_node` or `direct=true` asks for that node alone.
    """
    from shmcache.client.routing.url import parse

    if target.instance is not None:
        if this_node:
            note_one_node(target.instance)
        if this_node or _sharded_memory(target.instance) is None:
            return None
    endpoint, cluster = _ask_cluster(target, timeout)
    if cluster is None or (len(cluster["sets"]) < 2 and cluster["slots"]["version"] < 2):
        return None
    if this_node or (target.url and parse(target.url).is_direct):
        note_one_set(f"node {cluster['node']}", cluster["set"], len(cluster["slots"]["owners"]))
        return None
    return Sets(target, endpoint, cluster, timeout)


def note_one_node(instance: str) -> None:
    """For commands that cover one node: on a sharded cluster, say so on stderr."""
    if memory := _sharded_memory(instance):
        note_one_set(f"node {memory.node.name}", memory.set, len(memory.owners.sets))


def note_one_set(node: str, name: str, sets: int) -> None:
    count = f"{sets} set{'s' * (sets != 1)}"
    text = f"this covers only {node} of set {name}; the cluster's keys are divided among {count}"
    print(f"shmcache: {shown(text)}", file=sys.stderr)
