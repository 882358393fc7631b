"""Where the replies of one asyncio call arrive."""

import asyncio
import math
import time
from collections.abc import Callable, Sequence
from typing import Any

from ..routing.exchange import Reply


class Inbox:
    """Replies of one call, and the future that it waits with."""

    __slots__ = ("replies", "waiter")

    def __init__(self) -> None:
        self.replies: list[Reply] = []
        self.waiter: asyncio.Future[None] | None = None

    def put(self, reply: Reply) -> None:
        self.replies.append(reply)
        self.wake()

    def take(self, reply: Sequence[bytes]) -> None:
        self.put(Reply(*reply))

    def outlast(self, writes: list[tuple[Any, int]], end_call: Callable[[Any], None]) -> bool:
        """The call is cancelled. True: this inbox awaits these replies, and calls `end_call` for them."""
        return False

    def wake(self) -> None:
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result(None)


class SharedTimer:
    """Ends the brief waits of one loop. Setting and cancelling a timer for each call is slow."""

    def __init__(self) -> None:
        self.waits: dict[Inbox, float] = {}
        """When each ends. A call removes its own entry."""
        self._timer: asyncio.TimerHandle | None = None
        self._due_at = math.inf

    def wait(self, inbox: Inbox, until: float) -> "asyncio.Future[None]":
        """As `wait_for_reply`."""
        self.waits[inbox] = until
        if until < self._due_at:
            self._set(until)
        inbox.waiter = asyncio.get_running_loop().create_future()
        return inbox.waiter

    def _set(self, due_at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._due_at = None, due_at
        if due_at < math.inf:
            self._timer = asyncio.get_running_loop().call_later(due_at - time.monotonic(), self._expire)

    def _expire(self) -> None:
        now = time.monotonic()
        self._set(min((until for until in self.waits.values() if until > now), default=math.inf))
        for inbox, until in self.waits.items():
            if until <= now:
                inbox.wake()


async def wait_for_reply(inbox: Inbox, until: float) -> None:
    loop = asyncio.get_running_loop()
    inbox.waiter = waiter = loop.create_future()
    timer = loop.call_later(max(0.0, until - time.monotonic()), _wake, waiter)
    try:
        await waiter
    finally:
        inbox.waiter = None
        timer.cancel()


def _wake(waiter: "asyncio.Future[None]") -> None:
    if not waiter.done():
        waiter.set_result(None)
