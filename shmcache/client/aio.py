"""The asyncio client: `async with shmcache.aio.connect() as cache: await cache.get("k")`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterable
from inspect import isawaitable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, Unpack, overload

from .._engine import CommandError, Detour, EngineError
from ..errors import ReadOnly, ShmcacheError, WatchError
from ..limits import CLIENT_TIMEOUT_S
from ..protocol.commands import LOCAL
from ..protocol.wire.needs import Ack
from .cancellation import CancelledWrites, PopInbox, WriteInbox
from .commands.script_methods import AsyncScript
from .core import NOT_READ
from .lock import AsyncLock
from .pubsub.hub import ShardRequest, asking_steps
from .pubsub.pubsub_aio import PubSub
from .pubsub.subscriber import Missed
from .requests.arguments import Key, Value, key_list, plain
from .requests.blocking_commands.putting_back import POPS, put_back_steps, warn_of_loss
from .requests.options import RequestOptions
from .requests.replies import Data
from .routing.exchange import Request, Steps
from .routing.url import Url
from .transport.lines import Rest
from .transport.loop import LoopChannels
from .transport.loop_memory import LoopMemoryChannels
from .transport.turns import end_turn, is_turn_over
from .typed import AsyncCommands, QueuedCommands

if TYPE_CHECKING:
    from .typed import ConnectOptions


class Client(AsyncCommands[Data]):
    """The methods of `shmcache.Client`, awaited. It connects at its first call, or at `await client`.

    `pipeline`, `pubsub`, `lock`, `register_script` and `with_options` are not awaited, and return asyncio
    objects. Use `async for` with the `*_iter` methods. `aclose` is an alias of `close`.
    """

    __slots__ = ("__weakref__", "_cancelled")

    _channels: LoopChannels
    _new_channels = LoopChannels
    _new_memory_channels = LoopMemoryChannels

    def _open_channels(self) -> None:
        super()._open_channels()
        self._cancelled = CancelledWrites()

    def register_script(self, script: str | bytes) -> AsyncScript:
        """Return an `AsyncScript`, which is called with `keys=` and `args=`."""
        return AsyncScript(self, script)

    async def _run_async(self, args: tuple[Any, ...], timeout: float | None) -> Any:
        channels, is_read = self._channels, args[0] in LOCAL and self._route.sees_workers
        timeout = self.timeout if timeout is None else timeout
        sent: tuple[Any, ...] = ()
        if not is_read and self._cancelled:
            timeout = await self._cancelled.wait([self._session.entered(plain(args))], timeout)
        if is_read or channels.loop is asyncio.get_running_loop():
            try:
                result = self._call(args, timeout)
            except Detour as detour:
                sent = detour.args
            except ShmcacheError:
                await end_turn()
                raise
            else:
                if is_turn_over() if is_read else channels.owes_a_turn():
                    try:
                        await end_turn()
                    except asyncio.CancelledError:
                        if args[0] in POPS and result:
                            key = self._session.entered(("GET", result[0]))[1]
                            await self._put_back(self._session.entered(plain(args)), PopInbox(), [key, *result[1:]])
                        raise
                return result
        args = plain(args)
        inbox, deadline = PopInbox() if args[0] in POPS else WriteInbox(), time.monotonic() + timeout
        try:
            if sent:
                rest = Rest(sent, timeout)
                return await channels.resume(rest, 1, self._rest_steps(args, rest), lambda raw: self._finished(args, raw[0]), inbox)
            if (result := self._read_now(args)) is NOT_READ:
                result = await channels.run(self._steps(args, timeout), inbox)
        except asyncio.CancelledError:
            await self._abandon(args, inbox, deadline)
            raise
        except ShmcacheError:
            await end_turn()
            raise
        if is_read and is_turn_over():
            await end_turn()
        return result

    async def _abandon(self, args: tuple[Any, ...], inbox: WriteInbox, deadline: float) -> None:
        stored = self._session.entered(plain(args))
        if args[0] in POPS and isinstance(inbox, PopInbox) and (inbox.owed or inbox.seen):
            await self._put_back(stored, inbox)
        else:
            self._cancelled.add([stored], inbox, deadline)

    async def _put_back(self, pop: tuple[Any, ...], inbox: PopInbox, result: Any = None) -> None:
        async def work() -> None:
            settled = inbox.settle(time.monotonic() + self.timeout)
            try:
                await asyncio.wait([settled])
                await self._channels.run(put_back_steps(self._session, pop, result or inbox.taken(pop), self.timeout))
            except asyncio.CancelledError:
                settled.cancel()
                warn_of_loss(pop, "the server did not answer before the shutdown")
                raise

        await self._cancelled.put_back(pop, work())

    def _run(self, args: tuple[Any, ...], timeout: float | None = None) -> Coroutine[Any, Any, Any]:
        return self._run_async(args, timeout)

    async def mget(self, keys: Any, *args: Key, timeout: float | None = None) -> list[Data | None]:
        """Return the values in the keys' order, with None for a missing key. Atomic within a replica set."""
        wanted = key_list(keys, args)
        try:
            values: list[Data | None] = self._reader_mget(wanted) if wanted else []
        except (EngineError, CommandError, TypeError):
            pass
        else:
            if is_turn_over():
                await end_turn()
            return values
        return await self._run_async(("MGET", *wanted), timeout)  # type: ignore[no-any-return]

    async def _run_waiting(self, args: tuple[Any, ...]) -> Any:
        steps = self._waiting_steps(args)
        result = None
        while True:
            try:
                step = steps.send(result)
            except StopIteration as end:
                return end.value
            try:
                result = await (self._wait(args, step) if isinstance(step, Generator) else self._run_async((*step,), None))
            except ReadOnly as error:
                result = error

    async def _wait(self, args: tuple[Any, ...], steps: Steps) -> Any:
        inbox = PopInbox()
        try:
            return await self._drive(steps, inbox)
        except asyncio.CancelledError:
            # Only a parked command takes something while it waits.
            if inbox.has_parked:
                await self._abandon(args, inbox, time.monotonic() + self.timeout)
            else:
                inbox.release()
            raise

    async def _drive(self, steps: Steps, inbox: WriteInbox | None = None) -> Any:
        try:
            return await self._channels.run(steps, inbox)
        except ShmcacheError:
            # It may have failed without waiting, and its caller may retry at once.
            await end_turn()
            raise

    async def _ask_hub(
        self, request: Request | ShardRequest, finish: Callable[[list[Any]], Any], timeout: float | None
    ) -> Any:
        return finish(await self._drive(asking_steps(self._session, request, self._deadline(timeout))))

    async def publish_many(
        self, messages: Iterable[tuple[Key, Value]], *, timeout: float | None = None
    ) -> list[int]:
        """Publish `(channel, message)` pairs in as few requests as possible.

        Return each one's `publish` result.
        """
        counts: list[int] = []
        for request in self._batches(messages):
            counts += await self._ask_hub(request, list, timeout)
        return counts

    def pubsub(self, ignore_subscribe_messages: bool = False, *, on_missed: Callable[[Missed], Any] | None = None) -> PubSub[Data]:
        """Return a `PubSub`, which subscribes to channels and receives their messages.

        `on_missed` is called with each `Missed`, which then does not appear among the messages.
        """
        return PubSub(self, ignore_subscribe_messages, on_missed=on_missed)

    def _after_fork(self) -> None:
        self._channels.after_fork()
        self._cancelled.clear()

    async def open(self) -> Self:
        """Connect now. Raise InstanceNotFound, Unavailable or LayoutMismatch on failure."""
        await self._drive(self._open_steps())
        return self

    def __await__(self) -> Generator[Any, None, Self]:
        return self.open().__await__()

    async def __aenter__(self) -> Self:
        try:
            return await self.open()
        except BaseException:
            # Nobody will leave what was not entered; its sockets would go on trying to connect.
            await self.close()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close sockets and unmap shared memory. Calls in flight go on. The client reconnects if it is used again."""
        try:
            if self._cancelled:
                await self._cancelled.close()
        finally:
            self._channels.close()
            self._leave_reader()
            self._route.detach()

    aclose = close

    def pipeline(self, transaction: bool = False, shard_hint: None = None) -> Pipeline:
        """Return a `Pipeline`. Queue commands without `await`, then `await pipeline.execute()`."""
        return Pipeline(self, transaction)

    _unchecked_run, _unchecked_pipeline = _run_async, pipeline
    """For a cache's own commands, which the methods of its client would refuse during an outage."""

    def lock(self, name: Key, timeout: float | None = None, sleep: float = 0.1, blocking: bool = True, blocking_timeout: float | None = None,
             lock_class: type[AsyncLock] = AsyncLock, thread_local: bool = True, raise_on_release_error: bool = True) -> AsyncLock:  # fmt: skip
        """Like `shmcache.Client.lock`. Use `async with`, or await the lock's methods."""
        return lock_class(self, name, timeout, sleep, blocking, blocking_timeout, thread_local, raise_on_release_error)

    @overload
    async def transaction(
        self, func: Callable[[Pipeline], Any], *watches: Key, shard_hint: None = None, value_from_callable: Literal[False] = False, watch_delay: float | None = None
    ) -> list[Any]: ...
    @overload
    async def transaction(
        self, func: Callable[[Pipeline], Any], *watches: Key, shard_hint: None = None, value_from_callable: bool, watch_delay: float | None = None
    ) -> Any: ...
    async def transaction(
        self, func: Callable[[Pipeline], Any], *watches: Key, shard_hint: None = None, value_from_callable: bool = False, watch_delay: float | None = None
    ) -> Any:
        """Like `shmcache.Client.transaction`. `func` may be a coroutine function."""
        async with self.pipeline(transaction=True) as pipe:
            while True:
                try:
                    if watches:
                        await pipe.watch(*watches)
                    value = func(pipe)
                    if isawaitable(value):
                        value = await value
                    results = await pipe.execute()
                    return value if value_from_callable else results
                except WatchError:
                    if watch_delay:
                        await asyncio.sleep(watch_delay)

    async def scan_iter(
        self, match: Key | None = None, count: int | None = None, _type: str | None = None
    ) -> AsyncIterator[Data]:
        """Iterate over the matching keys with SCAN."""
        cursor = 0
        while True:
            cursor, keys = await self.scan(cursor, match, count, _type)
            for key in keys:
                yield key
            if cursor == 0:
                return

    @overload
    def hscan_iter(
        self, name: Key, match: Key | None = None, count: int | None = None, no_values: Literal[False] | None = None
    ) -> AsyncIterator[tuple[Data, Data]]: ...
    @overload
    def hscan_iter(self, name: Key, match: Key | None = None, count: int | None = None, *, no_values: Literal[True]) -> AsyncIterator[Data]: ...
    @overload
    def hscan_iter(self, name: Key, match: Key | None = None, count: int | None = None, no_values: bool | None = None) -> AsyncIterator[Any]: ...
    async def hscan_iter(
        self, name: Key, match: Key | None = None, count: int | None = None, no_values: bool | None = None
    ) -> AsyncIterator[Any]:
        """Iterate over the matching `(field, value)` pairs with HSCAN, or over the fields with
        `no_values`.
        """
        cursor = 0
        while True:
            found: Any
            cursor, found = await self.hscan(name, cursor, match, count, no_values)
            for item in found if no_values else found.items():
                yield item
            if cursor == 0:
                return

    async def sscan_iter(self, name: Key, match: Key | None = None, count: int | None = None) -> AsyncIterator[Data]:
        """Iterate over the matching members with SSCAN."""
        cursor = 0
        while True:
            cursor, members = await self.sscan(name, cursor, match, count)
            for member in members:
                yield member
            if cursor == 0:
                return

    async def zscan_iter(self, name: Key, match: Key | None = None, count: int | None = None) -> AsyncIterator[tuple[Data, float]]:
        """Iterate over the matching `(member, score)` pairs with ZSCAN."""
        cursor = 0
        while True:
            cursor, pairs = await self.zscan(name, cursor, match, count)
            for pair in pairs:
                yield pair
            if cursor == 0:
                return


class Pipeline(QueuedCommands):
    """Like `shmcache.Pipeline`. Queue commands without `await`; await `execute`, `watch` and `unwatch`.

    Between `watch` and `multi`, commands run immediately and are awaited.
    """

    _client: Client[Any]

    async def execute(self, raise_on_error: bool = True, *, timeout: float | None = None) -> list[Any]:
        """Like `shmcache.Pipeline.execute`."""
        commands, names = self._take()
        if not commands:
            return []
        channels, timeout = self._client._channels, self._client.timeout if timeout is None else timeout
        if cancelled := self._client._cancelled:
            timeout = await cancelled.wait(commands, timeout)
        results: list[Any] | Rest | None = self._read_now(commands, names)
        if results is None and channels.loop is asyncio.get_running_loop():
            results = self._call(commands, names, timeout)
        if not isinstance(results, list):
            inbox, deadline = WriteInbox(), time.monotonic() + timeout
            steps = self._steps(commands, names, timeout, results)
            try:
                if results is None:
                    results = await self._client._drive(steps, inbox)
                else:
                    results = await channels.resume(results, len(commands), steps, list, inbox)
            except asyncio.CancelledError:
                cancelled.add(commands, inbox, deadline)
                raise
        if channels.owes_a_turn():
            await end_turn()
        return self._finish(commands, names, results, raise_on_error)

    async def watch(self, *names: Key) -> bool:
        """Like `shmcache.Pipeline.watch`. Until `multi`, commands are awaited."""
        self._watched({name: await self._client.key_stamp(name) for name in names})
        return True

    async def unwatch(self) -> bool:
        """Stop watching all keys."""
        self.reset()
        return True

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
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
    """Return an asyncio client. Await it, use it in `async with`, or call its methods directly.

    The arguments are those of `shmcache.connect`.
    """
    options = RequestOptions(ack, ack_timeout, max_staleness, read_from_replicas, retry_writes)
    keys = {"server_key": server_key, "client_key": client_key, "curve": curve}
    return Client(url, decode_responses=decode_responses, timeout=timeout, options=options, db=db, start=start, **keys)
