"""The `dialing.Link` of sockets: our own ZMTP without encryption. `curve_link` has the kind with CURVE."""

import math
import select
from abc import ABC, abstractmethod
from collections.abc import Sequence

from ..._engine import EngineError, Line, LineGone, TcpWatch
from ...limits import REQUEST_BYTES_SOFT_MAX
from ...protocol.wire.zmtp import Dialing
from .budget import BUDGET
from .connection import Connection
from .dialing import Message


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
