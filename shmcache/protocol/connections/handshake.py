"""Why a connection does not come about: ZeroMQ itself only goes on trying, or silently stops to.

A handshake that is refused by key (AUTH), or because one side uses CURVE and the other does not, ends the
connection for good: libzmq does not try again, the socket is dead. A wrong server key only breaks the
connection off, again and again. That counts as a refusal when it has lasted for HANDSHAKE_BROKEN_S, and the
server still sends its greeting: a proxy without its server does not.

A server that sees the wrong mechanism often closes the connection before it has sent its own, and libzmq then
reports no cause. So a probe reads the server's mechanism after an aborted handshake.
"""

import contextlib
import math
import struct
import time
from itertools import count
from typing import Final

import zmq

from ...errors import NotAuthorized
from ...limits import HANDSHAKE_BROKEN_S
from ..wire.zmtp import REQUIRES_CURVE, MechanismProbe

_EVENTS: Final = (
    zmq.EVENT_HANDSHAKE_SUCCEEDED
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_DISCONNECTED
)
_ABORTS_MIN: Final = 4
"""Fewer may be the work of a bad network."""
_numbers = count(1)


class Aborts:
    """Since when a server has aborted every handshake. Several sockets may share it."""

    _since = _latest = -math.inf
    _count = 0

    def has_lasted(self, now: float) -> bool:
        """Count another one, and return whether they amount to a refusal."""
        if now - self._latest > 2 * HANDSHAKE_BROKEN_S:
            self._since, self._count = now, 0
        self._latest, self._count = now, self._count + 1
        return now - self._since >= HANDSHAKE_BROKEN_S and self._count >= _ABORTS_MIN

    def end(self) -> None:
        self._latest = -math.inf


class HandshakeWatch:
    """Watches one connecting socket that has one endpoint. To be made before `connect`.

    What happens is kept until `refusal` is called: call it from time to time, or close the watch once the
    connection works.
    """

    _events = _EVENTS

    def __init__(self, socket: "zmq.Socket[bytes]", endpoint: str, secured: bool, aborts: Aborts | None = None) -> None:
        self._socket, self._endpoint, self._secured = socket, endpoint, secured
        # Not `get_monitor_socket`: at its high-water mark, when nobody reads for a while, libzmq's I/O thread
        # waits for the reader, and with it all sockets of the process.
        address = f"inproc://handshakes.{next(_numbers)}"
        socket.monitor(address, self._events)
        self._monitor = socket.context.socket(zmq.PAIR)
        self._monitor.rcvhwm = 0
        self._monitor.connect(address)
        self.fd: int = self._monitor.get(zmq.FD)
        """Readable (edge-triggered) when `refusal` may have something new."""
        self.is_connected = False
        """As of the latest call of `refusal`."""
        self._probe: MechanismProbe | None = None
        self._aborts = aborts or Aborts()
        self._refusal: NotAuthorized | None = None
        # The descriptor tells only of what comes after a look that found nothing.
        self.refusal()

    def refusal(self) -> NotAuthorized | None:
        """The error of a connection that will not come about; None as long as it may."""
        while True:
            try:
                event, address = self._monitor.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                self._read_probe()
                return self._refusal
            # `zmq.utils.monitor` would import asyncio into every client.
            kind, value = struct.unpack("=hi", event)
            self._note(kind, value, address.decode())

    def _note(self, kind: int, value: int, address: str) -> None:
        self.is_connected = kind == zmq.EVENT_HANDSHAKE_SUCCEEDED
        if kind == zmq.EVENT_DISCONNECTED:
            return
        if self.is_connected:
            self._aborts.end()
            self._close_probe()
        elif kind == zmq.EVENT_HANDSHAKE_FAILED_AUTH:
            self._refuse("does not accept this client's key: add it to the server's --authorized keys")
        elif value == zmq.PROTOCOL_ERROR_ZMTP_MECHANISM_MISMATCH:
            self._refuse_mechanism()
        elif self._probe is None and self._refusal is None:
            with contextlib.suppress(OSError):
                self._probe = MechanismProbe(address)

    def _read_probe(self) -> None:
        if self._probe is None:
            return
        # After an error, the next aborted handshake starts another probe.
        with contextlib.suppress(OSError):
            if (requires_curve := self._probe.requires_curve()) is None:
                return
            if requires_curve != self._secured:
                self._refuse_mechanism()
            elif self._secured and self._aborts.has_lasted(time.monotonic()):
                self._refuse("aborts every handshake: check that server_key is the public key of that server")
        self._close_probe()

    def _close_probe(self) -> None:
        if self._probe is not None:
            self._probe.close()
            self._probe = None

    def _refuse_mechanism(self) -> None:
        self._refuse(
            "does not use CURVE, but this client has a server_key: remove it, or start the server "
            "with --curve on"
            if self._secured
            else REQUIRES_CURVE
        )

    def _refuse(self, why: str) -> None:
        self._refusal = NotAuthorized(f"{self._endpoint} {why}")

    def close(self) -> None:
        """Stop watching; before the socket is closed."""
        self._close_probe()
        self._socket.disable_monitor()
        self._monitor.close(linger=0)


class AttemptWatch(HandshakeWatch):
    """For a socket that connects only once."""

    _events = _EVENTS | zmq.EVENT_CONNECTED | zmq.EVENT_CONNECT_RETRIED
    _connection, _has_failed = -1, False

    def _note(self, kind: int, value: int, address: str) -> None:
        self._has_failed |= kind in (zmq.EVENT_CONNECT_RETRIED, zmq.EVENT_DISCONNECTED)
        if kind == zmq.EVENT_CONNECTED:
            self._connection = value
        elif kind != zmq.EVENT_CONNECT_RETRIED:
            super()._note(kind, value, address)

    def connection(self) -> int | None:
        """libzmq's descriptor, once the handshake has succeeded. Raises OSError, also NotAuthorized."""
        if (refusal := self.refusal()) is not None:
            raise refusal
        if self._has_failed and self._probe is None:
            raise ConnectionError("no handshake")
        return self._connection if self.is_connected else None
