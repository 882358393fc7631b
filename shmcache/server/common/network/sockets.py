"""Settings of the server's ZeroMQ sockets, and how many peers each has."""

import contextlib
import errno
import os
import socket
import struct
import time
from collections.abc import Iterable, Sequence, Set
from typing import Final

import zmq
from zmq.utils.monitor import parse_monitor_message

from ....limits import (
    HANDSHAKE_BYTES_MAX,
    HANDSHAKE_LOOK_S,
    HANDSHAKE_MS_MAX,
    HIGH_WATER_MESSAGES,
    LISTEN_BACKLOG_CONNECTIONS,
)
from ....protocol.connections.families import bind
from ....protocol.connections.host_addresses import Unresolved
from ....protocol.connections.socket_files import private_socket
from ..logs import say_unaccepted
from ..paths import remove_socket
from .tcp import traffic_of

_NOW: Final = int(zmq.NOBLOCK)
_READABLE: Final = int(zmq.POLLIN)
_MORE_NOW: Final = int(zmq.SNDMORE | zmq.NOBLOCK)


def send_now(socket: "zmq.Socket[bytes]", message: Sequence[bytes]) -> None:
    """`send_multipart` without waiting, and without combining pyzmq's enums for every frame: that takes longer than sending it. Raises zmq.ZMQError."""
    send = socket.send
    for frame in message[:-1]:
        send(frame, _MORE_NOW)
    send(message[-1], _NOW)


def limit_router(socket: "zmq.Socket[bytes]", message_bytes: int) -> None:
    """Bound what strangers can make this listening socket hold: message size, queues, half-open and dead
    connections.
    """
    socket.maxmsgsize = message_bytes
    socket.rcvhwm = HIGH_WATER_MESSAGES
    socket.sndhwm = HIGH_WATER_MESSAGES
    socket.linger = 0
    socket.handshake_ivl = HANDSHAKE_MS_MAX
    socket.backlog = LISTEN_BACKLOG_CONNECTIONS


def listen(socket: "zmq.Socket[bytes]", endpoint: str, gid: int) -> str:
    """Bind it; returns the endpoint with the port in force. At ipc a dead predecessor's file is replaced, and a group (`gid` >= 0) may connect.

    Raises zmq.ZMQError that says where.
    """
    is_local = endpoint.startswith("ipc://")
    if is_local:
        remove_socket(endpoint)
    try:
        with private_socket(endpoint.removeprefix("ipc://"), gid) if is_local else contextlib.nullcontext():
            bind(socket, endpoint)
    except (zmq.ZMQError, Unresolved) as error:
        raise zmq.ZMQError(
            error.errno or errno.ENODEV, f"cannot listen at {endpoint}: {error.strerror}"
        ) from None
    bound = socket.getsockopt(zmq.LAST_ENDPOINT)
    assert isinstance(bound, bytes)
    return bound.rstrip(b"\0").decode()


def keep_alive(socket: "zmq.Socket[bytes]") -> None:
    """Find peers on other hosts that vanished without a word, within two minutes.

    By TCP, not by ZeroMQ's heartbeats: libzmq walks all timers to cancel one. When 10,000 connections with
    heartbeats break together, its I/O thread computes for 5.6 s and everyone waits; without, for 0.4 s.
    """
    socket.tcp_keepalive = 1
    socket.tcp_keepalive_idle = 60
    socket.tcp_keepalive_intvl = 15
    socket.tcp_keepalive_cnt = 4


class Handshakes:
    """Of a socket with CURVE: who sends more than belongs to one before it is over is cut off. ZeroMQ knows one limit for messages, before and after."""

    _GREETED_BYTES: Final = 64 + 170
    """What a peer is sent before it shows its key: greeting and WELCOME (ZMTP 3.1, CurveZMQ)."""

    def __init__(self) -> None:
        self._open: dict[int, float] = {}
        """Descriptor -> when ZeroMQ ends its handshake at the latest."""
        self._look_at = 0.0

    def began(self, fd: int) -> None:
        self._open[fd] = time.monotonic() + HANDSHAKE_MS_MAX / 1000

    def ended(self, fd: int) -> None:
        self._open.pop(fd, None)

    def look(self) -> None:
        """Cut off who has sent too much."""
        now = time.monotonic()
        if not self._open or now < self._look_at:
            return
        self._look_at = now + HANDSHAKE_LOOK_S
        for fd, until in list(self._open.items()):
            try:
                # A descriptor of its own: ZeroMQ may close the other one meanwhile.
                with socket.socket(socket.AF_INET, socket.SOCK_STREAM, fileno=os.dup(fd)) as peer:
                    traffic = traffic_of(peer)
                    # Without byte counts, only the time shows that a handshake is over.
                    if traffic.acked_bytes > self._GREETED_BYTES if traffic else now > until:
                        self._open.pop(fd, None)
                    elif traffic and traffic.received_bytes > HANDSHAKE_BYTES_MAX:
                        self._open.pop(fd, None)
                        peer.shutdown(socket.SHUT_RDWR)
            except OSError:
                # It is gone.
                self._open.pop(fd, None)


class ConnectionCounter:
    """Number of peers that are connected to a socket, those included whose handshake is not over yet."""

    _FAILURES: Final = (
        zmq.EVENT_HANDSHAKE_FAILED_AUTH
        | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
        | zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    )
    _UNACCEPTED: Final = zmq.EVENT_ACCEPT_FAILED
    # The first two carry the descriptor, which tells the peers apart; EVENT_HANDSHAKE_SUCCEEDED carries none.
    _EVENTS: Final = zmq.EVENT_ACCEPTED | zmq.EVENT_DISCONNECTED | _FAILURES | _UNACCEPTED

    def __init__(self, socket: "zmq.Socket[bytes]", *, is_secured: bool | None = None) -> None:
        """With `is_secured`, `update` does not touch the socket, which another thread may then use."""
        self._socket, self._is_secured = socket, is_secured
        # Without a filter of its own the PAIR socket keeps its context from ending: `close` must end it too.
        self._monitor = socket.get_monitor_socket(self._EVENTS)
        self._peers: set[int] = set()
        self.tcp_since: dict[int, float] = {}
        """When each descriptor of a peer by tcp was accepted."""
        self._handshakes = Handshakes()
        self._ending: set[int] = set()
        self.failed = 0
        """Handshakes that failed: a key refused, CURVE on one side only, not ZeroMQ, broken off."""

    @property
    def count(self) -> int:
        return len(self._peers)

    @property
    def peers(self) -> Set[int]:
        """Their descriptors."""
        return self._peers

    def fileno(self) -> int:
        """Becomes readable when `update` has news."""
        return self._monitor.fileno()

    def update(self) -> None:
        """Take note of what happened since the last call."""
        with contextlib.suppress(zmq.Again):
            # Mostly there is nothing, and an exception takes longer than to ask.
            while self._monitor.get(zmq.EVENTS) & _READABLE:  # type: ignore[operator]
                event = parse_monitor_message(self._monitor.recv_multipart(zmq.NOBLOCK))
                # A handshake that fails or is not finished in time ends in `disconnected` too.
                if event["event"] == zmq.EVENT_ACCEPTED:
                    self._peers.add(event["value"])
                    if event["endpoint"].startswith(b"tcp:"):
                        self.tcp_since[event["value"]] = time.monotonic()
                    if self._is_secured is None:
                        self._is_secured = self._socket.get(zmq.MECHANISM) == zmq.CURVE
                    if self._is_secured:
                        self._handshakes.began(event["value"])
                elif event["event"] & self._UNACCEPTED:
                    say_unaccepted(os.strerror(event["value"]))
                elif event["event"] & self._FAILURES:
                    self.failed += 1
                else:
                    self._peers.discard(event["value"])
                    self._ending.discard(event["value"])
                    self.tcp_since.pop(event["value"], None)
                    self._handshakes.ended(event["value"])
        self._handshakes.look()

    def end(self, fds: Iterable[int]) -> None:
        """Reset those that are peers' connections, dropping unsent data. The next call retries failures."""
        self.update()
        self._ending |= self._peers.intersection(fds)
        for fd in list(self._ending):
            with contextlib.suppress(OSError), socket.socket(socket.AF_INET, fileno=os.dup(fd)) as peer:
                # ZeroMQ reports an end before it closes the descriptor, so this is still that connection.
                self.update()
                if fd in self._ending:
                    peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("@ii", 1, 0))
                    peer.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Stop counting."""
        self._socket.disable_monitor()
        self._monitor.close(linger=0)
