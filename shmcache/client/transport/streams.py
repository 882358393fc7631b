"""The plain unix socket to the hub of this host: one for requests, one to subscribe with (protocol/wire/streams.py).

They look like the ZeroMQ sockets that they stand for. A connection that breaks is made anew when it is used next.
"""

import contextlib
import select
import socket as sockets
import struct
import time
from collections import deque
from collections.abc import Callable
from typing import Final

from ..._engine import SocketGuard, is_interrupt
from ...errors import ProtocolError
from ...limits import CHANNEL_STREAM_READ_BYTES, CLIENT_POLL_MS, MESSAGE_BYTES_MAX
from ...protocol.connections.plain_sockets import PlainSocket, await_events
from ...protocol.wire.frames import request_id_of
from ...protocol.wire.streams import (
    FRAME,
    REPLY,
    REQUEST,
    SUBSCRIBE,
    UNSUBSCRIBE,
    Records,
    prefix,
    record,
    split_request,
)
from ..routing.endpoints import UNIX
from ..routing.exchange import Reply, lost

_RECONNECT_S: Final = 0.02
_POLL: Final = struct.pack("@ll", 0, CLIENT_POLL_MS * 1000)
"""The kernel's timeout of a blocking call: Python's own costs a system call more."""


class HubSocket(PlainSocket):
    """A socket that never closes another file, if the program has closed this one and uses its number for something else."""

    # The guard closes the descriptor. A finalizer in Python would lose an exception that a signal handler raises inside it.
    __del__ = PlainSocket.detach  # type: ignore[assignment]

    def __init__(self) -> None:
        super().__init__(sockets.AF_UNIX)
        self._guard: SocketGuard | None = SocketGuard(self.fileno())

    @property
    def is_whole(self) -> bool:
        """Whether the descriptor is still this socket."""
        return self._guard is not None and self._guard.is_whole

    def close(self) -> None:
        self.detach()
        self._guard = None


def connect(path: str) -> HubSocket | None:
    """A connection; None if nobody listens (or all places in the queue are taken)."""
    socket = HubSocket()
    socket.setsockopt(sockets.SOL_SOCKET, sockets.SO_RCVTIMEO, _POLL)
    socket.setsockopt(sockets.SOL_SOCKET, sockets.SO_SNDTIMEO, _POLL)
    try:
        socket.connect(path)
    except OSError as error:
        socket.close()
        if is_interrupt(error):
            raise
        return None
    return socket


class StreamChannel:
    """Requests of one call at a time, as `channels` has them over a DEALER."""

    __slots__ = ("_path", "_records", "_replies", "_stream", "endpoint", "owed")

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self._path = endpoint.removeprefix(UNIX)
        self._stream: HubSocket | None = None
        self._records = Records(2 * MESSAGE_BYTES_MAX)
        self._replies: deque[Reply] = deque()
        self.owed: list[int] = []

    @property
    def socket(self) -> int:
        """For a poller: the descriptor, -1 (which is never readable) without a connection."""
        return -1 if self._stream is None else self._stream.fileno()

    def send(self, number: int, header: bytes, payload: bytes) -> bool:
        # First, so that a send that an interrupt breaks off leaves a connection that is not used again.
        self.owed.append(number)
        data = prefix(len(header) + len(payload) + 1, REQUEST) + header + payload
        # A record that is not whole is not executed, so what fails may be sent again: once over a new
        # connection, because the hub may have been restarted since the last call.
        if self._stream is not None and not self._stream.is_whole:
            self._break(number)
        for _ in range(2 if self._stream is not None else 1):
            if self._stream is None:
                self._records, self._stream = Records(2 * MESSAGE_BYTES_MAX), connect(self._path)
                if self._stream is None:
                    break
            try:
                self._stream.sendall(data)
                return True
            except OSError as error:
                self._break(number)
                if is_interrupt(error):
                    raise
        self.owed.remove(number)
        return False

    def receive(self, flags: int = 0) -> Reply | None:
        """The next reply; None if there is none within CLIENT_POLL_MS, or with a flag at once."""
        while not self._replies:
            if self._stream is None:
                return None
            try:
                data = self._stream.recv(CHANNEL_STREAM_READ_BYTES, sockets.MSG_DONTWAIT if flags else 0) if self._stream.is_whole else b""
            except BlockingIOError:
                return None
            except OSError as error:
                if is_interrupt(error):
                    raise
                data = b""
            try:
                if not data:
                    raise ProtocolError("closed")
                for kind, body in self._records.feed(data):
                    if kind == REPLY:
                        self._replies.append(Reply(*split_request(body)))
            except ProtocolError:
                self._break()
        reply = self._replies.popleft()
        number = request_id_of(reply.header)
        if number in self.owed:
            self.owed.remove(number)
        return reply

    def _break(self, unsent: int = 0) -> None:
        if self._stream is not None:
            self._stream.close()
            self._stream = None
            answered = {unsent, *(request_id_of(reply.header) for reply in self._replies)}
            self._replies += (lost(number) for number in self.owed if number not in answered)

    @property
    def is_reusable(self) -> bool:
        """Not if a reply is owed: it would come to another call."""
        return not self.owed

    def close(self) -> None:
        self._break()


class StreamSub:
    """Subscriptions, as a SUB socket has them."""

    def __init__(self, endpoint: str, before_close: Callable[[], None]) -> None:
        self._path, self._before_close = endpoint.removeprefix(UNIX), before_close
        self._topics: dict[bytes, None] = {}
        self._stream: HubSocket | None = None
        self._records = Records(2 * MESSAGE_BYTES_MAX)
        self._frames: deque[bytes] = deque()
        self._unsent = bytearray()
        self._stalled = False
        self._retry_at = 0.0
        self._open()

    @property
    def fd(self) -> int:
        """What to wait for; -1 without a connection."""
        return -1 if self._stream is None else self._stream.fileno()

    @property
    def hurried(self) -> bool:
        """Whether there is something to be done soon that the descriptor does not tell."""
        return self._stream is None or bool(self._unsent)

    @property
    def has_more(self) -> bool:
        """Whether another frame is at hand. Others may be on their way."""
        return bool(self._frames)

    def subscribe(self, topic: bytes) -> None:
        self._topics[topic] = None
        self._send(SUBSCRIBE, topic)

    def unsubscribe(self, topic: bytes) -> None:
        self._topics.pop(topic, None)
        self._send(UNSUBSCRIBE, topic)

    def recv(self, flags: int = 0) -> bytes:
        """The next frame. Raises BlockingIOError: there is none yet."""
        frames = self._frames
        while not frames:
            if self.hurried:
                self._push()
            if self._stream is None:
                raise BlockingIOError
            self._read(self._stream)
        return frames.popleft()

    def _read(self, stream: HubSocket) -> None:
        """Take what is there. Raises BlockingIOError: nothing is."""
        try:
            data = stream.recv(CHANNEL_STREAM_READ_BYTES) if stream.is_whole else b""
            for kind, body in self._records.feed(data):
                if kind == FRAME:
                    self._frames.append(body)
            if data:
                return
        except BlockingIOError:
            raise
        except (OSError, ProtocolError) as error:
            if is_interrupt(error):
                self._break()
                raise
        self._break()

    def _open(self) -> None:
        if time.monotonic() < self._retry_at:
            return
        self._stream = connect(self._path)
        self._retry_at = time.monotonic() + _RECONNECT_S
        if self._stream is not None:
            self._stream.setblocking(False)
            self._records = Records(2 * MESSAGE_BYTES_MAX)
            self._unsent = bytearray().join(record(SUBSCRIBE, topic) for topic in self._topics)

    def _send(self, kind: int, topic: bytes) -> None:
        if self._stream is not None:
            self._unsent += record(kind, topic)
            self._push()
            if self._unsent and not self._stalled:
                # Perhaps nobody reads here for a while, and what waits would wait with it. The hub never waits
                # for us: if it takes nothing for so long it is stopped, and is not waited for again.
                self._stalled = not await_events(self._stream, select.POLLOUT, CLIENT_POLL_MS)
                self._push()

    def _push(self) -> None:
        """Connect, if need be, and send what waits."""
        if self._stream is None:
            self._open()
        if self._unsent and self._stream is not None:
            try:
                del self._unsent[: self._stream.send(self._unsent)]
                self._stalled = False
            except BlockingIOError:
                pass
            except OSError as error:
                if is_interrupt(error):
                    self._break()
                    raise
                if isinstance(error, ConnectionError):
                    # The hub is gone. `recv` reconnects after it has read the last messages.
                    self._unsent.clear()
                else:
                    self._break()

    def _break(self) -> None:
        if self._stream is not None:
            self._before_close()
            self._stream.close()
            self._stream, self._unsent = None, bytearray()

    def close(self) -> None:
        if self._stream is not None:
            with contextlib.suppress(OSError):
                # Forked children may have it open: the hub shall hear of it all the same.
                self._stream.shutdown(sockets.SHUT_RDWR)
        self._break()
