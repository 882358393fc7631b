"""Routes through a router, also to the replicas of a set. `routes` has the rules for sharing them."""

import time
from collections import deque
from collections.abc import Callable, Generator, Iterable
from itertools import count
from typing import TYPE_CHECKING, Any

from ...errors import (
    NotAuthorized,
    ReleaseMismatch,
    Unavailable,
    WrongSet,
)
from ...limits import (
    CLIENT_RECHECK_S,
    CLIENT_RESEND_MS,
    CLIENT_TOPOLOGY_CALLS_MAX,
    MESSAGE_BYTES_MAX,
)
from ...protocol.commands import Args, SlotMap
from ...protocol.connections.host_addresses import hosts_of, prefetch
from ...protocol.wire.codec import decode_results
from ...protocol.wire.topology import (
    QUESTION,
    check_topology,
    read_topology,
    read_write_slots,
)
from .endpoints import DATA, marked
from .exchange import (
    CLOSED,
    POLL_S,
    Deadline,
    Probes,
    Receive,
    Request,
    Step,
    Target,
    calling,
    exchange,
    most_of,
)
from .explanation import explanation
from .late_writes import LateWrites
from .policy import refusal_error

if TYPE_CHECKING:
    from .layout import Layout
    from .nodes import Choice, Node, Nodes


class RouterRoute:
    """An instance behind a router, which forwards by slot: all shards have its one endpoint.

    In a cluster, `nodes` chooses the router.
    """

    sees_workers = has_own_clock = False
    memory = None
    message_bytes = MESSAGE_BYTES_MAX

    def __init__(
        self,
        endpoint: str,
        secured: bool = False,
        *,
        seeds: dict[str, bytes | None] | None = None,
        is_direct: bool = False,
        only_loopback: bool = False,
        changed: Callable[["RouterRoute"], None] = lambda _route: None,
    ) -> None:
        """`seeds`, `is_direct`, `only_loopback`: as for `Nodes`. `changed` is called when a cluster's
        `target` has changed.
        """
        self.seeds = seeds or {endpoint: None}
        self.endpoint = endpoint
        self.where = ",".join(self.seeds) + (" (with CURVE)" if secured else "")
        self.epoch = self.ahead_us = 0
        self._target: Target | None = Target(endpoint, (0, 0))
        self.known: SlotMap | None = None
        self._write_slots: SlotMap | None = None
        self.late_writes = LateWrites()
        self._stale = False
        """What is known may not be true any more."""
        self._is_direct, self.only_loopback, self._changed = is_direct, only_loopback, changed
        self._recheck_at = 0.0
        self._asked_at: deque[float] = deque(maxlen=CLIENT_TOPOLOGY_CALLS_MAX)
        """When the latest calls since the last answer have asked for the topology."""
        self.set_epoch: int | None = None
        self.is_replicated = False
        """As in `LocalRoute`, by the latest `topology` reply."""
        self.layout: Layout | None = None
        """Once the router turns out to be of a cluster with several sets."""
        self.replicas: Replicas | None = None
        """Once a client with `read_from_replicas` has read."""
        self.nodes = self._new_nodes() if len(self.seeds) > 1 else None
        """With a single address, None until that turns out to be a cluster node."""

    def _new_nodes(self) -> "Nodes":
        # Imported here, so that clients outside a cluster do not pay for it.
        from .nodes import Nodes

        return Nodes(self.seeds, self._use, is_direct=self._is_direct, only_loopback=self.only_loopback)

    def search(self) -> Probes | None:
        if (nodes := self.nodes) is None:
            return None
        from .search import Search

        return Search(nodes)

    def _use(self, choice: "Choice | None") -> None:
        former = self._target
        if choice is None:
            self._target, self._stale = None, True
        else:
            node, answer = choice
            target = Target(
                marked(node.address, DATA, node.server_key, answer.epoch), (0, 0), answer.epoch, node
            )
            if target != former or not self.ready or self.forwards != ("write_slots" in answer.topology):
                self.learn_layout(node, answer.topology["cluster"])
                self._adopt(answer.topology)
                self._target, self.set_epoch, self._stale = target, answer.epoch, False
            self._recheck_at = time.monotonic() + CLIENT_RECHECK_S
        if self._target != former:
            self._changed(self)

    def learn_layout(self, node: "Node | None", cluster: dict[str, Any]) -> None:
        """Take the field `cluster` of the node's `topology` reply."""
        known, slots = self.layout, cluster.get("slots") or {"version": 0}
        if known is not None and known.describes(cluster["id"], known.home):
            known.learn(cluster)
        elif len(cluster["sets"]) < 2 and slots["version"] < 2:
            self.layout = None
        elif node is not None:
            from .layout import Layout

            self.layout = Layout.of_node(node, cluster)
            self._changed(self)

    def _adopt(self, answer: Any) -> None:
        """Take the slot maps of a `topology` reply."""
        known, self.epoch, _ = read_topology(answer)
        self._write_slots = read_write_slots(answer)
        self.is_replicated = self.forwards or answer.get("is_replicated") is True
        self.message_bytes = most_of(answer.get("message_bytes", 0))
        self.known = known

    def find(self, deadline: Deadline) -> Generator[Step, Any]:
        """In a cluster: confirm the current node, or move to a better one."""
        from .search import find_steps

        nodes = self.nodes
        error = nodes and (yield from find_steps(nodes, deadline))
        if nodes and nodes.is_dissolved:
            self.nodes, self.layout, self.set_epoch, self._stale = None, None, None, True
            self._target = Target(self.endpoint, (0, 0))
            self._changed(self)
            yield from self.prepare(deadline)
        elif isinstance(error, WrongSet):
            raise error
        elif error:
            raise refusal_error(error, may_have_happened=deadline.has_doubt)

    @property
    def ready(self) -> bool:
        """Whether `slots` are known."""
        return self.known is not None and not self._stale

    @property
    def slots(self) -> SlotMap:
        if (known := self.known) is None:
            raise Unavailable(CLOSED)
        return known

    @property
    def write_slots(self) -> SlotMap:
        """By which writes are split: the slots of the primary, if they are forwarded to one."""
        return self._write_slots or self.slots

    @property
    def forwards(self) -> bool:
        """Whether writes go on to a primary."""
        return self._write_slots is not None

    def detach(self) -> None:
        """Ask for the topology again before the next command."""
        self.known = self.layout = None

    def prepare(self, deadline: Deadline) -> Generator[Step, Any]:
        """Ask the router for the topology, once, and again when an answer shows that it has changed."""
        while not self.ready and self._must_wait_to_ask(deadline):
            yield Receive(time.monotonic() + POLL_S)
        if self.ready:
            return
        if self.nodes is not None:
            return (yield from self.find(deadline))
        request = calling("topology", **QUESTION)
        self._asked_at.append(time.monotonic())
        yield from exchange(self, [request], deadline)
        self._asked_at.clear()
        if isinstance(request.outcome, NotAuthorized | ReleaseMismatch):
            raise request.outcome
        if not isinstance(request.outcome, bytes):
            assert request.outcome is not None
            why = explanation(self.endpoint) or request.outcome
            raise Unavailable(f"no router answers at {self.where}: {why}") from request.outcome
        results = decode_results(request.outcome)
        answer: Any = results[0] if results else None
        check_topology(answer, self.endpoint)
        if isinstance(answer, dict) and "cluster" in answer:
            nodes = self.nodes or self._new_nodes()
            self.nodes = nodes
            nodes.note(nodes.seeds[0], answer, time.monotonic())
            prefetch(hosts_of(nodes.known))
            return (yield from self.prepare(deadline))
        self._adopt(answer)
        self._stale = False

    def _must_wait_to_ask(self, deadline: Deadline) -> bool:
        """Thousands of tasks may make a client's first calls, and a topology takes milliseconds to read."""
        now, asked_at = time.monotonic(), list(self._asked_at)
        is_crowded = (
            len(asked_at) == CLIENT_TOPOLOGY_CALLS_MAX and now < asked_at[0] + CLIENT_RESEND_MS / 1000
        )
        return is_crowded and now + POLL_S < deadline.at

    def target(self, slot: int, flags: int = 0) -> Target | None:
        return self._target

    def revive(self, deadline: Deadline) -> Iterable[Step]:
        """Nothing is started on other hosts."""
        return ()

    def fits(self, plan: int, flags: int) -> bool:
        """The router checks it."""
        return True

    def reads_at_primary(self, commands: Iterable[Args]) -> bool:
        """As in `LocalRoute`."""
        return self.forwards and self.late_writes.concern(commands)

    def forget(self) -> None:
        """The router goes by the slot, so this is a needless split at worst; but for writes that are
        forwarded elsewhere since.
        """
        self._stale = True

    def wrote(self, request: Request, *, forwarded: bool, is_late: bool) -> None:
        self.late_writes.note_reply(request.commands, request.sent_at, is_late=is_late)
        if forwarded != (self._write_slots is not None):
            # The role of the instance is another one than when it was asked.
            self._stale = True
        elif (
            forwarded
            and self.nodes is not None
            and not self._is_direct
            and time.monotonic() >= self._recheck_at
        ):
            self._stale = True


class ReplicaRoute(RouterRoute):
    """The route to one node of a set, for reads."""

    def __init__(self, node: "Node", identity: str) -> None:
        from .nodes import OneNode

        super().__init__(node.address, is_direct=True)
        self.nodes = OneNode(node, identity, self._use)
        self.rests_until = 0.0
        """After a failure it gets no reads until then."""

    def learn_layout(self, node: "Node | None", cluster: dict[str, Any]) -> None:
        """This route stays at its node."""


class Replicas:
    """The other nodes of the set that a route leads to."""

    def __init__(self) -> None:
        self._routes: dict[tuple[str, bytes | None, str], ReplicaRoute] = {}
        self._choice: Choice | None = None
        self._turns = count()

    def next(self, nodes: "Nodes") -> ReplicaRoute | None:
        """None if it is the turn of the node that the client uses anyway."""
        if (choice := nodes.current) is None:
            return None
        if choice is not self._choice:
            self._routes, self._choice = self._routes_beside(choice, nodes), choice
        now = time.monotonic()
        turns = [None, *(route for route in self._routes.values() if route.rests_until <= now)]
        return turns[next(self._turns) % len(turns)]

    def _routes_beside(
        self, choice: "Choice", nodes: "Nodes"
    ) -> dict[tuple[str, bytes | None, str], ReplicaRoute]:
        (current, answer), routes = choice, {}
        for node in list(nodes.known.values()):
            if node.address in answer.members and node is not current:
                key = node.address, node.server_key, answer.cluster_id
                routes[key] = self._routes.get(key) or ReplicaRoute(node, answer.cluster_id)
        return routes
