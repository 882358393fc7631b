"""How a connection to a router begins without libzmq (rfc.zeromq.org/spec/23): greeting and READY, for clients that use no CURVE.

A ZeroMQ socket hands each message to a thread of its own, and each answer back: two threads to wake for every call. Here the caller's own thread
writes and reads (`_engine.Line.of_connection`).
"""

import os
import select
import socket
import struct
import time
from collections.abc import Generator
from typing import Any, Final

from ... import _engine
from ...errors import NotAuthorized
from ...limits import CLIENT_POLL_MS, HANDSHAKE_MS_MAX, MESSAGE_BYTES_MAX
from ..connections.descriptors import keep_from_children
from ..connections.host_addresses import addresses_of
from ..connections.plain_sockets import PlainSocket, await_events

SCHEMES: Final = ("tcp://", "ipc://")
REQUIRES_CURVE: Final = "requires CURVE: pass server_key and client_key (docs/operations/security.md)"
_SIGNATURE: Final = b"\xff" + bytes(8) + b"\x7f"
_GREETING: Final = _SIGNATURE + b"\x03\x00" + b"NULL".ljust(20, b"\0") + bytes(32)
"""Signature, version, mechanism, no server, filler."""
_VERSION_AT: Final = 10
_MECHANISM: Final = slice(12, 32)
_COMMAND: Final = 4
_READY: Final = b"\x05READY"
_TYPE: Final = _READY + b"\x0bSocket-Type" + struct.pack(">I", 6) + b"DEALER" + b"\x08Identity"
_POLL: Final = struct.pack("@ll", 0, CLIENT_POLL_MS * 1000)
_GONE_MS: Final = 30_000
"""What is not acknowledged for so long has nobody at the other end."""
_TCP_OPTIONS: Final = {
    "TCP_NODELAY": 1, "TCP_KEEPIDLE": 10, "TCP_KEEPALIVE": 10, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 2, "TCP_USER_TIMEOUT": _GONE_MS
}  # fmt: skip
"""macOS calls TCP_KEEPIDLE TCP_KEEPALIVE, and lacks TCP_USER_TIMEOUT."""
_KEEPALIVE_TCP: Final = {
    getattr(socket, name): value for name, value in _TCP_OPTIONS.items() if hasattr(socket, name)
}


class _Handshake:
    """The start of a connection, up to the server's greeting. It runs in steps that do not block."""

    def __init__(self, endpoint: str) -> None:
        """Raises OSError: there is no such place, or its address is not known yet."""
        self._until = time.monotonic() + HANDSHAKE_MS_MAX / 1000
        scheme, _, place = endpoint.partition("://")
        address: Any
        if scheme == "ipc":
            family, address = socket.AF_UNIX, place
        else:
            host, _, port = place.rpartition(":")
            ip = addresses_of(host.strip("[]"))[0]
            family, _, _, _, address = socket.getaddrinfo(ip, int(port), type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)[0]
        self._socket = PlainSocket(family)
        self._socket.setblocking(False)
        self._steps = self._shake_hands(address)
        self._event: int | None = None
        """What the next step waits for."""

    def _advance(self, wait_s: float) -> bytes | None:
        """The result of `_shake_hands`, or None if it is not done within `wait_s`."""
        until = time.monotonic() + wait_s
        try:
            while True:
                if self._event is None:
                    self._event = next(self._steps)
                if not await_events(self._socket, self._event, max(0.0, until - time.monotonic()) * 1000):
                    if time.monotonic() > self._until:
                        raise TimeoutError("no handshake")
                    return None
                self._event = None
        except StopIteration as end:
            came: bytes = end.value
            return came

    def _shake_hands(self, address: Any) -> Generator[int, None, bytes]:
        """Yields the event to wait for next; returns the server's greeting and what came behind it."""
        connection = self._socket
        if connection.family != socket.AF_UNIX:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in _KEEPALIVE_TCP.items():
                connection.setsockopt(socket.IPPROTO_TCP, option, value)
        try:
            connection.connect(address)
        except BlockingIOError:
            yield select.POLLOUT
            error = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if error:
                raise OSError(error, os.strerror(error)) from None
        # Up to the version first: the other side ends the connection at once, and says nothing, if it sees a mechanism that it does not want.
        connection.send(_GREETING[: _VERSION_AT + 1])
        came = yield from self._read(b"", len(_GREETING))
        if came[:1] != _SIGNATURE[:1] or came[_VERSION_AT] < 3:
            raise ConnectionRefusedError("no router answers")
        return came

    def _read(self, came: bytes, least: int) -> Generator[int, None, bytes]:
        while len(came) < least:
            yield select.POLLIN
            data = self._socket.recv(4096)
            if not data:
                raise ConnectionResetError("the peer closed the connection")
            came += data
        return came

    def close(self) -> None:
        self._socket.close()


class MechanismProbe(_Handshake):
    """Reads from a server's greeting whether it requires CURVE."""

    def requires_curve(self) -> bool | None:
        """None until the greeting has arrived. Never waits. Raises OSError if no router answers."""
        came = self._advance(0)
        return None if came is None else not _is_plain(came)


class Dialing(_Handshake):
    """A connection that is being made, waited for in pieces."""

    def __init__(self, endpoint: str, identity: bytes = b"", name: str = "") -> None:
        """`name`: the endpoint as the user has given it, for messages."""
        super().__init__(endpoint)
        self._name, self._ready = name or endpoint, _TYPE + struct.pack(">I", len(identity)) + identity

    @property
    def awaited(self) -> tuple[int, int]:
        """After `line` has returned None: the descriptor, and the event of `poll` that it waits for."""
        return self._socket.fileno(), self._event or 0

    def line(self, wait_s: float = CLIENT_POLL_MS / 1000) -> _engine.Line | None:
        """The connection, None if it has not come about within `wait_s`.

        Raises OSError: nobody is there, or no router; NotAuthorized: it demands CURVE.
        """
        if (came := self._advance(wait_s)) is None:
            return None
        # For the kernel: Python's own timeouts cost a system call more, and the line knows nothing of them.
        self._socket.setblocking(True)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, _POLL)
        line = _engine.Line.of_connection(self._socket.fileno(), 2 * MESSAGE_BYTES_MAX, came)
        keep_from_children(line.fileno())
        self._socket.close()
        return line

    def _shake_hands(self, address: Any) -> Generator[int, None, bytes]:
        """Returns what came behind the handshake."""
        came = yield from super()._shake_hands(address)
        if not _is_plain(came):
            raise NotAuthorized(f"{self._name} {REQUIRES_CURVE}")
        self._socket.send(_GREETING[_VERSION_AT + 1 :] + bytes((_COMMAND, len(self._ready))) + self._ready)
        came = yield from self._read(came[len(_GREETING) :], 2)
        end = 2 + came[1]
        came = yield from self._read(came, end)
        if came[0] != _COMMAND or not came.startswith(_READY, 2):
            raise ConnectionRefusedError("the router refuses the connection")
        return came[end:]


def _is_plain(greeting: bytes) -> bool:
    return greeting[_MECHANISM].rstrip(b"\0") == b"NULL"
