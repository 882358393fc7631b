"""Where the replies of one asyncio call arrive."""

import asyncio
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


async def wait_for_reply(inbox: Inbox, until: float) -> None:
    inbox.waiter = waiter = asyncio.get_running_loop().create_future()
    timer = waiter.get_loop().call_later(max(0.0, until - time.monotonic()), _wake, waiter)
    try:
        await waiter
    finally:
        inbox.waiter = None
        timer.cancel()


def _wake(waiter: "asyncio.Future[None]") -> None:
    if not waiter.done():
        waiter.set_result(None)
