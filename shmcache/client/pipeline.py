"""Commands that are collected and sent together: the part without waiting."""

from collections.abc import Sequence, Set
from functools import partial
from itertools import chain
from typing import Any, Final, Self

from .._engine import Detour, EngineError, without_prefixes
from ..errors import DataError, ResponseError, ShmcacheError
from ..protocol.commands import LOCAL, SINGLE_KEY, Args
from .commands.methods import CommandMethods
from .core import LOCAL_SWEEPS, ClientCore
from .pubsub.hub import PUBLISHING, publish_command, publisher, publishing_steps
from .requests.arguments import Key, Value, all_plain
from .requests.batches import Results
from .requests.cursors import CURSOR_AT, for_server
from .requests.execution import execute_batch
from .requests.instance import counts_keys
from .requests.local import read
from .requests.replies import finish_all
from .requests.watching import Watch
from .routing.exchange import Deadline
from .routing.routes import LocalRoute
from .transport.lines import Rest
from .unsupported import explain_missing


class PipelineCore(CommandMethods):
    """Every method adds its command and returns the pipeline; `execute` runs them."""

    def __init__(self, client: ClientCore, transaction: bool) -> None:
        self._client = client
        self._transaction = transaction
        self._commands: list[tuple[Any, ...]] = []
        self._stamps: dict[Any, int] = {}
        """Watched keys, and what tells whether they were changed."""
        self._is_guarded = False
        """Whether what is being executed begins with a look at them."""
        self._watch: Watch | None = None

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
        route = self._client._session.of_keys([*self._stamps, *stamps]).route
        if not self._stamps:
            layout = self._client._route.layout
            self._watch = Watch(route, route.set_epoch, layout.epochs if layout else {})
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
            commands = list(map(self._client._session.entered, commands))
        return commands, names

    @property
    def _is_whole(self) -> bool:
        """Whether what is being executed is a transaction."""
        return self._transaction or self._is_guarded

    def _read_now(self, commands: Sequence[Args], names: Set[str]) -> list[Any] | None:
        """Raw results if all commands are reads that the shared memory answers."""
        route = self._client._route
        if not names <= LOCAL or self._is_whole or counts_keys(self._client._session, names):
            return None
        if not isinstance(route, LocalRoute) or route.attachment is None or route.reads_at_primary(commands):
            return None
        if not names.isdisjoint(LOCAL_SWEEPS) and not route.ready:
            return None
        # The reader refuses keys of other sets, but DBSIZE and the replica's age concern only this one.
        is_routed = route.layout is not None and self._client._sets is not None
        if is_routed and (not names <= SINGLE_KEY or self._client._options.max_staleness is not None):
            return None
        self._client._session.check_fresh()
        try:
            if names == {"GET"} and all(len(command) == 2 for command in commands):
                return list(route.attachment.reader.mget([command[1] for command in commands]))
            return [_read_or_error(route, command) for command in commands]
        except EngineError:
            return None

    def _call(self, commands: list[Any], names: Set[str], timeout: float) -> list[Any] | Rest | None:
        """Raw results by the native dispatcher, or what it has left to do; None if it has sent nothing."""
        client = self._client
        if client._route.layout is not None and (sets := client._sets) is not None:
            if not names.isdisjoint(PUBLISHING) or not names.isdisjoint(CURSOR_AT):
                return None
            if (name := sets.of_transaction(commands) if self._is_whole else sets.of_pipeline(commands)) is None:
                return None
            client = sets.client(name)
        route = client._route
        if names <= LOCAL and not self._is_whole and isinstance(route, LocalRoute):
            return None
        if self._is_guarded and self._watch and self._watch.epoch_at(client._session) not in (None, route.set_epoch):
            return None
        try:
            return client._call_many(commands, timeout, self._is_whole)
        except Detour as detour:
            if not any(detour.args[:2]):
                return None
            rest, native = Rest((*detour.args, client), timeout), client._dispatcher
            rest.read_deferred = partial(native.read_deferred, commands) if native else None
            return rest

    def _steps(self, commands: Sequence[Args], names: Set[str], timeout: float, rest: Rest | None) -> Results:
        client, route = self._client, self._client._route
        deadline = Deadline.after(timeout) if rest is None else rest.deadline
        if rest is None and (route.layout is not None or not route.ready) and not names <= PUBLISHING:
            try:
                yield from client._session.discover_steps(deadline)
            except ShmcacheError as error:
                if self._is_whole or not names <= LOCAL or not isinstance(route, LocalRoute):
                    raise
                return [error] * len(commands)
        if not names.isdisjoint(PUBLISHING):
            results = yield from self._steps_with_messages(commands, deadline)
        else:
            sent = None if rest is None else (rest.client._session, rest)
            atomic = self._watch if self._is_guarded and self._watch else self._transaction
            results = yield from execute_batch(client._session, commands, deadline, sent, atomic)
        client._use_reader()
        if rest is not None and rest.client is not client:
            rest.client._use_reader()
        return results

    def _steps_with_messages(self, commands: Sequence[Args], deadline: Deadline) -> Results:
        """The messages last: who receives one finds done what was asked for with it."""
        others = [command for command in commands if command[0] not in PUBLISHING]
        messages = [command for command in commands if command[0] in PUBLISHING]
        done = (yield from execute_batch(self._client._session, others, deadline, None, False)) if others else []
        sent = yield from publishing_steps(self._client._session, messages, deadline)
        left, met = iter(done), iter(sent)
        return [next(met) if command[0] in PUBLISHING else next(left) for command in commands]

    def _finish(
        self, commands: Sequence[Args], names: Set[str], results: list[Any], raise_on_error: bool
    ) -> list[Any]:
        """The callers' results; raises the first error if wished."""
        if self._is_guarded:
            commands, results = commands[1:], results[1:]
        if self._client._database:
            results = [without_prefixes(command, result) for command, result in zip(commands, results, strict=True)]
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
    try:
        return read(route.attached, command)
    except ResponseError as error:
        return error


def _annotated(error: Exception, number: int, command: Args) -> Exception:
    if isinstance(error, ResponseError):
        return type(error)(error.code, f"command # {number} ({command[0]!s:.40}) of the pipeline: {error.message}")
    return error
