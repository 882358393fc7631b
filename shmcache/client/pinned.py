"""In a sharded cluster, a client passes commands to a pinned client of their replica set.

A pinned client is a view with its own route and native dispatcher. It shares the channels of the
application's client, and passes WRONGSET on.
"""

from typing import Any, Protocol, Self

from .._engine import Detour, Dispatcher, key_slot
from ..errors import ResponseError
from ..protocol.commands import SINGLE_KEY, Args
from .requests.arguments import plain
from .requests.calls import Call, Network
from .requests.cursors import CURSOR_AT
from .requests.set_plans import concerns_all_sets, plan_sets
from .requests.sets import Sets
from .routing.layout import Layout
from .routing.routes import AnyRoute


class Pinnable(Protocol):
    _call: Call
    _dispatcher: Dispatcher | None

    def _pinned_to(self, route: AnyRoute, set_name: str = "") -> Self: ...

    def _use_reader(self) -> None: ...


class PinnedClients[C: Pinnable](Sets):
    def __init__(self, client: C, home_route: AnyRoute, layout: Layout, network: Network) -> None:
        super().__init__(home_route, layout, network)
        self._template = client._pinned_to(home_route)
        """A copy, so that no reference cycle keeps the application's client alive."""
        self._clients: dict[str, C] = {}

    def client(self, name: str) -> C:
        """Raises ConfigError if the set's CURVE keys are missing."""
        route, client = self.route(name), self._clients.get(name)
        if client is None:
            client = self._clients[name] = self._template._pinned_to(route, name)
        elif client._dispatcher is None or not client._dispatcher.is_current:
            client._use_reader()
        return client

    def sole_client(self, args: Args) -> C | None:
        """The pinned client that executes a plain command unchanged; None if there is none."""
        if concerns_all_sets(args):
            return None
        try:
            parts, merge = plan_sets(args, self.layout.owners, self.keyless)
        except ResponseError:
            return None
        return self.client(*parts) if merge is None else None

    def call(self, args: tuple[Any, ...], timeout: float) -> Any:
        """As `Dispatcher.call`. A Detour that has sent something also names the pinned client."""
        if self._home_route.layout is not self.layout or args[0] in CURSOR_AT:
            raise Detour
        client: C | None
        if args[0] in SINGLE_KEY and len(args) > 1 and type(args[1]) in (str, bytes):
            client = self.client(self.layout.owners.by_slot[key_slot(args[1])])
        elif (client := self.sole_client(plain(args))) is None:
            raise Detour
        call = client._call
        try:
            return call(args, timeout)
        except Detour as detour:
            if detour.args:
                detour.args += (client,)
            raise
