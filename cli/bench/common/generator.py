"""A load generator that costs next to nothing while it runs: batches of SET encoded beforehand, a few of them in flight.

With a client library, this process would be the slowest part of what it measures.
"""

import abc
import socket as sockets
import time

from shmcache._engine import Line
from shmcache.protocol.wire import codec, frames
from shmcache.protocol.wire.lines import Opening

from .launcher import wait_for
from .region import VALUE, key_of

BATCH = 100
IN_FLIGHT = 4
PREPARED_MAX = 10_000
"""Batches: a million keys."""
TIMEOUT_S = 30.0
_REPLY_BYTES = BATCH * len(b"+OK\r\n")


class Generator(abc.ABC):
    """Batches of one system, and how they are sent."""

    def __init__(self, keys: int) -> None:
        self._batches = max(1, keys // BATCH)
        self._payloads = [self._payload(n) for n in range(min(self._batches, PREPARED_MAX))]

    def write(self, number: int) -> None:
        """Write batch `number`, of the keys from number * BATCH on (all over again after the last); returns when at most IN_FLIGHT are not answered."""
        number %= self._batches
        self.send(self._payloads[number] if number < len(self._payloads) else self._payload(number))

    def fill(self) -> None:
        """Write each key once."""
        for number in range(self._batches):
            self.write(number)
        self.settle()

    @staticmethod
    @abc.abstractmethod
    def _payload(number: int) -> bytes: ...
    @abc.abstractmethod
    def send(self, payload: bytes) -> None: ...
    @abc.abstractmethod
    def settle(self) -> None:
        """Until all is answered."""

    @abc.abstractmethod
    def close(self) -> None: ...


def open_line(opening: Opening) -> Line:
    return wait_for("a shared-memory channel", opening.line, 0, TIMEOUT_S)


def resp_set(key: bytes) -> bytes:
    return b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n" % (len(key), key, len(VALUE), VALUE)


def _keys(batch: int) -> list[bytes]:
    return [key_of(n) for n in range(batch * BATCH, (batch + 1) * BATCH)]


class OurGenerator(Generator):
    """Straight to the worker of an instance that has one."""

    def __init__(self, endpoint: str, keys: int) -> None:
        """`endpoint`: where it takes lines, as local clients use them."""
        super().__init__(keys)
        self._line = open_line(Opening(endpoint, waits=True, is_large=True))
        self._flying = 0
        self._head = frames.pack_header()

    @staticmethod
    def _payload(number: int) -> bytes:
        return codec.encode_commands([(b"SET", key, VALUE) for key in _keys(number)])

    def send(self, payload: bytes) -> None:
        self._line.send(self._head, payload)
        self._flying += 1
        self._receive(IN_FLIGHT)

    def _receive(self, most: int) -> None:
        until = time.monotonic() + TIMEOUT_S
        while self._flying > most:
            found = self._line.wait()
            if found is not None:
                if frames.unpack_header(found[0]).flags & frames.ERROR:
                    raise codec.decode_error(found[1])
                self._flying -= 1
            elif time.monotonic() > until:
                raise TimeoutError("timeout waiting for the reply to a batch")

    def settle(self) -> None:
        self._receive(0)

    def close(self) -> None:
        """The line ends with this object."""


class RedisGenerator(Generator):
    """Over Redis' unix socket."""

    def __init__(self, path: str, keys: int) -> None:
        super().__init__(keys)
        self._socket = sockets.socket(sockets.AF_UNIX)
        self._socket.settimeout(TIMEOUT_S)
        self._socket.connect(path)
        self._missing_bytes = 0

    @staticmethod
    def _payload(number: int) -> bytes:
        return b"".join(map(resp_set, _keys(number)))

    def send(self, payload: bytes) -> None:
        self._socket.sendall(payload)
        self._missing_bytes += _REPLY_BYTES
        self._receive(IN_FLIGHT * _REPLY_BYTES)

    def _receive(self, most: int) -> None:
        while self._missing_bytes > most:
            self._missing_bytes -= len(self._socket.recv(65536))

    def settle(self) -> None:
        self._receive(0)

    def close(self) -> None:
        self._socket.close()
