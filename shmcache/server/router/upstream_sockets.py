"""The sockets from a replica's router to its primary's."""

import contextlib
from collections.abc import Callable
from itertools import count
from typing import Any

import zmq

from ...errors import ConfigError
from ...protocol.connections.families import FollowingSocket
from ...protocol.connections.security import Security
from ..common.poller import Selector, receive
from ..common.sockets import keep_alive, limit_router, send_now
from .forwarder import Message, Primary

_numbers = count()


class UpstreamSockets:
    def __init__(self, context: Any, selector: Selector, security: Security, log: Any) -> None:
        self.context, self.selector, self.security, self.log = context, selector, security, log

    def connect(self, primary: Primary, take: Callable[[Message], None]) -> "UpstreamSocket | None":
        """A `forwarder.Wire`; None if this instance has no keys for that address."""
        try:
            return UpstreamSocket(self, primary.address, take)
        except ConfigError as error:
            self.log.error("cannot forward writes to the primary", primary=primary.address, reason=str(error))
            return None


class UpstreamSocket:
    def __init__(self, sockets: UpstreamSockets, address: str, take: Callable[[Message], None]) -> None:
        """Raises ConfigError."""
        self._selector, self._take = sockets.selector, take
        self._socket: FollowingSocket = sockets.context.socket(zmq.DEALER, FollowingSocket)
        self.is_broken = False
        limit_router(self._socket, -1)
        keep_alive(self._socket)
        # Without a connection a message is refused at once, and is not sent to whichever server comes later.
        self._socket.immediate = 1
        try:
            sockets.security.client(self._socket, address)
        except ConfigError:
            self._socket.close()
            raise
        self._is_used = False
        self._monitor = self._socket.get_monitor_socket(
            zmq.EVENT_DISCONNECTED, f"inproc://upstream.{next(_numbers)}"
        )
        self._selector.add(self._monitor, self._note_disconnect)
        self._selector.add(self._socket, take)
        self._socket.dial(address)

    def _note_disconnect(self, _event: Message) -> None:
        # ZeroMQ repeats failed handshakes by itself, with pauses.
        self.is_broken = self._is_used

    def send(self, message: Message) -> bool:
        try:
            send_now(self._socket, message)
        except zmq.Again:
            if not self._is_used:
                self._socket.follow(0)
            return False
        self._is_used = True
        self._selector.used(self._socket)
        return True

    def close(self) -> None:
        with contextlib.suppress(zmq.Again):
            while True:
                self._take(receive(self._socket))
        self._socket.disable_monitor()
        for socket in (self._monitor, self._socket):
            self._selector.remove(socket)
            socket.close(linger=0)
