"""Django's writes that begin in an event loop, and move to a thread if they have to wait.

docs/internals/client.md describes the rules.
"""

import contextlib
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator, Sequence
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from types import coroutine
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from .._engine import VALUE_PICKLE, Detour, Dispatcher
from ..cache.background import Command, run
from ..cache.drivers import ThreadDriver
from ..cache.encoding.values import envelope_of
from ..cache.near import note_sent
from ..cache.outages.outage import UNREACHED
from ..cache.state import State, uncounted
from ..cache.store import Store
from ..client.requests.options import NO_OPTIONS
from ..client.routing.exchange import Steps
from ..client.routing.routes import LocalRoute
from ..client.transport.lines import Rest
from ..client.transport.turns import end_turn
from ..errors import ShmcacheError
from ..limits import LOOP_WRITE_BYTES_MAX, LOOP_WRITE_ITEMS_MAX, LOOP_WRITE_PAUSE_S, LOOP_WRITE_TURN_S
from ..protocol.shm.persistence import PersistenceRegion, Word
from ..protocol.threads import locked

Write = Callable[[Store], Coroutine[Any, Any, Any]]
_SCALARS: Final = frozenset(
    {int, float, bool, type(None), Decimal, UUID, date, timedelta, timezone, ZoneInfo}
)


def is_small_data(value: object) -> bool:
    """Whether encoding the value is quick, and runs none of the application's code."""
    items: list[Any] = [value]
    size = 0
    for item in items:
        if (kind := type(item)) is str or kind is bytes:
            size += len(item)
        elif kind is datetime:
            items.append(item.tzinfo)
        elif kind not in _SCALARS:
            if (
                kind not in (dict, list, tuple, set, frozenset)
                or len(items) + len(item) > LOOP_WRITE_ITEMS_MAX
            ):
                return False
            items += [*item, *item.values()] if kind is dict else item
    return size <= LOOP_WRITE_BYTES_MAX


def _decodes_quickly(data: bytes) -> bool:
    """Unpickling may run a query too."""
    return len(data) <= LOOP_WRITE_BYTES_MAX and envelope_of(data)[0].kind != VALUE_PICKLE


def _no_steps() -> Steps:
    yield from ()


class _Driver(ThreadDriver):
    """For one write. It suspends once, before the first step that may block, and a thread resumes it."""

    def __init__(self, writer: "LoopWriter", native: Dispatcher) -> None:
        self.state, self.client, self._writer = writer.state, writer.state.client, writer
        self._native: Dispatcher | None = native
        """None once the write has left the loop."""

    @coroutine
    def _leave_loop(self) -> Generator[None]:
        if self._native is not None:
            self._native = None
            yield

    async def open(self, key: bytes) -> None:
        await self._leave_loop()
        await super().open(key)

    async def _answered_here(self, commands: Sequence[Command]) -> dict[int, Any]:
        await self._leave_loop()
        return await super()._answered_here(commands)

    async def _ask(
        self, send: Callable[[Any], Any], commands: Sequence[Command] = (), *, repeats_until: float = 0
    ) -> Any:
        await self._leave_loop()
        return await super()._ask(send, commands, repeats_until=repeats_until)

    async def send(self, *commands: Command, wait_ms: int = 0) -> Any:
        sent, began = (), time.monotonic()
        if self._native is not None and len(commands) == 1:
            try:
                result = self._native.call(uncounted(commands[0]), self.state.timeout, False, True)
            except Detour as detour:
                sent = detour.args
            else:
                note_sent(commands)
                if commands[0][0] == "GETSTAMP" and result and not _decodes_quickly(result[0]):
                    await self._leave_loop()
                return result
        if sent:
            return await self._await_reply(commands[0], sent, began)
        await self._leave_loop()
        return await super().send(*commands, wait_ms=wait_ms)

    async def _await_reply(self, command: Command, sent: tuple[Any, ...], began: float) -> Any:
        """Continue the request that the dispatcher has sent. Sending it again could execute it twice."""
        state, client = self.state, self.state.client
        self._writer.paused_until = time.monotonic() + LOOP_WRITE_PAUSE_S
        try:
            await self._leave_loop()
            result = client._run_on(uncounted(command), state.timeout, sent)
        except GeneratorExit:
            # The line returns to its pool, and its next user discards the reply.
            client._channels.run(_no_steps(), Rest(sent, state.timeout).sent)
            raise
        except UNREACHED as error:
            await self.note_unreached(error, began, [command])
            raise
        finally:
            note_sent([command])
        self._writer.paused_until = 0.0
        state.follow(client)
        return result


class _Store(Store):
    def peek(self, key: Any) -> Any:
        return self.state.fetch_data(key, False)


class ThreadWrites:
    """The writes of one backend that Django's thread has yet to finish. No later one may overtake them."""

    def __init__(self) -> None:
        self._by_key: dict[str | None, set[object]] = {}
        self._lock = threading.RLock()

    def concern(self, name: str) -> bool:
        return name in self._by_key or None in self._by_key

    @contextlib.contextmanager
    def queued(self, name: str | None, write: Callable[[], Any]) -> Iterator[Callable[[], Any]]:
        """Yields the function for the thread. A write that has begun outlasts its cancelled task."""
        # Either the thread takes the write or the end of the block does, because `pop` is atomic.
        unclaimed = {0: write}

        def forget() -> None:
            self._by_key[name].remove(write)
            if not self._by_key[name]:
                del self._by_key[name]

        def call() -> Any:
            if unclaimed.pop(0, None) is None:
                return None
            try:
                return write()
            finally:
                locked(self._lock, forget)

        locked(self._lock, lambda: self._by_key.setdefault(name, set()).add(write))
        try:
            yield call
        finally:
            if unclaimed.pop(0, None) is not None:
                locked(self._lock, forget)


class LoopWriter:
    """For one cache, in any number of event loops."""

    def __init__(self, state: State) -> None:
        self.state = state
        self.paused_until = 0.0
        """Until then no write begins in a loop, because a reply is overdue."""
        self._busy_s = 0.0
        self._disk: tuple[object, PersistenceRegion | None] = None, None
        """A version of the instance's directory, and the region that was found with it."""

    def dispatcher(self) -> Dispatcher | None:
        """None unless a worker on this host is expected to answer a write at once."""
        client = self.state.client
        native, route = client._standalone, client._route
        if native is None or not isinstance(route, LocalRoute) or (attachment := route.attachment) is None:
            return None
        if client._options is not NO_OPTIONS or client._database or time.monotonic() < self.paused_until:
            return None
        snapshot, disk = self._disk
        if snapshot is not attachment.snapshot and route.memory is None:
            disk = None
            with contextlib.suppress(ShmcacheError, OSError):
                disk = PersistenceRegion.open(route.instance)
            self._disk = attachment.snapshot, disk
        return None if disk and disk.word(Word.ALWAYS) else native

    async def write(
        self, native: Dispatcher, write: Write, in_thread: Callable[[Callable[[], Any]], Awaitable[Any]]
    ) -> Any:
        """The result of `write`. If it has to wait, `in_thread` gets a function that completes it."""
        began, steps = time.monotonic(), write(_Store(_Driver(self, native)))
        try:
            steps.send(None)
        except StopIteration as end:
            result = end.value
        else:
            # Either the thread takes the steps or a cancellation does, because `pop` is atomic.
            unclaimed = {0: steps}
            try:
                return await in_thread(lambda: (own := unclaimed.pop(0, None)) and run(own))
            finally:
                if unclaimed.pop(0, None):
                    steps.close()
        self._busy_s += time.monotonic() - began
        if self._busy_s > LOOP_WRITE_TURN_S:
            self._busy_s = 0.0
            await end_turn()
        return result
