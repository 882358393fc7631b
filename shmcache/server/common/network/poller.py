"""Waiting for many ZeroMQ sockets at the price of those that have something.

`zmq_poll` asks each socket, twice, at every call: with the ten of a relay that is 50 us, as much as the work it wakes up for. Here epoll waits
for the sockets' descriptors. What they tell is that something has changed, once; so a socket is read until it is empty, and also again
after something was sent on it, as sending takes note of the change, too (the manual of ZMQ_FD). `used` says that it was.
"""

import select
import signal
import socket as sockets
from collections.abc import Callable
from typing import Any

import zmq

from ....limits import DRAIN_MESSAGES_MAX

_NOW = int(zmq.NOBLOCK)
_EVENTS, _READABLE = zmq.EVENTS, int(zmq.POLLIN)
_SOURCE = int(zmq.SRCFD)

Take = Callable[[list[bytes]], None]


def receive(socket: Any, heard: set[int] | None = None) -> list[bytes]:
    """The next message of a socket. `heard` gets the descriptor that it came by. Raises zmq.Again.

    `recv_multipart` asks the socket after each part whether there is another, which costs three times what the part does. Here the part says it.
    """
    part = socket.recv(_NOW, False)
    parts = [part.bytes]
    while part.more:
        part = socket.recv(_NOW, False)
        parts.append(part.bytes)
    if heard is not None:
        # What the socket says by itself, of a subscriber that has gone, came from nowhere.
        try:
            heard.add(part.get(_SOURCE))
        except zmq.ZMQError:
            pass
    return parts


def receive_attached(socket: Any, _heard: set[int] | None = None) -> list[Any]:
    """As `receive`, for `[attachment][header][payload][checksum]`. The optional attachment is not copied."""
    parts = [socket.recv(_NOW, False)]
    while parts[-1].more:
        parts.append(socket.recv(_NOW, False))
    return [*(part.buffer for part in parts[:-3]), *(part.bytes for part in parts[-3:])]


class Selector:
    """Sockets and descriptors, and what takes what comes from them."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._takes: dict[Any, Take] = {}
        self._by_fd: dict[int, Any] = {}
        self._bells: dict[int, Callable[[], None]] = {}
        self._unread: dict[Any, None] = {}
        self._heard: dict[Any, set[int]] = {}
        self._attached: set[Any] = set()
        self._signals: tuple[sockets.socket, ...] = ()

    def add(self, socket: "zmq.Socket[bytes]", take: Take, heard: set[int] | None = None, *, has_attachments: bool = False) -> None:
        """Give each message of the socket to `take`. `heard`: as in `receive`."""
        if has_attachments:
            self._attached.add(socket)
        if heard is not None:
            self._heard[socket] = heard
        self._takes[socket] = take
        self._by_fd[socket.fileno()] = socket
        self._epoll.register(socket.fileno(), select.EPOLLIN)
        self._unread[socket] = None

    def add_bell(self, fd: int, heard: Callable[[], None]) -> None:
        """Call `heard` when the descriptor becomes readable; it makes it unreadable again."""
        self._bells[fd] = heard
        self._epoll.register(fd, select.EPOLLIN)

    def wake_on_signals(self) -> None:
        """End a sleep when a signal arrives, also right before it. For the main thread."""
        heard, rung = self._signals = sockets.socketpair(type=sockets.SOCK_STREAM | sockets.SOCK_NONBLOCK)

        def silence() -> None:
            heard.recv(64)

        signal.set_wakeup_fd(rung.fileno(), warn_on_full_buffer=False)
        self.add_bell(heard.fileno(), silence)

    def fileno(self) -> int:
        """Readable when `run` has work, unless `has_unread`."""
        return self._epoll.fileno()

    @property
    def has_unread(self) -> bool:
        return bool(self._unread)

    def recheck(self) -> None:
        """Look at every socket, as if it had been `used`."""
        for socket in self._takes:
            self.used(socket)

    def remove_bell(self, fd: int) -> None:
        """Forget a descriptor, before it is closed."""
        del self._bells[fd]
        self._epoll.unregister(fd)

    def remove(self, socket: "zmq.Socket[bytes]") -> None:
        """Forget a socket, before it is closed. It may be forgotten already."""
        if self._takes.pop(socket, None) is None:
            return
        self._epoll.unregister(socket.fileno())
        del self._by_fd[socket.fileno()]
        self._unread.pop(socket, None)
        self._heard.pop(socket, None)
        self._attached.discard(socket)

    def used(self, socket: "zmq.Socket[bytes]") -> None:
        """Something was sent on it."""
        if socket in self._takes and socket.get(_EVENTS) & _READABLE:  # type: ignore[operator]
            self._unread[socket] = None

    def run(self, timeout_ms: float, *, rechecks: bool = True) -> bool:
        """Take what is there; if that is nothing, sleep until there is something, or the timeout. Whether anything told of itself.

        When nothing came in all that time every socket is looked at: forgetting `used` somewhere costs time then, never a message.
        A caller that polls at short intervals for a while may turn `rechecks` off.
        """
        is_woken = bool(self._unread)
        if not self._unread:
            events = self._epoll.poll(timeout_ms / 1000)
            for fd, _ in events:
                if (bell := self._bells.get(fd)) is not None:
                    bell()
                elif (socket := self._by_fd.get(fd)) is not None:
                    self._unread[socket] = None
            is_woken = bool(events)
            if rechecks and timeout_ms and not events:
                self.recheck()
        if not self._unread:
            return is_woken
        unread, self._unread = self._unread, {}
        for socket in unread:
            if socket in self._takes:
                self._drain(socket)
        return is_woken

    def _drain(self, socket: Any) -> None:
        heard, read = self._heard.get(socket), receive_attached if socket in self._attached else receive
        try:
            for _ in range(DRAIN_MESSAGES_MAX):
                self._takes[socket](read(socket, heard))
                # A message may have closed the socket. To ask whether there is another costs half of what the exception does that an empty one raises.
                if socket not in self._takes or not socket.get(_EVENTS) & _READABLE:
                    return
        except zmq.Again:
            return
        self._unread[socket] = None

    def close(self) -> None:
        if self._signals:
            signal.set_wakeup_fd(-1)
        for end in self._signals:
            end.close()
        self._epoll.close()
