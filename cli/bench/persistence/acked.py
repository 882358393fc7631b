"""Many connections that each wait for the answer before they send again, in one process: what a server acknowledges per second.

As local clients have them: a line each to the worker here, a plain unix socket each to Redis. Requests are prepared beforehand, so that the
client costs both servers little, and about the same.
"""

import select
import socket
import time
from dataclasses import dataclass
from typing import Final, Protocol

import numpy as np

from shmcache.protocol.wire import codec, frames
from shmcache.protocol.wire.lines import Opening

from ..common.generator import open_line, resp_set
from ..common.region import VALUE, key_of
from ..common.timing import Percentiles, percentiles

_TIMEOUT_S: Final = 30.0


@dataclass
class Acked:
    """What was measured."""

    per_s: float
    times: Percentiles


class _Connection(Protocol):
    """One, that always asks the same."""

    def fileno(self) -> int: ...
    def ask(self) -> None: ...
    def is_answered(self) -> bool:
        """Whether the whole answer has come. Raises if it is an error."""

    def close(self) -> None: ...


class _OurConnection:
    def __init__(self, endpoint: str, key: bytes) -> None:
        self._line = line = open_line(Opening(endpoint, waits=False))
        self._header, self._payload = frames.pack_header(), codec.encode_commands([(b"SET", key, VALUE)])
        # Having looked once, it is rung for.
        line.take()
        self.fileno = line.fileno

    def ask(self) -> None:
        self._line.send(self._header, self._payload)

    def is_answered(self) -> bool:
        found = self._line.take()
        if found is None:
            return False
        if found[0][1] & frames.ERROR:
            raise codec.decode_error(found[1])
        # As every client does that then waits.
        self._line.take()
        return True

    def close(self) -> None:
        """The line ends with this object."""


class _RedisConnection:
    _REPLY: Final = b"+OK\r\n"

    def __init__(self, path: str, key: bytes) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.settimeout(_TIMEOUT_S)
        self._socket.connect(path)
        self._request = resp_set(key)
        self.fileno = self._socket.fileno

    def ask(self) -> None:
        self._socket.send(self._request)

    def is_answered(self) -> bool:
        reply = self._socket.recv(4096)
        if reply != self._REPLY:
            raise ConnectionError(f"unexpected reply from Redis: {reply!r}")
        return True

    def close(self) -> None:
        self._socket.close()


def ours(endpoint: str, connections: int, seconds: float) -> Acked:
    """SETs at a worker that takes lines at `endpoint`."""
    return _measure([_OurConnection(endpoint, key_of(n)) for n in range(connections)], seconds)


def redis(path: str, connections: int, seconds: float) -> Acked:
    """SETs at Redis' unix socket."""
    return _measure([_RedisConnection(path, key_of(n)) for n in range(connections)], seconds)


def _measure(connections: list[_OurConnection] | list[_RedisConnection], seconds: float) -> Acked:
    clock = time.perf_counter_ns
    poll = select.epoll()
    by_fd: dict[int, _Connection] = {connection.fileno(): connection for connection in connections}
    sent = dict.fromkeys(by_fd, 0)
    times = []
    try:
        for fd, connection in by_fd.items():
            poll.register(fd, select.EPOLLIN)
            sent[fd] = clock()
            connection.ask()
        begun = clock()
        until = begun + int(seconds * 1e9)
        while (now := clock()) < until:
            for fd, _ in poll.poll(_TIMEOUT_S):
                connection = by_fd[fd]
                if connection.is_answered():
                    now = clock()
                    times.append(now - sent[fd])
                    sent[fd] = now
                    connection.ask()
        return Acked(len(times) / (now - begun) * 1e9, percentiles(np.array(times)))
    finally:
        poll.close()
        for connection in connections:
            connection.close()
