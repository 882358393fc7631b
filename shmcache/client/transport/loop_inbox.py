"""Where the replies of one asyncio call arrive."""

import asyncio
import time

from ...errors import NotAuthorized
from ...protocol.wire.frames import request_id_of
from ..routing.exchange import INQUIRY, Reply


class Inbox:
    """Replies of one call, and the future that it waits with."""

    __slots__ = ("refusal", "replies", "waiter")

    def __init__(self) -> None:
        self.replies: list[Reply] = []
        self.refusal: NotAuthorized | None = None
        self.waiter: asyncio.Future[None] | None = None

    def put(self, reply: Reply) -> None:
        self.replies.append(reply)
        self.wake()

    def refuse(self, error: NotAuthorized) -> None:
        self.refusal = error
        self.wake()

    def wake(self) -> None:
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result(None)


def deliver(waiting: dict[int, Inbox], header: bytes, payload: bytes) -> None:
    """Give a router's reply to its call. After that to an inquiry, the request's own may still follow."""
    number = request_id_of(header)
    if (inbox := waiting.get(number) if payload == INQUIRY else waiting.pop(number, None)) is not None:
        inbox.put(Reply(header, payload))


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
