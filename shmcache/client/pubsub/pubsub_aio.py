"""The asyncio subscriber: `await pubsub.subscribe("news")`, `async for message in pubsub.listen()`."""

import asyncio
import inspect
import time
from collections.abc import AsyncIterator, Collection
from types import TracebackType
from typing import Any, Self

import zmq

from ...errors import ShmcacheError
from ...protocol.wire.channels import CHANNEL, PATTERN, SHARD
from ..requests.arguments import Key
from ..requests.replies import Data
from ..transport.loop import _wake
from ..transport.streams import StreamSub
from .hub_link import HURRY_S, HubLink, PubSubSteps, Readable
from .pubsub import PubSubCore
from .subscriber import Handler, Missed, PubSubMessage


class PubSub(PubSubCore[Data]):
    """The methods of the sync `PubSub`, awaited, without `run_in_thread`. Use it from one task at a time.

    Use `async for` with `listen`. A handler may be a coroutine function.
    """

    _waiter: "asyncio.Future[None] | None" = None
    _watched: "tuple[asyncio.AbstractEventLoop, list[int]] | None" = None

    def _watch(self, loop: asyncio.AbstractEventLoop, descriptors: list[int]) -> None:
        if (loop, descriptors) != self._watched:
            self._unwatch()
            for descriptor in descriptors:
                loop.add_reader(descriptor, self._on_readable)
            self._watched = loop, descriptors

    def _unwatch(self) -> None:
        if self._watched is not None and not self._watched[0].is_closed():
            for descriptor in self._watched[1]:
                self._watched[0].remove_reader(descriptor)
        self._watched = None

    def _on_readable(self) -> None:
        if self._waiter is not None:
            _wake(self._waiter)

    async def _wait(self, links: Collection[HubLink], until: float) -> None:
        """Until a socket may have something. ZeroMQ's descriptors are edge-triggered, so a look comes first."""
        loop, left, descriptors = asyncio.get_running_loop(), until - time.monotonic(), []
        for link in links:
            link.before_close = self._unwatch
            if isinstance(socket := link.socket, StreamSub):
                left = min(left, HURRY_S) if socket.hurried else left
                if socket.fd >= 0:
                    descriptors.append(socket.fd)
            elif socket is not None:
                if int(socket.get(zmq.EVENTS)) & zmq.POLLIN:
                    return
                descriptors.append(socket.fileno())
        self._watch(loop, descriptors)
        self._waiter = waiter = loop.create_future()
        timer = loop.call_later(left, _wake, waiter)
        try:
            await waiter
        finally:
            self._waiter = None
            timer.cancel()

    async def _drive(self, steps: PubSubSteps) -> Any:
        try:
            step = next(steps)
            while True:
                if type(step) is Readable:
                    await self._wait(step.links, step.until)
                    step = steps.send(None)
                else:
                    try:
                        answer = await self._client._drive(step.steps)
                    except ShmcacheError as error:
                        step = steps.throw(error)
                    else:
                        step = steps.send(answer)
        except StopIteration as stop:
            return stop.value
        finally:
            steps.close()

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
        self._unsubscribe(CHANNEL, args)

    async def punsubscribe(self, *args: Key) -> None:
        """Unsubscribe from these patterns, or from all."""
        self._unsubscribe(PATTERN, args)

    async def sunsubscribe(self, *args: Key) -> None:
        """Unsubscribe from these shard channels, or from all."""
        self._unsubscribe(SHARD, args)

    async def get_message(
        self, ignore_subscribe_messages: bool = False, timeout: float | None = 0.0
    ) -> "PubSubMessage[Data] | Missed | None":
        """As `shmcache.client.pubsub.PubSub.get_message`."""
        found = await self._drive(self._message_steps(timeout))
        if found is None:
            return None
        message, handler = found
        if handler is not None:
            result = handler(message)
            if inspect.isawaitable(result):
                await result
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

    async def close(self) -> None:
        """Unsubscribe from everything and close the socket. The subscriber can be used again."""
        self._reset()

    aclose = reset = close

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()
