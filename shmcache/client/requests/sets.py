"""The replica sets of a sharded cluster as one client uses them: which has a key, and the route to it."""

from collections.abc import Sequence
from typing import Any

from ...errors import ConfigError, CrossSlot
from ...protocol.commands import Args, slot_of_key
from ...protocol.connections.curve import is_loopback
from ..routing.access import find_access, settings_of
from ..routing.layout import Layout
from ..routing.routes import AnyRoute, LocalRoute
from ..routing.set_routes import SetRoute
from .arguments import plain
from .calls import Network
from .ordering import set_push_runs, set_runs
from .set_plans import Division, concerns_all_sets, divide_by_sets, keys_of, set_of_keys


class Sets:
    def __init__(self, home_route: AnyRoute, layout: Layout, network: Network) -> None:
        """`home_route`: the one by which the client has connected."""
        self.layout, self.home = layout, layout.home
        self._home_route, self._network = home_route, network
        self._routes: dict[str, AnyRoute] = {}

    @property
    def names(self) -> list[str]:
        """The sets that own slots."""
        return self.layout.owners.holders

    @property
    def keyless(self) -> str:
        """The set that answers commands without keys: the client's own, while that is in the cluster."""
        return self.home if self.home in self.layout.owners.ranges else self.names[0]

    def of_key(self, key: Any) -> str:
        return self.layout.owners.by_slot[slot_of_key(plain((key,))[0])]

    def of_keys(self, keys: Sequence[Any], what: str = "one call") -> str:
        """Raises CrossSlot."""
        return set_of_keys(plain((*keys,)), self.layout.owners, what) if keys else self.keyless

    def of_transaction(self, commands: Sequence[Args]) -> str:
        """Raises CrossSlot."""
        if name := next((args[0] for args in commands if concerns_all_sets(args)), None):
            text = f"{name} concerns all replica sets, so it cannot be part of a transaction"
            raise CrossSlot("CROSSSLOT", text)
        return self.of_keys([key for args in commands for key in keys_of(args)], "a transaction")

    def divide(self, commands: Sequence[Args]) -> Division | list[int]:
        """The commands by sets, or else the lengths of runs that have to be sent one after the other."""
        if len(commands) > 1 and len(runs := set_runs(commands)) > 1:
            return runs
        division = divide_by_sets(commands, self.layout.owners, self.keyless)
        return set_push_runs(commands, division) or division

    def of_pipeline(self, commands: Sequence[Args]) -> str | None:
        """The set that can get all commands unchanged and at once, if there is one."""
        if concerns_all_sets(commands[0]) or len(set_runs(commands)) > 1:
            return None
        division = divide_by_sets(commands, self.layout.owners, self.keyless)
        return division.names[0] if division.merges is None and len(set(division.names)) == 1 else None

    def route(self, name: str) -> AnyRoute:
        """The route to a set, which is about to be used. Raises ConfigError if its CURVE keys are missing."""
        route = self._routes.get(name)
        if route is None:
            route = self._routes[name] = self._open(name)
        if type(route) is SetRoute:
            route.note_use()
        return route

    def _open(self, name: str) -> AnyRoute:
        home, layout, is_direct = self._home_route, self.layout, False
        if isinstance(home, LocalRoute):
            if name == layout.home:
                return home
            seeds, only_loopback = self._open_network(name)
            address, key = layout.nearby.get(name, ("", None))
            if address and (is_loopback(address) or not only_loopback):
                seeds, is_direct = {address: key if any(seeds.values()) else None}, True
        else:
            seeds, only_loopback = home.seeds | dict([layout.source]), home.only_loopback
        if not isinstance(route := layout.routes.get(name), SetRoute):
            route = layout.routes[name] = SetRoute(
                layout,
                name,
                seeds,
                only_loopback=only_loopback,
                changed=self._network.changed,
                is_direct=is_direct,
            )
        return route

    def _open_network(self, name: str) -> tuple[dict[str, bytes | None], bool]:
        """Give a shm client its CURVE keys. Returns the seeds, and whether only loopback is allowed.

        The cluster region has the servers' public keys, so the application supplies only `client_key`.
        """
        (keys, channels, _), (address, server_key) = self._network, self.layout.source
        settings = settings_of({}, keys)
        if settings["curve"] != "off" and server_key is not None and settings["client_key"]:
            if channels.access is None:
                channels.access = find_access(address, {}, settings | {"server_key": server_key.decode()})
            return {address: server_key}, False
        needs_curve = settings["curve"] == "on" or not all(map(is_loopback, self.layout.members[name]))
        if settings["curve"] != "off" and needs_curve:
            advice = "pass client_key, a key pair file that its nodes authorize, or " if server_key else ""
            raise ConfigError(
                f"replica set {name!r} is reached over TCP, which needs CURVE keys: {advice}pass "
                "curve=off if the nodes do not encrypt"
            )
        return {address: None}, settings["curve"] != "off"
