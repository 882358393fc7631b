"""What remains of an asyncio call that is cancelled while it writes (docs/internals/client.md).

Its requests are not sent again, but they can still be executed. So later writes of their keys wait for the
replies, and what a blocking pop has taken is put back.
"""

import asyncio
import contextlib
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from typing import Any, Final

from ..errors import WORKER_EXITED, OutcomeUnknown, Unavailable
from ..limits import CLIENT_CANCELLED_CLOSE_S, CLIENT_CLEANUP_EXIT_S, CLIENT_PUT_BACK_WAIT_S
from ..protocol.commands import LOOK_FURTHER, READ_ONLY, SCRIPTED, TABLE, Args
from ..protocol.waits import wait_ms
from ..protocol.wire import codec, frames
from ..protocol.wire.lines import PARKED
from .requests.ordering import keys_used
from .routing.endpoints import FORGOTTEN, LOST
from .routing.exchange import Reply
from .transport.loop_inbox import Inbox

_WRITES: Final = TABLE.keys() - READ_ONLY - {"UNLEASE"}
"""UNLEASE has no key, and changes no data."""
_ANY_KEY: Final = None
_Key = bytes | None
_Ends = dict[asyncio.Future[None], None]


def may_still_start(error: Exception) -> bool:
    """Its request may be on its way over a broken connection, unless a router says that a worker had it."""
    return type(error) is OutcomeUnknown and error.reason != WORKER_EXITED


class WriteInbox(Inbox):
    """Goes on receiving after its call is cancelled. It needs no task, which would outlive `asyncio.run`."""

    owed: Sequence[tuple[Any, int]] = ()
    """The channel and id of each write that was unanswered then."""
    _settled: asyncio.Future[None] | None = None

    def outlast(self, writes: list[tuple[Any, int]], end_call: Callable[[Any], None]) -> bool:
        self.owed, self._end_call = writes, end_call
        return True

    def release(self) -> None:
        """Expect no more replies."""
        if self.owed:
            self._end_call(self.owed)

    def settle(self, deadline: float) -> asyncio.Future[None]:
        """A future that is done when none of the writes can start any more."""
        loop = asyncio.get_running_loop()
        settled = self._settled = loop.create_future()
        timer = loop.call_later(deadline - time.monotonic(), settled.cancel)
        settled.add_done_callback(lambda _: timer.cancel())
        settled.add_done_callback(lambda _: self.release())
        self.wake()
        return settled

    @property
    def is_in_doubt(self) -> bool:
        answered = {frames.request_id_of(one.header) for one in self.replies}
        errors = (codec.decode_error(one.payload) for one in self.replies if one.header[1] & frames.ERROR)
        return any(number not in answered for _, number in self.owed) or any(map(may_still_start, errors))

    def wake(self) -> None:
        if self._settled is None:
            Inbox.wake(self)
        elif not self._settled.done() and not self.is_in_doubt:
            self._settled.set_result(None)


class PopInbox(WriteInbox):
    """Also keeps the replies that the call has read: it can be cancelled before it returns them."""

    seen: tuple[Reply, ...] = ()

    def put(self, reply: Reply) -> None:
        self.seen += (reply,)
        Inbox.put(self, reply)

    @property
    def has_parked(self) -> bool:
        numbers = [number for _, number in self.owed] + [
            frames.request_id_of(one.header) for one in self.seen
        ]
        return any(number & PARKED for number in numbers)

    def taken(self, args: Args) -> Any:
        """The raw result that names a key of the pop. Otherwise the last error, or None."""
        keys, found = keys_used(args), None
        for header, payload in self.seen:
            is_error = header[1] & frames.ERROR
            for result in [codec.decode_error(payload)] if is_error else codec.decode_results(payload):
                if type(result) is list and result and result[0] in keys:
                    return result
                found = result if isinstance(result, Exception) else found
        is_lost = self.is_in_doubt or getattr(found, "code", "") in (LOST, FORGOTTEN)
        return OutcomeUnknown("its reply was lost") if is_lost else found


class _LingeringTask(asyncio.Task[Any]):
    """It gets time to finish when a program cancels all tasks, even if it has not started."""

    def cancel(self, msg: Any = None) -> bool:
        self.get_loop().call_later(CLIENT_CLEANUP_EXIT_S, super().cancel, msg)
        return not self.done()


async def start_lingering(work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
    """Return a task that the end of `asyncio.run` waits for. This call never suspends."""

    async def delay_shutdown() -> AsyncIterator[None]:
        # `asyncio.run` awaits no task that starts while it cancels the others, but it closes generators.
        try:
            yield
        except GeneratorExit:
            task.cancel()
            await asyncio.wait([task])

    async def run() -> Any:
        try:
            return await work
        finally:
            # RuntimeError: it is waiting for this task.
            with contextlib.suppress(RuntimeError):
                await anext(guard, None)

    task, guard = _LingeringTask(run(), name=name), delay_shutdown()
    await anext(guard)
    return task


class _OfLoop:
    def __init__(self) -> None:
        self.calls: dict[asyncio.Future[None], WriteInbox | None] = {}
        self.by_key: defaultdict[_Key, _Ends] = defaultdict(dict)


class CancelledWrites(dict[asyncio.AbstractEventLoop, _OfLoop]):
    """Those of a client and its views that can still take effect. Commands have their keys as stored."""

    def add(self, commands: Sequence[Args], inbox: WriteInbox, deadline: float) -> None:
        # A request that waits for a lock must not delay the lock's release. Its caller withdraws it.
        if inbox.is_in_doubt and not wait_ms(commands) and (keys := _keys_of(commands)):
            self._hold(keys, inbox.settle(deadline), inbox)
        else:
            inbox.release()

    async def put_back(self, pop: Args, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` in a task. Wait briefly, because the caller may end the event loop next."""
        task = await start_lingering(work, "shmcache put back")
        self._hold(_keys_of([pop]), task, None)
        await asyncio.wait([task], timeout=CLIENT_PUT_BACK_WAIT_S)

    def _hold(self, keys: set[_Key], end: asyncio.Future[None], inbox: WriteInbox | None) -> None:
        own = self.setdefault(end.get_loop(), _OfLoop())
        own.calls[end] = inbox
        for key in keys:
            own.by_key[key][end] = None

        def forget(_: object) -> None:
            for key in keys:
                del own.by_key[key][end]
                if not own.by_key[key]:
                    del own.by_key[key]
            del own.calls[end]
            if not own.calls:
                self.pop(end.get_loop(), None)

        end.add_done_callback(forget)

    async def wait(self, commands: Sequence[Args], timeout: float) -> float:
        """Wait for those that conflict with the commands, and return the rest of the timeout."""
        for closed in [loop for loop in list(self) if loop.is_closed()]:
            self.pop(closed, None)
        if (own := self.get(asyncio.get_running_loop())) is None or not (keys := _keys_of(commands)):
            return timeout
        if _ANY_KEY in keys:
            ends = [*own.calls]
        else:
            ends = [end for key in (*keys, _ANY_KEY) for end in own.by_key.get(key, ())]
        if not ends:
            return timeout
        deadline = time.monotonic() + timeout
        # One at a time: a thousand calls may each be waiting for a thousand writes.
        for end in reversed(ends):
            while not end.done() and (left := deadline - time.monotonic()) > 0:
                await asyncio.wait([end], timeout=left)
        if (left := deadline - time.monotonic()) <= 0:
            raise Unavailable(f"an earlier, cancelled write had no reply within {timeout:g} s; not executed")
        return left

    async def close(self) -> None:
        """Wait briefly. After that, only a pop keeps its connection open."""
        if (own := self.get(asyncio.get_running_loop())) is not None:
            try:
                await asyncio.wait(own.calls, timeout=CLIENT_CANCELLED_CLOSE_S)
            finally:
                for inbox in filter(None, own.calls.values()):
                    inbox.release()


def _keys_of(commands: Sequence[Args]) -> set[_Key]:
    """The keys that the writes among the commands use. Scripts, patterns and flushes can reach any key."""
    keys: set[_Key] = set()
    for args in commands:
        if args[0] in _WRITES:
            named = [] if args[0] in SCRIPTED or args[0] in LOOK_FURTHER else keys_used(args)
            keys.update(named or [_ANY_KEY])
    return keys
