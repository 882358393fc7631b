"""Drives a `Connection` for one sync call at a time."""

import math
import time
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from ..._engine import Line, next_request_id
from ...protocol.connections.plain_sockets import await_any
from ...protocol.wire.frames import renumbered
from ..routing.access import Access
from ..routing.exchange import POLL_S, Reply, Send
from .connecting import new_connection
from .dialing import Message
from .links import awaited_by, native_line


class _Caller(NamedTuple):
    """Takes the reply to one request, under the id that its caller knows."""

    replies: deque[Reply]
    number: int

    def take(self, reply: Message) -> None:
        self.replies.append(Reply(renumbered(reply[0], self.number), reply[1]))


class SocketChannel:
    __slots__ = ("_is_whole", "_replies", "connection", "endpoint", "uses_libzmq")

    def __init__(self, endpoint: str, access: Access | None) -> None:
        self.endpoint, self.connection = endpoint, new_connection(endpoint, access)
        self.uses_libzmq = access is not None and endpoint.startswith("tcp://")
        self._replies: deque[Reply] = deque()
        self._is_whole = True
        """False if an exception of a signal handler may have interrupted the connection's code."""

    @property
    def owed(self) -> bool:
        return bool(self.connection.waiting or self._replies)

    @property
    def is_opening(self) -> bool:
        return self.connection.peer is None and bool(self.connection.dialer.attempts)

    @property
    def is_reusable(self) -> bool:
        """Not a link that owes a reply, because it may be dead."""
        connection = self.connection
        return self._is_whole and (self.is_opening or (connection.is_open and not connection.waiting))

    @property
    def lost_at(self) -> float:
        """Since when a link was silent that was replaced, or whose caller has given up."""
        connection = self.connection
        is_given_up = connection.waiting and not connection.is_probe
        return min(connection.lost_at, connection.liveness.silent_since if is_given_up else math.inf)

    def send(self, step: Send) -> bool:
        """It waits briefly for a new handshake."""
        connection, was_whole, self._is_whole = self.connection, self._is_whole, False
        # Another thread may have sent higher ids here meanwhile, and those of a session must rise.
        has_session = connection.peer is not None and connection.peer.router is not None
        number = next_request_id() if has_session else step.request_id
        message = renumbered(step.header, number), step.payload
        arguments = number, message, _Caller(self._replies, step.request_id), step.until
        if not (is_sent := connection.send(*arguments)):
            connection.advance()
            while self.is_opening:
                until = min(step.until, connection.dialer.attempts[-1].began_at + POLL_S)
                if time.monotonic() >= until:
                    break
                await_channels([self], until)
                connection.advance()
            is_sent = connection.send(*arguments)
        self._is_whole = was_whole
        return is_sent

    def expect(self, number: int, reply: Message | None) -> None:
        """The dispatcher has sent this request, and may have read its reply."""
        self.connection.expect(number, _Caller(self._replies, number))
        if reply is not None:
            self.connection.take([reply])

    def receive(self) -> Reply | None:
        """It never waits."""
        if not self._replies:
            connection, was_whole, self._is_whole = self.connection, self._is_whole, False
            if connection.peer is not None and (replies := connection.peer.link.take(True)):
                connection.take(replies)
            if not connection.is_open or connection.dialer.attempts or time.monotonic() >= connection.due_at:
                connection.advance()
            self._is_whole = was_whole
        return self._replies.popleft() if self._replies else None

    def part(self) -> Line | None:
        """End a call. If that returns a line, only the line refers to this channel, until `of_line`."""
        self._replies.clear()
        self.connection.rest()
        # A thread's dispatcher would discard the answer to the ping.
        line = native_line(self.connection, is_withheld=self.connection.awaits_ping)
        if line is not None and self.connection.peer is not None:
            self.connection.peer.link.line = None
            line.owner = _Lent([self]) if self.uses_libzmq else [self]
        return line

    @staticmethod
    def of_line(line: Line) -> "SocketChannel":
        channel: SocketChannel = line.owner.pop()
        assert channel.connection.peer is not None
        channel.connection.peer.link.line = line
        return channel

    def close(self) -> None:
        self.connection.close()


class _Lent(list[SocketChannel]):
    """Closes the ZeroMQ socket of a line that is dropped."""

    def __del__(self) -> None:
        for channel in self:
            channel.close()


def await_channels(channels: Sequence[SocketChannel], until: float) -> None:
    """Sleep until one of them has something to do. Other greenlets run meanwhile."""
    awaited: dict[int, int] = {}
    for channel in channels:
        awaited |= awaited_by(channel.connection)
        until = min(until, channel.connection.due_at)
    await_any(awaited, max(0.0, until - time.monotonic()) * 1000)
