"""A client in a cluster of several replica sets: it passes each command to a pinned client of the key's set.

A pinned client has its own route and dispatcher, and shares the channels of the application's client. No I/O.
"""

from collections.abc import Generator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from .._engine import Detour, key_slot
from ..errors import ConfigError, ResponseError, ShmcacheError
from ..protocol.commands import SINGLE_KEY, Args, slot_of_key, slots_of_keys
from ..protocol.curve import is_loopback
from .access import find_access, settings_of
from .arguments import plain
from .cursors import CURSOR_AT, for_server, scan_steps
from .exchange import Deadline, Step, Steps
from .parallel import parallel
from .routes import LocalRoute, RouterRoute
from .set_plans import SetPlan, plan_sets, set_of_keys, set_of_transaction
from .set_routes import Layout, SetRoute

if TYPE_CHECKING:
    from .core import ClientCore


class Division(NamedTuple):
    """The commands of a pipeline by set."""

    commands: dict[str, list[Args]]
    plans: list[str | SetPlan | ResponseError]
    """For each command: its set if it goes there unchanged, else its plan, or why it has none."""

    @property
    def sole_set(self) -> str | None:
        """The set that gets all commands unchanged, if there is one."""
        first = self.plans[0]
        return first if type(first) is str and self.plans.count(first) == len(self.plans) else None


class Sets:
    def __init__(self, template: "ClientCore", layout: Layout) -> None:
        """`template`: a pinned copy of the application's client."""
        self.layout, self.names, self.home = layout, layout.owners.sets, layout.home
        self._template, self._by_slot = template, layout.owners.by_slot
        self._clients: dict[str, ClientCore] = {}

    def of_key(self, key: Any) -> str:
        return self._by_slot[slot_of_key(plain((key,))[0])]

    def client(self, name: str) -> Any:
        """The pinned client of a set. Raises ConfigError if the keys for it are missing."""
        client = self._clients.get(name)
        if client is None:
            client = self._clients[name] = self._template._pinned_to(self._route(name))
        return client

    def client_of(self, keys: Sequence[Any], what: str = "one call") -> Any:
        """Raises CrossSlot."""
        return self.client(set_of_keys(plain((*keys,)), self.layout.owners, what) if keys else self.home)

    def _route(self, name: str) -> LocalRoute | RouterRoute:
        home, layout, is_direct = self._template._route, self.layout, False
        if isinstance(home, LocalRoute):
            if name == layout.home:
                return home
            seeds, only_loopback = self._open_network(name)
            address, key = layout.nearby.get(name, ("", None))
            if address and (is_loopback(address) or not only_loopback):
                seeds, is_direct = {address: key if any(seeds.values()) else None}, True
        else:
            seeds, only_loopback = home.seeds | dict([layout.source]), home.only_loopback
        if name not in layout.routes:
            layout.routes[name] = SetRoute(
                layout,
                name,
                seeds,
                only_loopback=only_loopback,
                changed=self._template._after_move,
                is_direct=is_direct,
            )
        return layout.routes[name]

    def _open_network(self, name: str) -> tuple[dict[str, bytes | None], bool]:
        """Give a shm client its CURVE keys. Returns the seeds, and whether only loopback is allowed.

        The cluster region has the servers' public keys, so the application supplies only `client_key`.
        """
        client, (address, server_key) = self._template, self.layout.source
        settings = settings_of({}, client._keys)
        if settings["curve"] != "off" and server_key is not None and settings["client_key"]:
            if client._channels.access is None:
                client._channels.access = find_access(
                    address, {}, settings | {"server_key": server_key.decode()}
                )
            return {address: server_key}, False
        needs_curve = settings["curve"] == "on" or not all(map(is_loopback, self.layout.members[name]))
        if settings["curve"] != "off" and needs_curve:
            advice = "pass client_key, a key pair file that its nodes authorize, or " if server_key else ""
            raise ConfigError(
                f"replica set {name!r} is reached over TCP, which needs CURVE keys: {advice}pass "
                "curve=off if the nodes do not encrypt"
            )
        return {address: None}, settings["curve"] != "off"

    def sole_client(self, args: Args) -> Any:
        """The pinned client that executes a plain command unchanged; None if there is none."""
        try:
            parts, merge = plan_sets(args, self.layout.owners, self.home)
        except ResponseError:
            return None
        return self.client(*parts) if merge is None else None

    def call(self, args: tuple[Any, ...], timeout: float) -> Any:
        """As `Dispatcher.call`."""
        if self._template._route.layout is not self.layout or args[0] in CURSOR_AT:
            raise Detour
        if args[0] in SINGLE_KEY and len(args) > 1 and type(args[1]) in (str, bytes):
            name = self._by_slot[key_slot(args[1])]
            client = self._clients.get(name) or self.client(name)
        elif (client := self.sole_client(plain(args))) is None:
            raise Detour
        call = client._call
        return call(args, timeout)

    def command_steps(self, args: Args, deadline: Deadline) -> Steps:
        """The raw result of one command. Raises ShmcacheError if any set fails."""
        plan = plan_sets(args, self.layout.owners, self.home)
        tasks = [
            _part_steps(self.client(name), (*part,), _copy(deadline)) for name, part in plan.parts.items()
        ]
        result = plan.result((yield from parallel(tasks)) if len(tasks) > 1 else [(yield from tasks[0])])
        if isinstance(result, Exception):
            raise result
        return result

    def of_transaction(self, commands: Sequence[Args]) -> str:
        """Raises CrossSlot."""
        return set_of_transaction(commands, self.layout.owners, self.home)

    def divide(self, commands: Sequence[Args]) -> Division:
        division = Division({}, [])
        has_one_key = [
            args[0] in SINGLE_KEY and len(args) > 1 and args[0] not in CURSOR_AT for args in commands
        ]
        slots = iter(
            slots_of_keys([args[1] for args, is_one in zip(commands, has_one_key, strict=True) if is_one])
        )
        for args, is_one in zip(commands, has_one_key, strict=True):
            if is_one:
                name = self._by_slot[next(slots)]
                division.commands.setdefault(name, []).append(args)
                division.plans.append(name)
                continue
            try:
                plan = plan_sets(args, self.layout.owners, self.home)
            except ResponseError as error:
                division.plans.append(error)
                continue
            for name, part in plan.parts.items():
                own = for_server(self.client(name)._route, part) if args[0] in CURSOR_AT else part
                division.commands.setdefault(name, []).append(own)
            is_unchanged = plan.merge is None and args[0] not in CURSOR_AT
            division.plans.append(next(iter(plan.parts)) if is_unchanged else plan)
        return division

    def pipeline_steps(self, commands: Sequence[Args], deadline: Deadline) -> Generator[Step, Any, list[Any]]:
        """Raw results, errors in their places. The sets work in parallel, each on its commands in order."""
        return self.divided_steps(self.divide(commands), deadline)

    def divided_steps(self, division: Division, deadline: Deadline) -> Generator[Step, Any, list[Any]]:
        pipelines = {name: self.client(name).pipeline() for name in division.commands}
        outcomes = yield from parallel(
            [pipelines[name]._batch_steps(own, _copy(deadline)) for name, own in division.commands.items()]
        )
        results = {
            name: iter([outcome] * len(own) if isinstance(outcome, ShmcacheError) else outcome)
            for (name, own), outcome in zip(division.commands.items(), outcomes, strict=True)
        }
        return [
            next(results[plan])
            if isinstance(plan, str)
            else plan.result([next(results[name]) for name in plan.parts])
            if isinstance(plan, SetPlan)
            else plan
            for plan in division.plans
        ]


def _copy(deadline: Deadline) -> Deadline:
    """Doubt about a write concerns one set only."""
    return type(deadline)(deadline.at, deadline.timeout)


def _part_steps(client: "ClientCore", args: tuple[Any, ...], deadline: Deadline) -> Steps:
    run = partial(client._raw_steps, deadline=deadline)
    if args[0] in CURSOR_AT and isinstance(client._route, RouterRoute):
        return list((yield from scan_steps(client._route, args, deadline, run)))
    return (yield from run(args))
