"""The asyncio subscriber: `await pubsub.subscribe("news")`, `async for message in pubsub.listen()`."""

import asyncio
import inspect
import math
from collections.abc import AsyncIterator, Callable
from types import TracebackType
from typing import Any, Self

from ...errors import ShmcacheError
from ...limits import CLIENT_READS_PER_TURN_MAX
from ...protocol.clock import real_seconds
from ...protocol.threads import locked
from ...protocol.wire.channels import CHANNEL, PATTERN, SHARD
from ..requests.arguments import Key, Value
from ..requests.replies import Data
from .hub_link import PubSubSteps, Readable
from .loop_waiters import LoopWaiters
from .pubsub import POLL_S_MIN, PubSubCore
from .rota import Rota, rota_for
from .subscriber import Handler, Missed, PubSubMessage


async def _call(function: Callable[..., Any], *arguments: Any) -> None:
    if inspect.isawaitable(result := function(*arguments)):
        await result


class PubSub(PubSubCore[Data]):
    """The methods of the sync `PubSub`, awaited, with `run` for `run_in_thread`. The tasks of a loop may share it.

    Use `async for` with `listen`. A handler may be a coroutine function.
    """

    _new_waiters = LoopWaiters
    _reads = 0
    _rota: Rota | None = None

    def _rests(self) -> bool:
        links = [link for link in self._links.values() if link.state.entries]
        hubs, sets = frozenset(link.confirmed_hub for link in links), self._session.sets
        if not hubs or None in hubs or self._version != (0 if sets is None else sets.layout.owners.version):
            return False
        view = id(asyncio.get_running_loop()), id(self._session), hubs, self._version
        if (rota := self._rota) is None or rota.view != view:
            if rota is not None and rota.loop is asyncio.get_running_loop():
                # What this subscriber has learned may concern the others too.
                rota.leave(self)
                rota.wake_all()
            # Otherwise a subscriber that gets a new event loop for each call would never be checked.
            if any(link.check_at <= real_seconds() for link in links):
                return False
            self._rota = rota = rota_for(view, self._session)
        if any(link.state.has_messages for link in links):
            rota.leave(self)
            return False
        rota.rest(self)
        return True

    def _check_now(self, rota: Rota, *, is_doubtful: bool = False) -> bool:
        """See `Member`."""
        if rota is not self._rota:
            return False
        for link in self._links.values():
            link.demand_check(is_doubtful=is_doubtful)
        if self._move_at < math.inf:
            self._move_at = 0.0
        waiters = self._own_waiters()
        assert type(waiters) is LoopWaiters
        is_waiting = waiters.is_waiting
        waiters.wake()
        return is_waiting

    async def _drive(self, steps: PubSubSteps) -> Any:
        waiters = self._own_waiters()
        assert type(waiters) is LoopWaiters
        answer = None
        try:
            while True:
                step = locked(waiters.lock, steps.throw if isinstance(answer, ShmcacheError) else steps.send, answer)
                answer = None
                if type(step) is Readable:
                    await waiters.wait(*step.plan())
                    continue
                waiters.wake()
                try:
                    answer = await self._client._drive(step.steps)
                except ShmcacheError as error:
                    answer = error
        except StopIteration as stop:
            return stop.value
        finally:
            steps.close()
            waiters.wake()

    async def connect(self) -> None:
        """Does nothing: `subscribe` connects."""

    async def subscribe(
        self,
        *args: Key,
        replay: int = 0,
        replay_seconds: float = 0,
        timeout: float | None = None,
        **kwargs: Handler,
    ) -> None:
        """As `shmcache.client.pubsub.PubSub.subscribe`; a handler may be a coroutine function."""
        await self._drive(self._subscribe_steps(CHANNEL, args, kwargs, replay, replay_seconds, timeout))

    async def psubscribe(self, *args: Key, timeout: float | None = None, **kwargs: Handler) -> None:
        """Subscribe to glob patterns, such as `news.*`."""
        await self._drive(self._subscribe_steps(PATTERN, args, kwargs, 0, 0, timeout))

    async def ssubscribe(
        self,
        *args: Key,
        replay: int = 0,
        replay_seconds: float = 0,
        timeout: float | None = None,
        **kwargs: Handler,
    ) -> None:
        """Subscribe to shard channels."""
        await self._drive(self._subscribe_steps(SHARD, args, kwargs, replay, replay_seconds, timeout))

    async def unsubscribe(self, *args: Key) -> None:
        """Unsubscribe from these channels, or from all."""
        await self._drive(self._unsubscribe_steps(CHANNEL, args))

    async def punsubscribe(self, *args: Key) -> None:
        """Unsubscribe from these patterns, or from all."""
        await self._drive(self._unsubscribe_steps(PATTERN, args))

    async def sunsubscribe(self, *args: Key) -> None:
        """Unsubscribe from these shard channels, or from all."""
        await self._drive(self._unsubscribe_steps(SHARD, args))

    async def ping(self, message: Value | None = None) -> None:
        """As `shmcache.client.pubsub.PubSub.ping`."""
        await self._drive(self._ping_steps(message))

    async def get_message(
        self, ignore_subscribe_messages: bool = False, timeout: float | None = 0.0
    ) -> "PubSubMessage[Data] | Missed | None":
        """As `shmcache.client.pubsub.PubSub.get_message`."""
        until = self._until(timeout)
        while True:
            # Before a message is taken, so that a cancellation loses none.
            self._reads += 1
            if not self._reads % CLIENT_READS_PER_TURN_MAX:
                await asyncio.sleep(0)
            if (found := await self._drive(self._message_steps(until))) is None:
                await asyncio.sleep(0)
                return None
            message, handler, _ = found
            if self._on_missed is None or type(message) is not Missed:
                break
            await _call(self._on_missed, message)
        if handler is not None:
            await _call(handler, message)
            return None
        if ignore_subscribe_messages and message["type"].endswith("subscribe"):
            return None
        return message  # type: ignore[no-any-return]

    async def listen(self) -> AsyncIterator["PubSubMessage[Data] | Missed"]:
        """Yield messages for as long as there are subscriptions."""
        while self.subscribed:
            message = await self.get_message(timeout=None)
            if message is not None:
                yield message

    async def run(
        self, *, exception_handler: "Callable[[Exception, PubSub[Data]], Any] | None" = None, poll_timeout: float = 1.0
    ) -> None:
        """Call the handlers until the task is cancelled."""
        while True:
            try:
                await self.get_message(timeout=max(poll_timeout, POLL_S_MIN))
            except Exception as error:
                if exception_handler is None:
                    raise
                await _call(exception_handler, error, self)

    async def close(self) -> None:
        """Unsubscribe from everything and close the socket. The subscriber can be used again."""
        self._locked(self._reset)
        if self._rota is not None:
            self._rota.leave(self)
            self._rota = None

    aclose = reset = close

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()
