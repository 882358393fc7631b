"""The sockets over which a replica's router forwards writes to its primary's."""

import math
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from typing import Final

import zmq
from zmq.utils.monitor import parse_monitor_message

from ..._engine import TcpWatch
from ...client.transport.sockets import RECONNECT_NEVER_MS
from ...limits import DNS_QUICK_S, HEADER_BYTES
from ...protocol.connections.families import connect
from ...protocol.connections.host_addresses import resolved
from ...protocol.wire import frames
from ..common.network.connection import OPEN_ERRORS, Connection, Network
from ..common.network.poller import receive
from ..common.network.sockets import keep_alive, limit_router
from .upstream_writes import Message, OpenLink

_ENDS: Final = zmq.EVENT_DISCONNECTED | zmq.EVENT_CONNECT_RETRIED
_EVENTS: Final = _ENDS | zmq.EVENT_CONNECTED | zmq.EVENT_HANDSHAKE_SUCCEEDED
_READABLE: Final = int(zmq.POLLIN)
_numbers = count()


def links_to(network: Network, address: str) -> OpenLink:
    """Raises ConfigError if a key is missing."""
    with network.context.socket(zmq.DEALER) as socket:
        network.security.client(socket, address)
    return partial(UpstreamSocket, network, address)


class UpstreamSocket(Connection):
    """A `dialing.Link` that carries hops, and uses the server's keys.

    Unlike a client's `CurveLink`, it keeps its monitor, so the router does not poll for the connection's end.
    """

    poll_s = math.inf
    has_ended = _is_connected = False
    largest_owed = 0
    _tcp: TcpWatch | None = None
    _monitor: "zmq.Socket[bytes] | None" = None

    def __init__(
        self, network: Network, address: str, token: bytes, attempt: int, wake: Callable[[], None]
    ) -> None:
        """Raises OSError."""
        super().__init__(network, address, self._note_reply, reconnect_ivl=RECONNECT_NEVER_MS)
        addresses = resolved(address, 0 if attempt else DNS_QUICK_S)
        self._address, self._token, self._wake = addresses[attempt % len(addresses)], token, wake
        self._replies: list[Message] = []
        try:
            self.open()
        except OPEN_ERRORS as error:
            self.close()
            raise OSError(str(error)) from None

    def _connect(self, socket: "zmq.Socket[bytes]", dns_timeout_s: float) -> None:
        limit_router(socket, -1)
        keep_alive(socket)
        socket.set(zmq.ROUTING_ID, self._token)
        self._monitor = socket.get_monitor_socket(_EVENTS, f"inproc://upstream.{next(_numbers)}")
        self._network.selector.add(self._monitor, self._note_event)
        connect(socket, self._address, dns_timeout_s)

    def _note_event(self, message: Message) -> None:
        event = parse_monitor_message(message)
        if event["event"] == zmq.EVENT_CONNECTED:
            self._tcp = TcpWatch(event["value"])
        self._is_connected |= event["event"] == zmq.EVENT_HANDSHAKE_SUCCEEDED
        self.has_ended |= bool(event["event"] & _ENDS)
        self._wake()

    def _end_revoked(self) -> None:
        self.has_ended = True
        self._wake()

    def _note_reply(self, message: Message) -> None:
        self._replies.append(message)
        self._wake()

    def connect(self) -> bool:
        if self.has_ended:
            raise ConnectionError("no handshake")
        return self._is_connected

    def send(self, message: Sequence[bytes]) -> bool:
        if message[-2][1] & frames.CAUGHT_UP:
            self.largest_owed = 0
        self.largest_owed = max(self.largest_owed, len(message[-1]))
        return super().send([*message])

    def receive(self) -> list[Message]:
        replies, self._replies = self._replies, []
        # The selector that has delivered a reply also reads the next ones.
        if self.socket is not None and (self.has_ended or not replies):
            while self.socket.get(zmq.EVENTS) & _READABLE:  # type: ignore[operator]
                replies.append(receive(self.socket))
        return [one for one in replies if len(one) > 1 and len(one[-2]) == HEADER_BYTES]

    def traffic(self) -> tuple[int, int, bool] | None:
        return (0, 0, False) if self._tcp is None else self._tcp.traffic()

    def close(self) -> None:
        if self.socket is not None:
            self.socket.disable_monitor()
        if self._monitor is not None:
            self._network.selector.remove(self._monitor)
            self._monitor.close(linger=0)
        super().close()
