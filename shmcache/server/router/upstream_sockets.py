"""The connection over which a replica's router forwards writes to its primary's."""

import contextlib
from itertools import count

import zmq

from ...protocol.connections.families import FollowingSocket
from ..common.network.connection import Connection, Network
from ..common.network.poller import Take, receive
from ..common.network.sockets import keep_alive, limit_router

_numbers = count()


class UpstreamSocket(Connection):
    """A `forwarder.Wire`. Until its first message is sent, it follows the name to new addresses."""

    _SOCKET_CLASS = FollowingSocket
    socket: FollowingSocket | None

    def __init__(self, network: Network, address: str, take: Take) -> None:
        """Raises ConfigError."""
        # Without a connection a message is refused at once, and is not sent to whichever server comes later.
        super().__init__(network, address, take, immediate=1)
        self.is_broken = self._is_used = False
        self.open()

    def _connect(self, socket: FollowingSocket, dns_timeout_s: float) -> None:
        limit_router(socket, -1)
        keep_alive(socket)
        self._monitor = socket.get_monitor_socket(
            zmq.EVENT_DISCONNECTED, f"inproc://upstream.{next(_numbers)}"
        )
        self._network.selector.add(self._monitor, self._note_disconnect)
        socket.dial(self.endpoint)

    def _note_disconnect(self, _event: list[bytes]) -> None:
        # ZeroMQ repeats failed handshakes by itself, with pauses.
        self.is_broken = self._is_used

    def send(self, message: list[bytes]) -> bool:
        is_sent = super().send(message)
        self._is_used |= is_sent
        if not self._is_used and self.socket is not None:
            self.socket.follow(0)
        return is_sent

    def close(self) -> None:
        if self.socket is not None:
            with contextlib.suppress(zmq.Again):
                while True:
                    self._take(receive(self.socket))
            self.socket.disable_monitor()
            self._network.selector.remove(self._monitor)
            self._monitor.close(linger=0)
        super().close()
