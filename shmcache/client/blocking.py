"""The sync client: for threads, forks and everything that may wait."""

# The native calls return Any, and a cast would cost a call.
# mypy: disable-error-code="no-any-return"

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterable, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, Unpack, overload

from .._engine import CommandError, Detour, EngineError
from ..errors import ReadOnly, WatchError
from ..limits import CLIENT_TIMEOUT_S
from ..protocol.wire.needs import Ack
from .commands.script_methods import Script
from .core import NOT_READ
from .lock import Lock
from .pubsub.hub import ShardRequest, asking_steps
from .pubsub.pubsub import PubSub
from .pubsub.subscriber import Missed
from .requests.arguments import Key, Value, key_list, plain
from .requests.options import RequestOptions
from .requests.replies import Data
from .routing.exchange import Request, Step
from .routing.url import Url
from .transport.channels import Channels
from .transport.lines import Rest
from .transport.memory import MemoryChannels
from .typed import QueuedCommands, SyncCommands

if TYPE_CHECKING:
    from .typed import ConnectOptions

_Result = TypeVar("_Result")


class Client(SyncCommands[Data]):
    """A client with redis-py's methods (docs/guides/client.md). Threads and forked children may share it.

    Leaving a `with` block closes it.
    """

    _channels: Channels
    _new_channels = Channels
    _new_memory_channels = MemoryChannels

    def register_script(self, script: str | bytes) -> Script:
        """Return a `Script`, which is called with `keys=` and `args=`."""
        return Script(self, script)

    def get(self, name: Key, *, timeout: float | None = None) -> Data | None:
        """Return the value, or None. On the server's host it reads shared memory, without a
        socket or lock.
        """
        try:
            return self._values[name]
        except (EngineError, CommandError, TypeError):
            # Not attached, busy, retired, or an unusual kind of key: the general way deals with it.
            pass
        return self._run(("GET", name), timeout)

    def mget(self, keys: Any, *args: Key, timeout: float | None = None) -> list[Data | None]:
        """Return the values in the keys' order, with None for a missing key. Atomic within a replica set."""
        wanted = key_list(keys, args)
        if not wanted:
            return []
        try:
            return self._reader_mget(wanted)
        except (EngineError, CommandError, TypeError):
            return self._run(("MGET", *wanted), timeout)

    def hget(self, name: Key, key: Key, *, timeout: float | None = None) -> Data | None:
        """Return the value of a field, or None. On the server's host it reads shared memory."""
        try:
            return self._reader_hget(name, key)
        except (EngineError, CommandError, TypeError):
            return self._run(("HGET", name, key), timeout)

    def sismember(self, name: Key, value: Value, *, timeout: float | None = None) -> int:
        """Return 1 if `value` is a member, else 0. On the server's host it reads shared memory."""
        try:
            return self._reader_sismember(name, value)
        except (EngineError, CommandError, TypeError):
            return self._run(("SISMEMBER", name, value), timeout)

    def zscore(self, name: Key, value: Value, *, timeout: float | None = None) -> float | None:
        """Return a member's score, or None. On the server's host it reads shared memory."""
        try:
            return self._reader_zscore(name, value)
        except (EngineError, CommandError, TypeError):
            return self._run(("ZSCORE", name, value), timeout)

    def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Any:
        try:
            call = self._call  # CPython is slow at a method call on an instance attribute.
            return call(args, self.timeout if timeout is None else timeout)
        except Detour as detour:
            sent = detour.args
        # Behind the block, so that an error does not name the detour as its context.
        return self._run_on(args, self.timeout if timeout is None else timeout, sent)

    def _run_on(self, args: tuple[Any, ...], timeout: float, sent: tuple[Any, ...]) -> Any:
        """Run a command that the dispatcher has refused, or continue one that it has `sent`."""
        args = plain(args)
        if sent:
            rest = Rest(sent, timeout)
            return self._channels.run(self._rest_steps(args, rest), rest.sent)
        result = self._read_now(args)
        return self._drive(self._steps(args, timeout)) if result is NOT_READ else result

    def _run_waiting(self, args: tuple[Any, ...]) -> Any:
        steps = self._waiting_steps(args)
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

    def _ask_hub(self, request: Request | ShardRequest, finish: Callable[[list[Any]], Any], timeout: float | None) -> Any:
        return finish(self._drive(asking_steps(self._session, request, self._deadline(timeout))))

    def publish_many(
        self, messages: Iterable[tuple[Key, Value]], *, timeout: float | None = None
    ) -> list[int]:
        """Publish `(channel, message)` pairs in as few requests as possible.

        Return each one's `publish` result.
        """
        counts: list[int] = []
        for request in self._batches(messages):
            counts += self._ask_hub(request, list, timeout)
        return counts

    def pubsub(self, ignore_subscribe_messages: bool = False, *, on_missed: Callable[[Missed], Any] | None = None) -> PubSub[Data]:
        """Return a `PubSub`, which subscribes to channels and receives their messages.

        `on_missed` is called with each `Missed`, which then does not appear among the messages.
        """
        return PubSub(self, ignore_subscribe_messages, on_missed=on_missed)

    def _drive(self, steps: Generator[Step, Any, _Result]) -> _Result:
        return self._channels.run(steps)

    def _after_fork(self) -> None:
        self._channels.after_fork()

    def open(self) -> Self:
        """Connect now. Raise InstanceNotFound, Unavailable or LayoutMismatch on failure."""
        self._drive(self._open_steps())
        return self

    def close(self) -> None:
        """Close sockets and unmap shared memory. The client reconnects if it is used again."""
        self._channels.close()
        self._open_channels()
        self._leave_reader()
        self._route.detach()

    def pipeline(self, transaction: bool = False, shard_hint: None = None) -> Pipeline:
        """Return a `Pipeline`.

        With `transaction=True` it is atomic, also across shards. `shard_hint` is ignored.
        """
        return Pipeline(self, transaction)

    _unchecked_run, _unchecked_pipeline = _run, pipeline
    """For a cache's own commands, which the methods of its client would refuse during an outage."""

    def lock(self, name: Key, timeout: float | None = None, sleep: float = 0.1, blocking: bool = True, blocking_timeout: float | None = None,
             lock_class: type[Lock] = Lock, thread_local: bool = True, raise_on_release_error: bool = True) -> Lock:  # fmt: skip
        """Return a `Lock` on the key `name`, as in redis-py. It is also a context manager.

        * `timeout`: seconds after which the lock expires; None means never.
        * `blocking`, `blocking_timeout`: whether `acquire` waits, and for how many seconds at most. It wakes
          when the lock is free.
        * `sleep`: seconds between attempts where `acquire` has to poll (gevent, eventlet).
        * `thread_local`: whether each thread that uses the object holds the lock separately.
        """
        return lock_class(self, name, timeout, sleep, blocking, blocking_timeout, thread_local, raise_on_release_error)

    @overload
    def transaction(
        self, func: Callable[[Pipeline], Any], *watches: Key, shard_hint: None = None, value_from_callable: Literal[False] = False, watch_delay: float | None = None
    ) -> list[Any]: ...
    @overload
    def transaction(
        self, func: Callable[[Pipeline], Any], *watches: Key, shard_hint: None = None, value_from_callable: bool, watch_delay: float | None = None
    ) -> Any: ...
    def transaction(
        self, func: Callable[[Pipeline], Any], *watches: Key, shard_hint: None = None, value_from_callable: bool = False, watch_delay: float | None = None
    ) -> Any:
        """Call `func` with a pipeline that watches the keys, and execute it.

        Retry until no watched key has changed. Return the pipeline's results, or with `value_from_callable`
        the result of `func`.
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
    ) -> Iterator[Data]:
        """Iterate over the matching keys with SCAN."""
        cursor = 0
        while True:
            cursor, keys = self.scan(cursor, match, count, _type)
            yield from keys
            if cursor == 0:
                return

    @overload
    def hscan_iter(
        self, name: Key, match: Key | None = None, count: int | None = None, no_values: Literal[False] | None = None
    ) -> Iterator[tuple[Data, Data]]: ...
    @overload
    def hscan_iter(self, name: Key, match: Key | None = None, count: int | None = None, *, no_values: Literal[True]) -> Iterator[Data]: ...
    @overload
    def hscan_iter(self, name: Key, match: Key | None = None, count: int | None = None, no_values: bool | None = None) -> Iterator[Any]: ...
    def hscan_iter(
        self, name: Key, match: Key | None = None, count: int | None = None, no_values: bool | None = None
    ) -> Iterator[Any]:
        """Iterate over the matching `(field, value)` pairs with HSCAN, or over the fields with
        `no_values`.
        """
        cursor = 0
        while True:
            found: Any
            cursor, found = self.hscan(name, cursor, match, count, no_values)
            yield from found if no_values else found.items()
            if cursor == 0:
                return

    def sscan_iter(self, name: Key, match: Key | None = None, count: int | None = None) -> Iterator[Data]:
        """Iterate over the matching members with SSCAN."""
        cursor = 0
        while True:
            cursor, members = self.sscan(name, cursor, match, count)
            yield from members
            if cursor == 0:
                return

    def zscan_iter(self, name: Key, match: Key | None = None, count: int | None = None) -> Iterator[tuple[Data, float]]:
        """Iterate over the matching `(member, score)` pairs with ZSCAN."""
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

    def __getitem__(self, name: Key) -> Data:
        value = self.get(name)
        if value is None:
            raise KeyError(name)
        return value

    def __setitem__(self, name: Key, value: Value) -> None:
        self.set(name, value)

    def __delitem__(self, name: Key) -> None:
        self.delete(name)


class Pipeline(QueuedCommands):
    """Queues commands and sends them together. Use it from one thread at a time.

    It has the command methods of `Client`. Each queues its command and returns the pipeline.
    """

    _client: Client[Any]

    def execute(self, raise_on_error: bool = True, *, timeout: float | None = None) -> list[Any]:
        """Run the queued commands and return their results in order.

        With `raise_on_error`, the first error is raised after all commands have run; otherwise errors are
        items of the list. A transaction raises WatchError if a watched key changed, LimitExceeded if it is
        too large, Unavailable if it was not executed, and OutcomeUnknown if its reply was lost.
        """
        commands, names = self._take()
        if not commands:
            return []
        timeout = self._client.timeout if timeout is None else timeout
        results = self._read_now(commands, names) or self._call(commands, names, timeout)
        if not isinstance(results, list):
            steps = self._steps(commands, names, timeout, results)
            results = self._client._channels.run(steps, results.sent if results else ())
        return self._finish(commands, names, results, raise_on_error)

    def watch(self, *names: Key) -> bool:
        """Make `execute` raise WatchError if one of the keys changes.

        Until `multi`, commands run immediately.
        """
        self._watched({name: self._client.key_stamp(name) for name in names})
        return True

    def unwatch(self) -> bool:
        """Stop watching all keys."""
        self.reset()
        return True

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.reset()


@overload
def connect(url: Url | None = None, *, decode_responses: Literal[False] = False, **options: Unpack[ConnectOptions]) -> Client[bytes]: ...
@overload
def connect(url: Url | None = None, *, decode_responses: Literal[True], **options: Unpack[ConnectOptions]) -> Client[str]: ...
@overload
def connect(url: Url | None = None, *, decode_responses: bool, **options: Unpack[ConnectOptions]) -> Client[Any]: ...
def connect(
    url: Url | None = None,
    *,
    decode_responses: bool = False,
    timeout: float = CLIENT_TIMEOUT_S,
    db: int = 0,
    start: bool = False,
    ack: Ack | None = None,
    ack_timeout: float | None = None,
    max_staleness: float | None = None,
    read_from_replicas: bool = False,
    retry_writes: bool = True,
    server_key: str | None = None,
    client_key: str | None = None,
    curve: str | None = None,
) -> Client[Any]:
    """Connect to an instance and return a `Client`.

    * `url`: `shm://NAME`, `tcp://HOST:PORT` or `memory://`. The default is `SHMCACHE_URL`, else the
      project's auto-started instance. For a cluster, give `tcp://HOST:PORT,HOST:PORT` or a list of URLs
      (docs/guides/failover.md).
    * `decode_responses`: return `str` (UTF-8) instead of `bytes`.
    * `timeout`: seconds for one call, including retries.
    * `db`: the database, 0 to 15.
    * `start`: start a server on this host whenever none runs (docs/guides/auto-start.md).
    * `ack`, `ack_timeout`, `max_staleness`, `read_from_replicas`: see `Client.with_options`.
    * `retry_writes`: after a crash or failover, repeat writes such as SET and DEL that may already have run. With
      False they raise OutcomeUnknown.
    * `server_key`, `client_key`: for TCP, the server's public key or its file, and the file of this client's
      key pair (docs/operations/security.md).
    * `curve`: "off" allows an unencrypted connection to an address that is not loopback.

    Raise ConfigError for an invalid argument, NotAuthorized if the server refuses the keys, and
    InstanceNotFound, StartFailed, Unavailable or LayoutMismatch if the instance cannot be used.
    """
    options = RequestOptions(ack, ack_timeout, max_staleness, read_from_replicas, retry_writes)
    keys = {"server_key": server_key, "client_key": client_key, "curve": curve}
    client = Client(url, decode_responses=decode_responses, timeout=timeout, options=options, db=db, start=start, **keys)
    try:
        return client.open()
    except BaseException:
        client.close()
        raise
