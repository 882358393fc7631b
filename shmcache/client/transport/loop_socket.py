"""Drives a `Connection` in an asyncio loop. All tasks share it."""

import asyncio
import math
import select
import time

from ..._engine import LinePool
from ..routing.access import Access
from ..routing.exchange import POLL_S, Send
from .connecting import new_connection
from .links import awaited_by, native_line
from .loop_inbox import Inbox, wait_for_reply


class LoopSocket:
    def __init__(self, endpoint: str, loop: asyncio.AbstractEventLoop, access: Access | None, pool: LinePool):
        """`pool` lends the link to the dispatcher."""
        self._connection = connection = new_connection(endpoint, access)
        self.waiting, self.expect, self.is_probe = connection.waiting, connection.expect, connection.is_probe
        self._loop, self._pool = loop, pool
        self._connecting: dict[Inbox, None] = {}
        """The calls that wait for the handshake, in order."""
        self._watched: dict[int, int] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at, self._advanced_at = math.inf, -math.inf
        self._waits_to_write = self._is_closed = False

    async def send(self, step: Send, inbox: Inbox) -> bool:
        """It waits briefly for a new handshake, and only before the request is sent."""
        connection = self._connection
        arguments = step.request_id, (step.header, step.payload), inbox, step.until
        if not (is_sent := connection.send(*arguments)):
            # With thousands of waiting tasks, a step for each is too dear, and one for each turn too slow.
            now, dialer = time.monotonic(), connection.dialer
            if now >= self._advanced_at + POLL_S or (not dialer.attempts and now >= dialer.next_at):
                self._advance()
            if connection.peer is None and dialer.attempts:
                until = min(step.until, dialer.attempts[-1].began_at + POLL_S)
                if now < until:
                    await self._await_handshake(until)
            is_sent = not self._is_closed and connection.send(*arguments)
        if is_sent or connection.peer is not None:
            self.drain()
        return is_sent

    async def _await_handshake(self, until: float) -> None:
        self._connecting[inbox := Inbox()] = None
        try:
            await wait_for_reply(inbox, until)
        finally:
            del self._connecting[inbox]

    def drain(self, is_ready: bool = False) -> None:
        """It must follow each send, which may have read replies and left a part of the request."""
        connection = self._connection
        if (peer := connection.peer) is None:
            return self._advance()
        link = peer.link
        if replies := link.take(is_ready):
            connection.take(replies)
        if link.has_ended or link.waits_to_write is not self._waits_to_write:
            self._advance()
        elif connection.due_at < self._timer_at:
            self._advance() if connection.due_at <= time.monotonic() else self._set_timer()

    def _advance(self) -> None:
        connection, self._advanced_at = self._connection, time.monotonic()
        # The connection may close any of the descriptors.
        self._unwatch()
        try:
            connection.advance()
        finally:
            self._watch()
        if not connection.dialer.attempts:
            for inbox in self._connecting:
                inbox.wake()

    def _watch(self) -> None:
        connection = self._connection
        self._watched = awaited_by(connection)
        self._waits_to_write = connection.peer is not None and connection.peer.link.waits_to_write
        for fd, events in self._watched.items():
            for event, add in (select.POLLIN, self._loop.add_reader), (select.POLLOUT, self._loop.add_writer):
                if events & event:
                    add(fd, self._advance) if connection.dialer.attempts else add(fd, self.drain, True)
        if (line := native_line(connection)) is not None:
            self._pool.give(line)
        self._set_timer()

    def _unwatch(self) -> None:
        self._pool.take()
        watched, self._watched = self._watched, {}
        for fd in () if self._loop.is_closed() else watched:
            self._loop.remove_reader(fd)
            self._loop.remove_writer(fd)

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = None, math.inf if self._is_closed else self._connection.due_at
        if self._timer_at < math.inf:
            self._timer = self._loop.call_later(max(0.0, self._timer_at - time.monotonic()), self._advance)

    def close(self) -> None:
        self._is_closed = True
        self._unwatch()
        self._connection.close()
        self._set_timer()
