"""The sync client: for threads, forks and everything that may wait."""

import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence, Set
from types import TracebackType
from typing import Any, Self, TypeVar, cast

from .._engine import CommandError, Detour, EngineError
from ..errors import ReadOnly, WatchError
from ..limits import CLIENT_TIMEOUT_S
from ..protocol.commands import LOCAL, Args, SlotMap
from ..protocol.needs import Ack
from .arguments import Key, Value, key_list, plain
from .calls import Sent, dispatcher, go_on, no_call
from .channels import Channels
from .core import NOT_READ, ClientCore
from .databases import calling
from .exchange import Deadline, Request, Step
from .hub import all_of, hub_steps
from .lock import Lock
from .options import NO_OPTIONS, RequestOptions
from .pipeline import PipelineCore
from .pubsub import PubSub
from .routes import Attachment, LocalRoute
from .script_methods import Script
from .session import batch_results, has_moved, moved_steps, sole_batch, sole_request, sole_result
from .waiting import waiting_steps

_Result = TypeVar("_Result")


class Client(ClientCore):
    """A connected client. Any number of threads may use one; a forked child may go on using it."""

    def __init__(
        self,
        url: str | None = None,
        *,
        decode_responses: bool = False,
        timeout: float = CLIENT_TIMEOUT_S,
        options: RequestOptions = NO_OPTIONS,
        db: int = 0,
        start: bool = False,
        **keys: str | None,
    ) -> None:
        super().__init__(url, decode_responses=decode_responses, timeout=timeout, options=options, db=db, start=start, **keys)
        self._channels = Channels(self._access)

    def register_script(self, script: str | bytes) -> Script:
        """A script as an object that is called with `keys=` and `args=`."""
        return Script(self, script)

    def get(self, name: Key, *, timeout: float | None = None) -> Any:
        """The value, None if there is none. On the host: one look into shared memory, no socket, no lock."""
        # CPython specializes the load of an instance attribute, but not a method call through one.
        read = self._reader_get
        try:
            return read(name)
        except (EngineError, CommandError, TypeError):
            # Not attached, busy, retired, or an unusual kind of key: the general way deals with it.
            return self._run(("GET", name), timeout)

    def mget(self, keys: Any, *args: Key, timeout: float | None = None) -> Any:
        """List of values in the keys' order, None for a missing one. Not one moment over several shards."""
        wanted = key_list(keys, args)
        if not wanted:
            return []
        try:
            return self._reader_mget(wanted)
        except (EngineError, CommandError, TypeError):
            return self._run(("MGET", *wanted), timeout)

    def hget(self, name: Key, key: Key, *, timeout: float | None = None) -> Any:
        """The field's value, None if there is none. On the host: as `get`."""
        try:
            return self._reader_hget(name, key)
        except (EngineError, CommandError, TypeError):
            return self._run(("HGET", name, key), timeout)

    def sismember(self, name: Key, value: Value, *, timeout: float | None = None) -> Any:
        """1 if it is a member, else 0. On the host: as `get`."""
        try:
            return self._reader_sismember(name, value)
        except (EngineError, CommandError, TypeError):
            return self._run(("SISMEMBER", name, value), timeout)

    def zscore(self, name: Key, value: Value, *, timeout: float | None = None) -> Any:
        """The score, None if there is no such member. On the host: as `get`."""
        try:
            return self._reader_zscore(name, value)
        except (EngineError, CommandError, TypeError):
            return self._run(("ZSCORE", name, value), timeout)

    def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Any:
        try:
            return self._call(args, self.timeout if timeout is None else timeout)
        except Detour as detour:
            sent = detour.args
        # Behind the block, so that an error does not name the detour as its context.
        return self._run_on(args, self.timeout if timeout is None else timeout, sent)

    def _run_on(self, args: tuple[Any, ...], timeout: float, sent: tuple[Any, ...]) -> Any:
        """Run a command that is no usual one, or go on with one that was `sent` and not answered as usual."""
        args = plain(args)
        if sent:
            gone_on = go_on(self._route, self._channels, self._entered(args), timeout, cast(Sent, sent))
            self._use_reader()
            return self._finished(args, sole_result(gone_on))
        if args[0] in LOCAL:
            result = self._read_now(args)
            return self._drive(self._steps(args, timeout)) if result is NOT_READ else result
        request = sole_request(self._route, self._entered(args), self._options)
        if request is None:
            return self._drive(self._steps(args, timeout))
        self._channels.ask(self._route, request, timeout)
        self._use_reader()
        return self._finished(args, sole_result(request))

    def _leave_reader(self) -> None:
        super()._leave_reader()
        self._call: Callable[[tuple[Any, ...], float], Any] = no_call
        self._called: Attachment | SlotMap | None = None

    def _use_reader(self) -> None:
        super()._use_reader()
        route = self._route
        # Both are replaced whole.
        known = route.attachment if isinstance(route, LocalRoute) else route.known if route.ready else None
        if known is not self._called and self._options == NO_OPTIONS and not self._decodes_itself:
            # Another thread may come between: then the next call takes the long way, and this one again.
            found = dispatcher(route, self._channels, self.decode_responses)
            call = no_call if found is None else found.call
            self._call = calling(call, self._database) if self._database else call
            self._called = known

    def _run_waiting(self, args: tuple[Any, ...]) -> Any:
        steps = waiting_steps(args, self._route, self._database)
        result = None
        while True:
            try:
                step = steps.send(result)
            except StopIteration as end:
                return end.value
            try:
                result = self._drive(step) if isinstance(step, Generator) else self._run((*step,))
            except ReadOnly as error:
                result = error

    def _ask_hub(self, request: Request, finish: Callable[[list[Any]], Any], timeout: float | None) -> Any:
        target = self._hub.target(0)
        if target is not None:
            self._channels.ask(self._hub, request, self.timeout if timeout is None else timeout, target)
            if type(request.outcome) is not bytes:
                self._hub.forget()
            return finish(all_of(request))
        return finish(self._drive(hub_steps(self._hub, request, self._deadline(timeout))))

    def publish_many(
        self, messages: Iterable[tuple[Key, Value]], *, timeout: float | None = None
    ) -> list[int]:
        """Send many `(channel, message)` in as few requests as possible; the receivers of each."""
        counts: list[int] = []
        for request in self._batches(messages):
            counts += self._ask_hub(request, list, timeout)
        return counts

    def pubsub(self, ignore_subscribe_messages: bool = False) -> PubSub:
        """An object that subscribes to channels and receives their messages."""
        return PubSub(self, ignore_subscribe_messages)

    def _drive(self, steps: Generator[Step, Any, _Result]) -> _Result:
        return self._channels.run(steps)

    def _after_fork(self) -> None:
        self._channels.after_fork()

    def open(self) -> Self:
        """Connect now. Raises InstanceNotFound, Unavailable, LayoutMismatch."""
        self._drive(self._open_steps())
        return self

    def close(self) -> None:
        """Give up sockets and mappings. A client that is used again connects again."""
        self._channels.close()
        self._channels = Channels(self._access)
        self._leave_reader()
        self._route.detach()

    def pipeline(self, transaction: bool = False, shard_hint: None = None) -> "Pipeline":
        """Collect commands and send them together. A `transaction` is all or nothing, over any shards."""
        return Pipeline(self, transaction)

    def lock(self, name: Key, timeout: float | None = None, sleep: float = 0.1, blocking: bool = True, blocking_timeout: float | None = None,
             lock_class: type[Lock] = Lock, thread_local: bool = True, raise_on_release_error: bool = True) -> Lock:  # fmt: skip
        """A lock that all processes share, also as a context manager; see `Lock`."""
        return lock_class(self, name, timeout, sleep, blocking, blocking_timeout, thread_local, raise_on_release_error)

    def transaction(
        self, func: Callable[["Pipeline"], Any], *watches: Key, shard_hint: None = None, value_from_callable: bool = False, watch_delay: float | None = None
    ) -> Any:
        """Call `func` with a pipeline that watches these keys and execute it, again until none of them was changed meanwhile.

        The results, or with `value_from_callable` what `func` returned.
        """
        with self.pipeline(transaction=True) as pipe:
            while True:
                try:
                    if watches:
                        pipe.watch(*watches)
                    value = func(pipe)
                    results = pipe.execute()
                    return value if value_from_callable else results
                except WatchError:
                    if watch_delay:
                        time.sleep(watch_delay)

    def scan_iter(
        self, match: Key | None = None, count: int | None = None, _type: str | None = None
    ) -> Iterator[Any]:
        """All keys that match, by SCAN."""
        cursor = 0
        while True:
            cursor, keys = self.scan(cursor, match, count, _type)
            yield from keys
            if cursor == 0:
                return

    def hscan_iter(
        self, name: Key, match: Key | None = None, count: int | None = None, no_values: bool | None = None
    ) -> Iterator[Any]:
        """All fields and values that match, or all fields, by HSCAN."""
        cursor = 0
        while True:
            cursor, found = self.hscan(name, cursor, match, count, no_values)
            yield from found if no_values else found.items()
            if cursor == 0:
                return

    def sscan_iter(self, name: Key, match: Key | None = None, count: int | None = None) -> Iterator[Any]:
        """All members that match, by SSCAN."""
        cursor = 0
        while True:
            cursor, members = self.sscan(name, cursor, match, count)
            yield from members
            if cursor == 0:
                return

    def zscan_iter(self, name: Key, match: Key | None = None, count: int | None = None) -> Iterator[Any]:
        """All `(member, score)` of which the member matches, by ZSCAN."""
        cursor = 0
        while True:
            cursor, pairs = self.zscan(name, cursor, match, count)
            yield from pairs
            if cursor == 0:
                return

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __contains__(self, name: Key) -> bool:
        return bool(self.exists(name))

    def __getitem__(self, name: Key) -> Any:
        value = self.get(name)
        if value is None:
            raise KeyError(name)
        return value

    def __setitem__(self, name: Key, value: Value) -> None:
        self.set(name, value)

    def __delitem__(self, name: Key) -> None:
        self.delete(name)


class Pipeline(PipelineCore):
    """Collected commands of a sync client. Not for several threads at once."""

    _client: Client

    def execute(self, raise_on_error: bool = True, *, timeout: float | None = None) -> list[Any]:
        """Run what was collected; results in order.

        With `raise_on_error` the first error is raised at the end, else errors stand in the list. `CrossSlot`
        and `LimitExceeded` of a transaction are raised before it is sent; one over several shards may raise `OutcomeUnknown`, or `Unavailable`
        if nothing of it was done.
        """
        commands, names = self._take()
        if not commands:
            return []
        results = self._read_now(commands, names)
        if results is None:
            results = self._ask(commands, names, self._client.timeout if timeout is None else timeout)
        return self._finish(commands, names, results, raise_on_error)

    def _ask(self, commands: Sequence[Args], names: Set[str], timeout: float) -> list[Any]:
        client = self._client
        request = None if self._is_whole or client._database else sole_batch(client._route, commands, names, client._options)
        if request is None:
            return client._drive(self._steps(commands, names, Deadline.after(timeout)))
        client._channels.ask(client._route, request, timeout)
        results = batch_results(request)
        if has_moved(results):
            steps = moved_steps(client._route, commands, results, Deadline.after(timeout), client._options)
            return client._drive(steps)
        return results

    def watch(self, *names: Key) -> bool:
        """Have `execute` raise WatchError if one of these keys is changed before. Commands run at once from here on, until `multi`."""
        self._watched({name: self._client.key_stamp(name) for name in names})
        return True

    def unwatch(self) -> bool:
        """Watch nothing any more."""
        self.reset()
        return True

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.reset()


def connect(
    url: str | None = None,
    *,
    decode_responses: bool = False,
    timeout: float = CLIENT_TIMEOUT_S,
    db: int = 0,
    start: bool = False,
    ack: Ack | None = None,
    ack_timeout: float | None = None,
    max_staleness: float | None = None,
    server_key: str | None = None,
    client_key: str | None = None,
    curve: str | None = None,
) -> Client:
    """A connected client of `shm://NAME` or `tcp://HOST:PORT`. None: SHMCACHE_URL, else `default` or the own instance.

    `start`: start a server on this host whenever none runs (docs/guides/auto-start.md); raises StartFailed if that fails.

    `decode_responses`: data comes as `str` (UTF-8) instead of `bytes`. `timeout`: seconds for one call with
    all its retries. `db`: one of the 16 databases. `ack`, `ack_timeout`, `max_staleness`: see `Client.with_options`. Raises ConfigError (the
    url, an option), InstanceNotFound, Unavailable, LayoutMismatch.

    By tcp: `server_key` is the server's public key (or its file), `client_key` the file of this client's key
    pair; `curve="off"` allows a plain connection to an address that is not loopback (docs/operations/security.md).
    Raises NotAuthorized when the server refuses the keys.
    """
    options = RequestOptions(ack, ack_timeout, max_staleness)
    keys = {"server_key": server_key, "client_key": client_key, "curve": curve}
    return Client(url, decode_responses=decode_responses, timeout=timeout, options=options, db=db, start=start, **keys).open()
