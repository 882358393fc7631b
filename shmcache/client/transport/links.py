"""The two kinds of `dialing.Link`: our own ZMTP without encryption, and a DEALER of libzmq with CURVE."""

import math
import select
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence

import zmq

from ..._engine import EngineError, Line, LineGone, TcpWatch
from ...limits import CLIENT_CURVE_POLL_S, HEADER_BYTES, REQUEST_BYTES_SOFT_MAX
from ...protocol.connections import libzmq
from ...protocol.connections.families import connect, resolved
from ...protocol.connections.handshake import Aborts, AttemptWatch
from ...protocol.wire.zmtp import Dialing
from ..routing.access import Access
from ..routing.endpoints import PROBE, unmarked
from .budget import BUDGET
from .connection import Connection
from .dialing import Message
from .sockets import new_dealer


class SocketLink(ABC):
    has_ended = waits_to_write = False
    poll_s = math.inf
    line: Line | None = None
    """What the dispatcher sends on."""
    _tcp: TcpWatch | None = None

    @property
    def largest_owed(self) -> int:
        return 0 if self.line is None else self.line.largest_owed

    def traffic(self) -> tuple[int, int, bool] | None:
        return (0, 0, False) if self._tcp is None else self._tcp.traffic()

    def receive(self) -> Sequence[Message]:
        return self.take(True)

    @abstractmethod
    def take(self, is_ready: bool) -> Sequence[Message]:
        """The replies at hand. It must follow each send. `is_ready`: the descriptor may have signalled."""

    @abstractmethod
    def awaited(self) -> tuple[int, int]:
        """A descriptor, and the events of `select.poll` to wait for."""

    @abstractmethod
    def connect(self) -> bool: ...

    @abstractmethod
    def send(self, message: Message) -> bool: ...

    @abstractmethod
    def close(self) -> None: ...


class PlainLink(SocketLink):
    def __init__(self, name: str, address: str, token: bytes) -> None:
        self._dialing: Dialing | None = Dialing(address, token, name)
        BUDGET.count_opening(self._dialing)
        self._queued_bytes = 0
        """What was sent since the kernel's buffer became full."""

    def connect(self) -> bool:
        assert self._dialing is not None
        try:
            self.line = self._dialing.line(0)
        except EngineError as error:
            BUDGET.note_failure()
            raise OSError(str(error)) from None
        if self.line is not None:
            self._dialing, self._tcp = None, TcpWatch(self.line.fileno())
        return self.line is not None

    def awaited(self) -> tuple[int, int]:
        if self._dialing is not None:
            return self._dialing.awaited
        assert self.line is not None
        return self.line.fileno(), select.POLLIN | select.POLLOUT * self.waits_to_write

    def send(self, message: Message) -> bool:
        assert self.line is not None
        if self.waits_to_write and self._queued_bytes > REQUEST_BYTES_SOFT_MAX:
            return False
        self._queued_bytes = self._queued_bytes + sum(map(len, message)) if self.waits_to_write else 0
        try:
            self.waits_to_write = not self.line.send(*message)
        except LineGone:
            self.has_ended = True
            return False
        return True

    def take(self, is_ready: bool) -> Sequence[Message]:
        line = self.line
        assert line is not None
        replies, has_ended = line.take_replies(is_ready)
        self.waits_to_write = line.waits_to_write
        if has_ended:
            self.has_ended = True
        return replies

    def close(self) -> None:
        if self._dialing is not None:
            self._dialing.close()
        self.line = self._dialing = None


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
        except (LineGone, zmq.Again):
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


def new_connection(endpoint: str, access: Access | None) -> Connection[SocketLink]:
    """Its attempts take the addresses of the host in turn."""
    (name, use, _), is_local, aborts = unmarked(endpoint), not endpoint.startswith("tcp://"), Aborts()

    def open_link(token: bytes, attempt: int) -> SocketLink:
        addresses = resolved(name)
        address = addresses[attempt % len(addresses)]
        try:
            if access is None or is_local:
                return PlainLink(name, address, token)
            return CurveLink(endpoint, address, token, access, aborts)
        except zmq.ZMQError as error:
            BUDGET.note_failure()
            raise OSError(error.errno, error.strerror) from None
        except OSError:
            BUDGET.note_failure()
            raise

    # The nodes of a cluster are checked by their topology, and a hub's endpoint has a mark too.
    router = "" if is_local or use else name
    return Connection(open_link, time.monotonic, is_probe=use == PROBE, is_local=is_local, router=router)


def awaited_by(connection: Connection[SocketLink]) -> dict[int, int]:
    """The events to wait for, by descriptor."""
    peers = *connection.dialer.attempts, connection.peer
    return {fd: events for fd, events in (one.link.awaited() for one in peers if one) if fd >= 0}


def native_line(connection: Connection[SocketLink], *, is_withheld: bool = False) -> Line | None:
    """The line on which the dispatcher may send now, with the server's clock. `is_withheld`: it may not."""
    peer = connection.peer
    if peer is None or not connection.is_open or peer.link.waits_to_write or peer.link.line is None:
        return None
    until = peer.clock.valid_until if peer.clock and not is_withheld else 0.0
    peer.link.line.set_session(
        peer.clock.ahead_us(until) if peer.clock else 0, until, peer.router is not None
    )
    return peer.link.line
