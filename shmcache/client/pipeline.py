"""Commands that are collected and sent together: the part without waiting."""

import copy
from collections.abc import Generator, Sequence, Set
from functools import partial
from itertools import chain, count, groupby
from typing import TYPE_CHECKING, Any, Final, Self

from .._engine import Detour, EngineError
from ..errors import DataError, ResponseError, ShmcacheError, WrongSet
from ..protocol.commands import LOCAL, SINGLE_KEY, Args
from ..protocol.database_keys import OF_ALL_KEYS, leave
from ..protocol.databases import bare
from .arguments import Key, Value, all_plain
from .calls import Rest
from .core import LOCAL_SWEEPS, ClientCore
from .cursors import CURSOR_AT, for_server
from .databases import all_keys_steps
from .exchange import Deadline, Step
from .hub import PUBLISHING, publish_command, publisher, publishing_steps
from .local import read, reads_steps
from .methods import CommandMethods
from .replies import finish_all
from .routes import LocalRoute, RouterRoute
from .session import pipeline_steps
from .transactions import transaction_steps
from .unsupported import explain_missing
from .watching import guarded_steps

if TYPE_CHECKING:
    from .sets import Sets


class PipelineCore(CommandMethods):
    """Every method adds its command and returns the pipeline; `execute` runs them."""

    _watched_in: tuple[LocalRoute | RouterRoute, dict[str, int]] | None = None
    """The route of the watched keys' set, and the epochs of all sets, when the first key was watched."""

    def __init__(self, client: ClientCore, transaction: bool) -> None:
        self._client = client
        self._transaction = transaction
        self._commands: list[tuple[Any, ...]] = []
        self._stamps: dict[Any, int] = {}
        """Watched keys, and what tells whether they were changed."""
        self._is_guarded = False
        """Whether what is being executed begins with a look at them."""
        self._epoch: int | None = None
        """Of the replica set, when the first of them was watched."""

    def __len__(self) -> int:
        return len(self._commands)

    def __bool__(self) -> bool:
        return True

    def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Self:
        if timeout is not None:
            raise DataError("a pipeline has one timeout: pass it to execute()")
        if self._runs_at_once:
            return self._client._without_replicas()._run(args)  # type: ignore[no-any-return]
        self._commands.append(args)
        return self

    def _run_scan(self, args: tuple[Any, ...], timeout: float | None) -> Self:
        if self._runs_at_once and timeout is None:
            return self._client._run_scan(args, None)  # type: ignore[no-any-return]
        if self._client._sets is not None:
            return self._run(args, timeout)
        return self._run(tuple(for_server(self._client._route, args)), timeout)

    # GET and SET are shorter than the inherited way, because pipelines are used where speed counts.
    def get(self, name: Key, *, timeout: float | None = None) -> Self:
        """Queue GET."""
        if timeout is not None:
            return self._run(("GET", name), timeout)
        self._commands.append(("GET", name))
        return self

    def set(self, name: Key, value: Value, *options: Any, **named: Any) -> Self:
        """Queue SET, with the options of `Client.set`."""
        if options or named:
            return super().set(name, value, *options, **named)  # type: ignore[no-any-return]
        self._commands.append(("SET", name, value))
        return self

    def publish(self, channel: Key, message: Value, *, timeout: float | None = None) -> Self:
        """Queue PUBLISH.

        Messages are sent in order after all other commands have run. Not allowed in a transaction.
        """
        return self._run(publish_command("PUBLISH", channel, message), timeout)

    def spublish(self, shard_channel: Key, message: Value, *, timeout: float | None = None) -> Self:
        """Queue SPUBLISH, like `publish`."""
        return self._run(publish_command("SPUBLISH", shard_channel, message), timeout)

    def execute_command(self, *args: Any, timeout: float | None = None) -> Self:
        """Queue any command by name."""
        publish = publisher(self, args)
        found = super().execute_command(*args, timeout=timeout) if publish is None else publish(*args[1:], timeout=timeout)
        return found  # type: ignore[no-any-return]

    @property
    def _runs_at_once(self) -> bool:
        """Between `watch` and `multi`, where commands look at what the transaction will depend on."""
        return "get" in self.__dict__

    def _watched(self, stamps: dict[Any, int]) -> None:
        if self._commands:
            raise DataError("Cannot issue a WATCH after a MULTI")
        route = self._client._client_of(*self._stamps, *stamps)._route
        if not self._stamps:
            layout = self._client._route.layout
            self._epoch, self._watched_in = route.set_epoch, (route, layout.epochs if layout else {})
        self._stamps |= stamps
        # The short ways do not look whether commands run at once; only a pipeline that watches pays for that.
        self.__dict__.update(get=partial(CommandMethods.get, self), set=partial(CommandMethods.set, self))

    def multi(self) -> None:
        """Queue the following commands as a transaction."""
        if self._commands:
            raise DataError("Commands without an initial WATCH have already been issued")
        self._transaction = True
        self._collect()

    def _collect(self) -> None:
        self.__dict__.pop("get", None)
        self.__dict__.pop("set", None)

    def reset(self) -> None:
        """Discard the queued commands and stop watching keys. `discard` is an alias."""
        self._commands, self._stamps = [], {}
        self._collect()

    discard = reset

    def _take(self) -> tuple[list[tuple[Any, ...]], Set[str]]:
        """The collected commands, checked, and their names; the pipeline is empty then. Raises DataError."""
        commands, stamps = self._commands, self._stamps
        self._commands, self._is_guarded = [], bool(stamps)
        if stamps:
            self._stamps = {}
            self._collect()
        if self._is_guarded:
            commands = [("CHECKSTAMP", *chain.from_iterable(stamps.items())), *commands]
        names = {command[0] for command in commands}
        if self._is_whole and not names.isdisjoint(PUBLISHING):
            raise DataError("PUBLISH cannot be part of a transaction in this client: publish after execute()")
        commands = all_plain(commands)
        if self._client._database:
            commands = list(map(self._client._entered, commands))
        return commands, names

    @property
    def _is_whole(self) -> bool:
        """Whether what is being executed is a transaction."""
        return self._transaction or self._is_guarded

    def _read_now(self, commands: Sequence[Args], names: Set[str]) -> list[Any] | None:
        """Raw results if all commands are reads that the shared memory answers."""
        route = self._client._route
        if not names <= LOCAL or self._is_whole or self._counts_keys(names):
            return None
        if not isinstance(route, LocalRoute) or route.attachment is None:
            return None
        if not names.isdisjoint(LOCAL_SWEEPS) and not route.ready:
            return None
        # The reader refuses keys of other sets, but DBSIZE and the replica's age concern only this one.
        is_routed = route.layout is not None and self._client._sets is not None
        if is_routed and (not names <= SINGLE_KEY or self._client._options.max_staleness is not None):
            return None
        self._client._check_fresh()
        try:
            if names == {"GET"} and all(len(command) == 2 for command in commands):
                return list(route.attachment.reader.mget([command[1] for command in commands]))
            return [_read_or_error(route, command) for command in commands]
        except EngineError:
            return None

    def _call(self, commands: list[Any], names: Set[str], timeout: float) -> list[Any] | Rest | None:
        """Raw results by the native dispatcher, or what it has left to do; None if it has sent nothing."""
        route = self._client._route
        if route.layout is not None and (sets := self._client._sets) is not None:
            name = self._sole_set(sets, commands, names)
            return None if name is None else self._on(sets.client(name))._call(commands, names, timeout)
        is_read = names <= LOCAL and not self._is_whole and isinstance(route, LocalRoute)
        if is_read or (self._is_guarded and self._epoch not in (None, route.set_epoch)):
            return None
        try:
            return self._client._call_many(commands, timeout, self._is_whole)
        except Detour as detour:
            return Rest((*detour.args, self._client), timeout) if any(detour.args[:2]) else None

    def _steps(
        self, commands: Sequence[Args], names: Set[str], timeout: float, rest: Rest | None
    ) -> Generator[Step, Any, list[Any]]:
        client = self._client
        deadline = Deadline.after(timeout) if rest is None else rest.deadline
        route = client._route
        if rest is None and (route.layout is not None or not route.ready) and not names <= PUBLISHING:
            try:
                yield from client._discover(deadline)
            except ShmcacheError as error:
                if self._is_whole or not names <= LOCAL or not isinstance(route, LocalRoute):
                    raise
                return [error] * len(commands)
        if client._is_pinned or (route.layout is None and route.set_epoch is None):
            return (yield from self._own_steps(commands, names, deadline, rest))
        if not names.isdisjoint(PUBLISHING):
            return (yield from self._steps_with_messages(commands, deadline))
        return (yield from self._cluster_steps(commands, names, deadline, rest))

    def _sole_set(self, sets: "Sets", commands: Sequence[Args], names: Set[str]) -> str | None:
        """The set whose dispatcher can take all commands. Raises CrossSlot."""
        if not names.isdisjoint(PUBLISHING) or not names.isdisjoint(CURSOR_AT):
            return None
        return sets.of_transaction(commands) if self._is_whole else sets.of_pipeline(commands)

    def _on(self, client: ClientCore) -> Self:
        """This pipeline on another view of its client."""
        view = copy.copy(self)
        view._client = client
        if self._is_guarded and self._watched_in is not None and client._route is not self._watched_in[0]:
            # The keys have moved with their stamps. A failover in either set still fails the watch.
            former, epochs = self._watched_in
            view._epoch = epochs.get(client._set_name, -1) if former.set_epoch == self._epoch else -1
        return view

    def _cluster_steps(
        self, commands: Sequence[Args], names: Set[str], deadline: Deadline, rest: Rest | None
    ) -> Generator[Step, Any, list[Any]]:
        """Run the commands, and again those that a set refuses because their slots have moved."""
        from .divisions import to_repeat
        from .redirects import sets_steps
        from .set_plans import needs_all_sets

        client = self._client
        if rest is None and client._sets is None and not names <= SINGLE_KEY and needs_all_sets(commands):
            yield from client._refresh(deadline)
        if (sets := client._sets) is not None:
            client._use_reader()
            if rest is None:
                return (yield from self._steps_in_sets(sets, commands, deadline))
        own = self if rest is None or rest.client is client else self._on(rest.client)
        try:
            results = yield from own._own_steps(commands, names, deadline, rest)
        except WrongSet as error:
            results = [error] * len(commands)
        if self._is_whole:
            places = list(range(len(commands))) if type(results[0]) is WrongSet else []
        else:
            places = to_repeat(commands, results)
        if not places:
            return results
        try:
            sets = yield from sets_steps(client, results[places[0]], deadline, own._client._route)
        except ShmcacheError as error:
            again = [error] * len(places)
        else:
            again = yield from self._steps_in_sets(sets, [commands[place] for place in places], deadline)
        for place, result in zip(places, again, strict=True):
            results[place] = result
        return results

    def _steps_in_sets(self, sets: "Sets", commands: Sequence[Args], deadline: Deadline) -> Generator[Step, Any, list[Any]]:
        from .redirects import follow_steps

        if not self._is_whole:
            return (yield from sets.pipeline_steps(commands, deadline))
        attempts = count(1)
        while True:
            own = self._on(sets.client(sets.of_transaction(commands)))
            try:
                results = yield from own._batch_steps(commands, deadline)
            except WrongSet as error:
                results = [error]
            if type(results[0]) is not WrongSet:
                return results
            yield from follow_steps(self._client, results[0], deadline, next(attempts), [own._client._route])

    def _batch_steps(self, commands: Sequence[Args], deadline: Deadline) -> Generator[Step, Any, list[Any]]:
        """One set's part of a divided pipeline."""
        names = {command[0] for command in commands}
        if not names.isdisjoint(CURSOR_AT):
            commands = [for_server(self._client._route, args) if args[0] in CURSOR_AT else args for args in commands]
        return self._own_steps(commands, names, deadline, None)

    def _own_steps(
        self, commands: Sequence[Args], names: Set[str], deadline: Deadline, rest: Rest | None
    ) -> Generator[Step, Any, list[Any]]:
        """Run the commands on the client's own route."""
        client = self._client
        if rest is None:
            steps = self._unguarded_steps(commands, names, deadline)
        else:
            steps = (rest.transaction_steps if self._is_whole else rest.pipeline_steps)(client._route, commands, client._options)
        results = yield from guarded_steps(client._route, self._epoch, deadline, steps) if self._is_guarded else steps
        client._use_reader()
        return results

    def _unguarded_steps(self, commands: Sequence[Args], names: Set[str], deadline: Deadline) -> Generator[Step, Any, list[Any]]:
        if not names.isdisjoint(PUBLISHING):
            return self._steps_with_messages(commands, deadline)
        if self._counts_keys(names):
            return self._steps_in_database(commands, deadline)
        route = self._client._route
        if names <= LOCAL and not self._is_whole and isinstance(route, LocalRoute):
            self._client._check_fresh()
            return reads_steps(route, commands, deadline, self._client._options)
        steps = transaction_steps if self._is_whole else pipeline_steps
        return steps(self._client._route, commands, deadline, self._client._options)

    def _counts_keys(self, names: Set[str]) -> bool:
        """Whether a command is about all keys of a database of which the shards know nothing."""
        return self._client._database != 0 and not names.isdisjoint(OF_ALL_KEYS)

    def _steps_in_database(self, commands: Sequence[Args], deadline: Deadline) -> Generator[Step, Any, list[Any]]:
        """Such commands in their places among the others."""
        client = self._client
        results: list[Any] = []
        for is_whole, run in groupby(commands, lambda command: command[0] in OF_ALL_KEYS):
            if not is_whole:
                results += yield from pipeline_steps(client._route, list(run), deadline, client._options)
                continue
            for command in run:
                results.append((yield from all_keys_steps(client._route, command[0], client._database, deadline, client._options)))
        return results

    def _steps_with_messages(self, commands: Sequence[Args], deadline: Deadline) -> Generator[Step, Any, list[Any]]:
        """The messages last: who receives one finds done what was asked for with it."""
        others = [command for command in commands if command[0] not in PUBLISHING]
        messages = [command for command in commands if command[0] in PUBLISHING]
        done: list[Any] = []
        client = self._client
        if others and not client._is_pinned and (client._route.layout or client._route.set_epoch is not None):
            done = yield from self._cluster_steps(others, {command[0] for command in others}, deadline, None)
        elif others:
            done = yield from pipeline_steps(self._client._route, others, deadline, self._client._options)
        sent = yield from publishing_steps(self._client, messages, deadline)
        left, met = iter(done), iter(sent)
        return [next(met) if command[0] in PUBLISHING else next(left) for command in commands]

    def _finish(
        self, commands: Sequence[Args], names: Set[str], results: list[Any], raise_on_error: bool
    ) -> list[Any]:
        """The callers' results; raises the first error if wished."""
        if self._is_guarded:
            commands, results = commands[1:], results[1:]
        if self._client._database:
            results = [leave(command[0], result) for command, result in zip(commands, results, strict=True)]
        if raise_on_error and not _NO_ERRORS.issuperset(map(type, results)):
            for number, result in enumerate(results, 1):
                if isinstance(result, Exception):
                    raise _annotated(result, number, commands[number - 1])
        return finish_all(commands, names, results, self._client.decode_responses)


_NO_ERRORS: Final = frozenset({bytes, str, int, list, type(None)})
"""Types of nearly all results: one look at them saves many."""


_OF_CLIENTS: Final = [name for name in dir(ClientCore) if not name.startswith("_") and hasattr(ClientCore, name)]
explain_missing(PipelineCore, {name: f"{name}() is not available on a pipeline: call it on the client" for name in _OF_CLIENTS})


def _read_or_error(route: LocalRoute, command: Args) -> Any:
    assert route.attachment is not None
    try:
        return read(route.attachment, command)
    except ResponseError as error:
        return error


def _annotated(error: Exception, number: int, command: Args) -> Exception:
    if isinstance(error, ResponseError):
        text = " ".join(repr(bare(part))[:40] if type(part) is bytes else str(part)[:40] for part in command[:4])
        return type(error)(error.code, f"command # {number} ({text}) of the pipeline: {error.message}")
    return error
