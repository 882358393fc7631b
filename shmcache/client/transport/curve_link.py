"""The link with CURVE: a DEALER of libzmq. A local client does not import this module."""

import select
from collections.abc import Callable, Sequence

import zmq

from ..._engine import Line, LineGone, TcpWatch
from ...limits import CLIENT_CURVE_POLL_S, HEADER_BYTES
from ...protocol.connections import libzmq
from ...protocol.connections.families import connect
from ...protocol.connections.handshake import Aborts, AttemptWatch
from ..routing.access import Access
from ..routing.endpoints import unmarked
from .dialing import Message
from .links import SocketLink
from .sockets import new_dealer


class CurveLink(SocketLink):
    """libzmq does not signal the end of a connection, and a monitor would cost two more descriptors."""

    poll_s = CLIENT_CURVE_POLL_S

    def __init__(self, endpoint: str, address: str, token: bytes, access: Access, aborts: Aborts) -> None:
        name, _, server_key = unmarked(endpoint)
        self._socket = new_dealer(token)
        self._watch: AttemptWatch | None = None
        try:
            access.secure(self._socket, server_key)
            self._watch = AttemptWatch(self._socket, name, True, aborts)
            connect(self._socket, address)
        except BaseException:
            self.close()
            raise

    def connect(self) -> bool:
        assert self._watch is not None
        if (fd := self._watch.connection()) is None:
            return False
        self._watch.close()
        self._watch, self._tcp = None, TcpWatch(fd)
        if libzmq.is_native():
            self.line = Line.of_dealer(self._socket.underlying, self._tcp)
            self.line.owner = self._socket
        return True

    def awaited(self) -> tuple[int, int]:
        return self._socket.fileno() if self._watch is None else self._watch.fd, select.POLLIN

    def send(self, message: Message) -> bool:
        try:
            if self.line is not None:
                self.line.send(*message)
            elif self._is_open():
                self._socket.send_multipart(message, zmq.DONTWAIT)
            else:
                return False
        except LineGone, zmq.Again:
            self._is_open()
            return False
        return True

    def _is_open(self) -> bool:
        self.has_ended |= self._tcp is None or not self._tcp.is_open
        return not self.has_ended

    def receive(self) -> Sequence[Message]:
        # First, because libzmq delivers the last replies before it closes the descriptor.
        self._is_open()
        return self.take(True)

    def take(self, is_ready: bool) -> Sequence[Message]:
        if self.line is not None:
            return self.line.take_replies(True)[0]
        messages = []
        while self._socket.poll(0):
            messages.append(self._socket.recv_multipart())
        return [one for one in messages if len(one) == 2 and len(one[0]) == HEADER_BYTES]

    def close(self) -> None:
        if self.line is not None:
            self.line.part()
        if self._watch is not None:
            self._watch.close()
        self.line = self._watch = None
        self._socket.close()


def curve_opener(endpoint: str, access: Access) -> Callable[[str, bytes], SocketLink]:
    """Opens the links of one connection, each from an address and a token. That raises OSError."""
    aborts = Aborts()

    def open_link(address: str, token: bytes) -> SocketLink:
        try:
            return CurveLink(endpoint, address, token, access, aborts)
        except zmq.ZMQError as error:
            raise OSError(error.errno, error.strerror) from None

    return open_link
