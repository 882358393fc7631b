"""`read_from_replicas`: a set's nodes take turns at reads, and its primary answers if one fails. No I/O."""

import time
from collections.abc import Callable
from itertools import count
from typing import Any, Final

from .._engine import Detour
from ..errors import CommandFailed, ProtocolError, ShmcacheError, WrongSet, WrongType
from ..limits import CLIENT_REPLICA_REST_S, CLIENT_REPLICA_WAIT_S
from ..protocol.commands import READ_ONLY, Args
from ..protocol.scripts import RUN_SCRIPTS
from .calls import Call
from .cursors import CURSOR_AT
from .exchange import Deadline, Steps
from .nodes import Answer, Choice, Node, Nodes
from .options import RequestOptions
from .routes import RouterRoute
from .search import Search
from .shards import command_steps

_OF_PRIMARY: Final = frozenset(
    {"CHECKSTAMP", "GETSTAMP", "KEYSTAMP", "XREAD", *CURSOR_AT, *RUN_SCRIPTS}
    | {"DBSIZE", "ECHO", "INFO", "KEYS", "MEMORY", "PING", "RANDOMKEY", "SCRIPT", "TIME"}
)
"""Stamps guard later writes, cursors and scripts belong to one node, and the rest describe the node."""
SPREAD: Final = READ_ONLY - _OF_PRIMARY


class _OneNode(Nodes):
    def __init__(self, node: Node, identity: str, use: Callable[[Choice | None], None]) -> None:
        super().__init__({node.address: node.server_key}, use, is_direct=True)
        self._identity = identity

    def _checked(self, node: Node, reply: Any, now: float) -> Answer:
        if isinstance(reply, ShmcacheError):
            raise reply
        if (answer := Answer.read(reply, now)).cluster_id != self._identity:
            raise ProtocolError(f"{node.address} belongs to another cluster or set")
        return answer


class ReplicaRoute(RouterRoute):
    """The route to one node of a set, for reads."""

    def __init__(self, node: Node, identity: str) -> None:
        super().__init__(node.address, is_direct=True)
        self._search = Search
        self.nodes = _OneNode(node, identity, self._use)
        self.rests_until = 0.0
        """After a failure it gets no reads until then."""

    def learn_layout(self, node: Node | None, cluster: dict[str, Any]) -> None:
        """This route stays at its node."""


class Replicas:
    """The other nodes of the set that a route leads to."""

    def __init__(self) -> None:
        self._routes: dict[tuple[str, bytes | None, str], ReplicaRoute] = {}
        self._choice: Choice | None = None
        self._turns = count()

    def next(self, nodes: Nodes) -> ReplicaRoute | None:
        """None if it is the turn of the node that the client uses anyway."""
        if (choice := nodes.current) is None:
            return None
        if choice is not self._choice:
            self._routes, self._choice = self._routes_beside(choice, nodes), choice
        now = time.monotonic()
        turns = [None, *(route for route in self._routes.values() if route.rests_until <= now)]
        return turns[next(self._turns) % len(turns)]

    def _routes_beside(
        self, choice: Choice, nodes: Nodes
    ) -> dict[tuple[str, bytes | None, str], ReplicaRoute]:
        (current, answer), routes = choice, {}
        for node in list(nodes.known.values()):
            if node.address in answer.members and node is not current:
                key = node.address, node.server_key, answer.cluster_id
                routes[key] = self._routes.get(key) or ReplicaRoute(node, answer.cluster_id)
        return routes


def without_reads(call: Call) -> Call:
    """A dispatcher knows one node, so it must leave these reads to `spread_steps`."""

    def other(args: tuple[Any, ...], timeout: float) -> Any:
        if args[0] in SPREAD:
            raise Detour
        return call(args, timeout)

    return other


def spread_steps(route: RouterRoute, args: Args, deadline: Deadline, options: RequestOptions) -> Steps:
    """As `command_steps`."""
    if args[0] in SPREAD and route.nodes is not None:
        replicas = route.replicas = route.replicas or Replicas()
        if (replica := replicas.next(route.nodes)) is not None:
            wait_s = min(CLIENT_REPLICA_WAIT_S, (deadline.at - time.monotonic()) / 2)
            try:
                return (yield from command_steps(replica, args, Deadline.after(wait_s), options))
            except (CommandFailed, WrongSet, WrongType):
                pass
            except ShmcacheError:
                replica.rests_until = time.monotonic() + CLIENT_REPLICA_REST_S
    return (yield from command_steps(route, args, deadline, options))
