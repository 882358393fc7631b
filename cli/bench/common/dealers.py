"""Connections to a router that `load.drive` can use in place of RESP connections.

A packet is a header and a payload, and a reply counts as one line. Plain connections write ZMTP themselves,
so that the generator does as little for the router as for Redis. CURVE needs libzmq.
"""

import contextlib
import os
import socket
from collections.abc import Callable, Iterator
from typing import Any, Final

import zmq

from shmcache.limits import HEADER_BYTES
from shmcache.protocol.wire import codec, frames
from shmcache.protocol.wire.control import request
from shmcache.protocol.wire.zmtp import Dialing

from .contest import REPLY_S_MAX, RunFailed
from .launcher import wait_for

_NOW, _MORE, _EVENTS, _READABLE = int(zmq.NOBLOCK), int(zmq.SNDMORE), int(zmq.EVENTS), int(zmq.POLLIN)
_PAYLOAD_AT: Final = 2 + HEADER_BYTES
_LONG: Final = 2
"""The flag of a ZMTP frame whose length has eight bytes."""


def as_zmtp(packet: bytes) -> bytes:
    """A packet for `plain_connections`."""
    header, payload = packet[:HEADER_BYTES], packet[HEADER_BYTES:]
    length = bytes([0, len(payload)]) if len(payload) < 256 else bytes([_LONG]) + len(payload).to_bytes(8)
    return bytes([1, HEADER_BYTES]) + header + length + payload


class _Plain:
    def __init__(self, connection: socket.socket) -> None:
        self.fileno, self.send, self._recv = connection.fileno, connection.send, connection.recv
        self._data = b""

    def recv(self, size: int) -> bytes:
        if not (more := self._recv(size)):
            return b""
        data = self._data = self._data + more
        start = _PAYLOAD_AT + (9 if data[_PAYLOAD_AT : _PAYLOAD_AT + 1] == b"\2" else 2)
        if len(data) < start + int.from_bytes(data[_PAYLOAD_AT + 1 : start]):
            raise BlockingIOError
        if data[3] & frames.ERROR:
            raise RunFailed(f"the router answered {codec.decode_error(data[start:])}")
        self._data = b""
        return b"+\n"


class _Dealer:
    def __init__(self, dealer: Any) -> None:
        self._socket, self.fileno = dealer, dealer.fileno

    def send(self, packet: bytes) -> int:
        self._socket.send(packet[:HEADER_BYTES], _MORE)
        self._socket.send(packet[HEADER_BYTES:])
        return len(packet)

    def recv(self, _size: int) -> bytes:
        dealer = self._socket
        if not dealer.get(_EVENTS) & _READABLE:
            raise BlockingIOError
        header, payload = dealer.recv(_NOW), dealer.recv(_NOW)
        if header[1] & frames.ERROR:
            raise RunFailed(f"the router answered {codec.decode_error(payload)}")
        # The descriptor signals the next reply only after the socket was found empty.
        dealer.get(_EVENTS)
        return b"+\n"


@contextlib.contextmanager
def plain_connections(endpoint: str, count: int) -> Iterator[list[_Plain]]:
    with contextlib.ExitStack() as opened:
        connections = []
        for _ in range(count):
            line = wait_for("the router", opened.enter_context(contextlib.closing(Dialing(endpoint))).line)
            connections.append(opened.enter_context(socket.socket(fileno=os.dup(line.fileno()))))
            connections[-1].setblocking(False)
        yield list(map(_Plain, connections))


@contextlib.contextmanager
def secured_connections(endpoint: str, count: int, secure: Callable[[Any], None]) -> Iterator[list[_Dealer]]:
    """Each has finished its handshake."""
    context = zmq.Context()
    try:
        dealers = [context.socket(zmq.DEALER) for _ in range(count)]
        for dealer in dealers:
            secure(dealer)
            dealer.connect(endpoint)
            dealer.send_multipart(request("clock", {}))
        for dealer in dealers:
            if not dealer.poll(int(REPLY_S_MAX * 1000)):
                raise RunFailed("timeout connecting to the router")
            dealer.recv_multipart()
            dealer.get(_EVENTS)
        yield list(map(_Dealer, dealers))
    finally:
        context.destroy(linger=0)
