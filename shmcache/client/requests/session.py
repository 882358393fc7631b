"""What the steps of a call need of their client: its route, options and database. No I/O."""

import contextlib
import time
from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

from ...errors import ProtocolError, ResponseError, TooStale, Unavailable, WrongSet
from ...limits import CLIENT_REDIRECT_DELAY_MS_MAX, CLIENT_REFRESH_S_MAX
from ...protocol.wire.slot_owners import Served
from ..routing.exchange import Deadline, Receive, Step, Steps, calling, exchange, sole
from ..routing.hub_route import HubRoute
from ..routing.parallel import parallel
from ..routing.policy import refusal_error
from ..routing.routes import AnyRoute, LocalRoute, RouterRoute
from .calls import Network
from .databases import entered
from .options import NO_OPTIONS, RequestOptions

if TYPE_CHECKING:
    from .sets import Sets


@dataclass(slots=True, eq=False, repr=False)
class Session:
    """Each view of a client has its own, and they share the routes."""

    route: AnyRoute
    hub: HubRoute
    options: RequestOptions = NO_OPTIONS
    database: int = 0
    is_pinned: bool = False
    """Whether all commands take `route`, also in a cluster of several replica sets."""
    set_name: str = ""
    """The set that `pinned_to` was given."""
    network: Network | None = None
    _sets: "Sets | None" = field(default=None, init=False)
    _pinned: "dict[str, Session]" = field(default_factory=dict, init=False)

    def entered(self, args: tuple[Any, ...]) -> tuple[Any, ...]:
        """A command with its keys as they are stored."""
        return entered(self.database, args) if self.database else args

    def check_fresh(self) -> None:
        """Before a local read. Raises TooStale if this host's replica lags by more than the options allow."""
        if (memory := self.route.memory) is not None:
            # No worker sets its clock, or removes the expired keys that DBSIZE would count.
            memory.shard().engine.catch_up()
        most = self.options.max_staleness
        if most is not None and isinstance(self.route, LocalRoute):
            age = self.route.replica_age()
            if age is not None and age > most:
                raise TooStale(f"this replica is {age:.3f} s behind; max_staleness allows {most:g} s")

    @property
    def follows_moves(self) -> bool:
        """Whether it handles WRONGSET. A cluster of one set counts: it can become sharded at any time."""
        return not self.is_pinned and (self.route.layout is not None or self.route.set_epoch is not None)

    @property
    def sets(self) -> "Sets | None":
        """None if there is only one replica set, or the session is pinned or not connected."""
        layout, sets = self.route.layout, self._sets
        if layout is None or self.is_pinned or self.network is None:
            return None
        if sets is None or sets.layout is not layout:
            # Imported here, so that other clients do not pay for it.
            from .sets import Sets

            sets = self._sets = Sets(self.route, layout, self.network)
        return sets

    def pinned_to(self, route: AnyRoute, set_name: str = "") -> "Session":
        hub = self.hub if route is self.route else HubRoute(route)
        return replace(self, route=route, hub=hub, is_pinned=True, set_name=set_name)

    def in_set(self, sets: "Sets", name: str) -> "Session":
        """The pinned session of a set. Raises ConfigError if its CURVE keys are missing."""
        route, pinned = sets.route(name), self._pinned.get(name)
        if pinned is None or pinned.route is not route:
            pinned = self._pinned[name] = self.pinned_to(route, name)
        return pinned

    def of_keys(self, keys: Sequence[Any]) -> "Session":
        """The pinned session of the keys' set, or this one if it does not route. Raises CrossSlot."""
        sets = self.sets
        return self if sets is None else self.in_set(sets, sets.of_keys(keys))

    def discover_steps(self, deadline: Deadline) -> Generator[Step, Any, "Sets | None"]:
        """Return `sets`, after connecting if necessary. Known sets stay usable if the first node is down."""
        route = self.route
        if not self.is_pinned:
            if route.layout is not None and route.layout.is_outdated:
                route.detach()
                if self.network is not None:
                    self.network.changed(route)
            if route.layout is None and not route.ready:
                yield from route.prepare(deadline)
            if (layout := route.layout) is not None:
                layout.look()
        return self.sets

    def refresh_steps(self, deadline: Deadline) -> Steps:
        """In a cluster: learn the slot owners from the client's own set, which may lag a second behind."""
        if (sets := self.sets) is None:
            if self.route.set_epoch is not None:
                yield from served_steps(self.route, deadline)
        elif isinstance(self.route, LocalRoute):
            sets.layout.look()
        else:
            with contextlib.suppress(WrongSet):
                yield from served_steps(sets.route(sets.keyless), deadline)

    def follow_steps(
        self,
        error: ResponseError,
        deadline: Deadline,
        attempt: int,
        routes: Iterable[AnyRoute],
    ) -> Steps:
        """After WRONGSET: ask the refusing routes for the slot owners. Raises Unavailable at the deadline."""
        layout = self.route.layout
        known = layout and layout.owners
        at = min(deadline.at, time.monotonic() + CLIENT_REFRESH_S_MAX)
        # Errors are ignored, because the retry may not need these nodes.
        yield from parallel([served_steps(route, Deadline(at, deadline.timeout)) for route in routes])
        layout = self.route.layout
        if (layout and layout.owners) is known:
            yield from cutover_steps(attempt, deadline, error.message)

    def used_routes(self) -> list[AnyRoute]:
        """The routes that any pinned client may have used."""
        layout = self.route.layout
        routes = [] if layout is None else list(layout.routes.values())
        used = [route for route in routes if isinstance(route, RouterRoute) and route.ready]
        return [self.route, *used] if layout is None or isinstance(self.route, LocalRoute) else [*used]


def served_steps(route: AnyRoute, deadline: Deadline) -> Generator[Step, Any, Served]:
    """The slots that the route's cluster node serves now. The client also learns the owners from it."""
    yield from route.prepare(deadline)
    if isinstance(route, LocalRoute):
        return route.served()
    request = calling("topology")
    yield from exchange(route, [request], deadline)
    try:
        cluster = sole(request)["cluster"]
        route.learn_layout(request.sent_to and request.sent_to.node, cluster)
        return Served.from_json(cluster["served"])
    except KeyError, TypeError, ValueError:
        raise ProtocolError("malformed topology reply") from None


def cutover_steps(attempt: int, deadline: Deadline, why: str) -> Generator[Step, Any]:
    """Pause while a slot changes its owner. Raises Unavailable at the deadline."""
    until = time.monotonic() + min(attempt * attempt, CLIENT_REDIRECT_DELAY_MS_MAX) / 1000
    if until >= deadline.at:
        error = Unavailable(f"a slot move did not end within {deadline.timeout:g} s: {why}")
        raise refusal_error(error, may_have_happened=deadline.has_doubt)
    while time.monotonic() < until:
        yield Receive(until)
