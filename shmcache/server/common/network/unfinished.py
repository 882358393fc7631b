"""Messages without an end: ZeroMQ bounds each frame, and holds all frames of a message until its last one has come.

The kernel says how much came over each connection, each message that is taken says over which one it came. What came since then over one that says
nothing more is an unfinished message; a connection whose has grown beyond the limit is ended, and its memory is free.
"""

import fcntl
import os
import socket
import struct
import termios
import time
from collections.abc import Callable
from typing import Any

import zmq

from ....limits import UNFINISHED_LOOK_S, UNFINISHED_SLACK_BYTES
from ..malloc import private_bytes, release_free_memory
from .sockets import ConnectionCounter
from .tcp import traffic_of

Poll = Callable[[], tuple[list[int], bool]]
"""The descriptors by which the engine has taken messages since the last call, and whether another message waits."""


class Unfinished:
    """Of one listening socket. `heard` gets the descriptor of each message's connection (`selecting.receive`)."""

    def __init__(self, poll: Poll, connections: ConnectionCounter, message_bytes: int, log: Any) -> None:
        self._poll, self._connections, self._log = poll, connections, log
        self._most = message_bytes + message_bytes // 64 + UNFINISHED_SLACK_BYTES
        self.heard: set[int] = set()
        self._taken: dict[int, int] = {}
        """Descriptor -> bytes that had come when the last message was known to be taken."""
        self._suspects: set[int] = set()
        self._look_at = 0.0
        self._has_ended = False
        """Some frames are free now."""
        self._calm_bytes = private_bytes()

    def look(self) -> None:
        """Now and then, when there may be nothing left to take. Costs little while the process does not grow."""
        now = time.monotonic()
        if now < self._look_at:
            return
        self._look_at = now + UNFINISHED_LOOK_S
        resident = private_bytes()
        self._calm_bytes = min(self._calm_bytes, resident)
        if resident < self._calm_bytes + UNFINISHED_SLACK_BYTES:
            return
        if self._has_ended:
            self._has_ended = False
            release_free_memory()
        heard, has_message = self._poll()
        self.heard.update(heard)
        if has_message:
            return
        self._connections.update()
        peers = self._connections.peers
        self._taken = {fd: taken for fd, taken in self._taken.items() if fd in peers}
        suspects, largest = set(), 0
        for fd in peers:
            came = _with_socket(fd, _came_bytes)
            if fd in self.heard:
                self._taken[fd] = came
            unfinished = came - self._taken.get(fd, 0)
            largest = max(largest, unfinished)
            if unfinished > self._most:
                suspects.add(fd)
        self.heard.clear()
        if largest < UNFINISHED_SLACK_BYTES:
            # It has grown for other reasons.
            self._calm_bytes = resident
        # Its last frame may just have come: whoever is found twice has none.
        for fd in suspects & self._suspects:
            self._log.warning("closing a connection: its message is larger than --message-size", bytes=self._most)
            _with_socket(fd, _end)
            self._has_ended = True
        self._suspects = suspects
        # With many connections a look takes long, and others want to be served.
        self._look_at = max(self._look_at, now + 50 * (time.monotonic() - now))


    def close(self) -> None:
        """Before the listener is closed."""
        self._connections.close()


def polling(listener: "zmq.Socket[bytes]") -> Poll:
    """For a socket that Python reads."""
    return lambda: ([], bool(listener.poll(0)))


def _with_socket(fd: int, do: Callable[[socket.socket], int]) -> int:
    """By a copy of the descriptor: the other one is libzmq's, which may have closed it by now."""
    try:
        with socket.socket(fileno=os.dup(fd)) as copy:
            return do(copy)
    except OSError:
        return 0


def _came_bytes(connection: socket.socket) -> int:
    """What libzmq has read of it. Local sockets have no such figure, and files' permissions."""
    if (traffic := traffic_of(connection)) is None:
        return 0
    unread: int = struct.unpack("@i", fcntl.ioctl(connection, termios.FIONREAD, bytes(4)))[0]
    return traffic.received_bytes - unread


def _end(connection: socket.socket) -> int:
    connection.shutdown(socket.SHUT_RDWR)
    return 0
