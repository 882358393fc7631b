"""A client in a cluster of several replica sets: it passes each command to a pinned client of the key's set.

A pinned client has its own route and dispatcher, and shares the channels of the application's client. It
passes WRONGSET on, and the steps here repeat what was refused. No I/O.
"""

import contextlib
import time
from collections.abc import Callable, Generator, Sequence
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from .._engine import Detour, key_slot
from ..errors import ConfigError, ResponseError, ShmcacheError, WrongSet
from ..protocol.commands import SINGLE_KEY, Args, slot_of_key
from ..protocol.connections.curve import is_loopback
from ..protocol.waits import wait_ms, with_wait
from .access import find_access, settings_of
from .arguments import plain
from .cursors import CURSOR_AT
from .divisions import Division, runs_of, to_repeat
from .exchange import Deadline, Step, Steps
from .parallel import parallel
from .redirects import follow_steps, part_steps, served_steps
from .routes import LocalRoute, RouterRoute
from .set_plans import SWEEPS, concerns_all_sets, needs_all_sets, plan_sets, set_of_keys, set_of_transaction
from .set_routes import Layout, SetRoute
from .sweeps import set_scan_steps, sweep_steps

if TYPE_CHECKING:
    from .core import ClientCore

Results = Generator[Step, Any, list[Any]]
"""Steps that return raw results, with errors in their places."""
_Sender = Callable[["ClientCore", list[Args], Deadline], Results]


class Sets:
    def __init__(self, template: "ClientCore", layout: Layout) -> None:
        """`template`: a pinned copy of the application's client."""
        self.layout, self.home, self._template = layout, layout.home, template
        self._clients: dict[str, ClientCore] = {}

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

    def client(self, name: str) -> Any:
        """The pinned client of a set. Raises ConfigError if the keys for it are missing."""
        client = self._clients.get(name)
        if client is None:
            client = self._template._pinned_to(self._route(name))
            client._set_name, self._clients[name] = name, client
        if type(route := client._route) is SetRoute:
            route.note_use()
        return client

    def client_of(self, keys: Sequence[Any], what: str = "one call") -> Any:
        """Raises CrossSlot."""
        return self.client(set_of_keys(plain((*keys,)), self.layout.owners, what) if keys else self.keyless)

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
        if concerns_all_sets(args):
            return None
        try:
            parts, merge = plan_sets(args, self.layout.owners, self.keyless)
        except ResponseError:
            return None
        return self.client(*parts) if merge is None else None

    def call(self, args: tuple[Any, ...], timeout: float) -> Any:
        """As `Dispatcher.call`. A Detour that has sent something also names the pinned client."""
        if self._template._route.layout is not self.layout or args[0] in CURSOR_AT:
            raise Detour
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

    def command_steps(self, args: Args, deadline: Deadline, *, is_entered: bool = False) -> Steps:
        """The raw result of one command. Raises ShmcacheError if any set fails."""
        if args[0] in SWEEPS and concerns_all_sets(args):
            steps = set_scan_steps if args[0] == "SCAN" else sweep_steps
            return (yield from steps(self, args, deadline, is_entered))
        send = partial(_each_steps, is_entered=is_entered)
        if concerns_all_sets(args):
            result = yield from self._all_sets_steps(args, deadline, send)
        else:
            (result,) = yield from self._run_steps([args], deadline, send)
        if isinstance(result, Exception):
            raise result
        return result

    def _all_sets_steps(self, args: Args, deadline: Deadline, send: _Sender) -> Steps:
        if needs_all_sets([args]):
            yield from self.refresh_steps(deadline)
        plan = plan_sets(args, self.layout.owners, self.keyless)
        results = yield from self._send_steps(list(plan.parts.values()), list(plan.parts), deadline, send)
        # Only a set that has left the cluster refuses such a command.
        return plan.result([result for result in results if type(result) is not WrongSet] or results)

    def refresh_steps(self, deadline: Deadline) -> Steps:
        """Learn the owners that the client's own set knows. They can lag a second behind others' moves."""
        if isinstance(self._template._route, LocalRoute):
            self.layout.look()
        else:
            with contextlib.suppress(WrongSet):
                yield from served_steps(self.client(self.keyless)._route, deadline)

    def of_transaction(self, commands: Sequence[Args]) -> str:
        """Raises CrossSlot."""
        return set_of_transaction(commands, self.layout.owners, self.keyless)

    def of_pipeline(self, commands: Sequence[Args]) -> str | None:
        """The set that can get all commands unchanged and at once, if there is one."""
        if len(runs_of(commands)) > 1 or concerns_all_sets(commands[0]):
            return None
        return Division.of(commands, self.layout.owners, self.keyless).sole_set

    def pipeline_steps(self, commands: Sequence[Args], deadline: Deadline) -> Results:
        """The sets work in parallel, each on its commands in order."""
        results: list[Any] = []
        for run in runs_of(commands):
            if not concerns_all_sets(run[0]):
                results += yield from self._run_steps(run, deadline, _batch_steps)
                continue
            try:
                results.append((yield from self.command_steps(run[0], deadline, is_entered=True)))
            except ShmcacheError as error:
                results.append(error)
        return results

    def _run_steps(self, commands: Sequence[Args], deadline: Deadline, send: _Sender) -> Results:
        """Send the commands, then the refused parts to their new owners, and so on."""
        rounds: list[tuple[Division, list[Any], list[int]]] = []
        repeated: list[Any] = []
        for attempt in count(1):
            division = Division.of(commands, self.layout.owners, self.keyless)
            results = yield from self._send_steps(division.parts, division.names, deadline, send)
            places = to_repeat(division.parts, results)
            rounds.append((division, results, places))
            if not places:
                break
            routes = [self.client(name)._route for name in {division.names[place] for place in places}]
            try:
                yield from follow_steps(self._template, results[places[0]], deadline, attempt, routes)
            except ShmcacheError as error:
                repeated = [error] * len(places)
                break
            commands = [division.parts[place] for place in places]
        for division, results, places in reversed(rounds):
            for place, result in zip(places, repeated, strict=True):
                results[place] = result
            repeated = division.merged(results)
        return repeated

    def _send_steps(self, parts: list[Args], names: list[str], deadline: Deadline, send: _Sender) -> Results:
        shares: dict[str, list[Args]] = {}
        for name, part in zip(names, parts, strict=True):
            shares.setdefault(name, []).append(part)
        deadlines = {name: deadline.branch() for name in shares}
        outcomes = yield from parallel(
            [send(self.client(name), shares[name], deadlines[name]) for name in shares]
        )
        results = {}
        for (name, own), outcome in zip(shares.items(), outcomes, strict=True):
            found = [outcome] * len(own) if isinstance(outcome, ShmcacheError) else outcome
            deadline.has_doubt |= deadlines[name].has_doubt and WrongSet in map(type, found)
            results[name] = iter(found)
        return [next(results[name]) for name in names]


def _batch_steps(client: Any, commands: list[Args], deadline: Deadline) -> Results:
    return client.pipeline()._batch_steps(commands, deadline)  # type: ignore[no-any-return]


def _shortened(args: Args, deadline: Deadline) -> Args:
    """A command with WAIT asks its new set only for the rest of its time."""
    if not (asked_ms := wait_ms([args])):
        return args
    spent_ms = int((time.monotonic() - deadline.at + deadline.timeout) * 1000)
    return with_wait(args, max(1, asked_ms - max(0, spent_ms)))


def _each_steps(client: "ClientCore", parts: list[Args], deadline: Deadline, *, is_entered: bool) -> Results:
    results = []
    for part in parts:
        try:
            results.append(
                (yield from part_steps(client, _shortened(part, deadline), deadline, is_entered=is_entered))
            )
        except ShmcacheError as error:
            results.append(error)
    return results
