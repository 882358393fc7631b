"""The replication link to one Redis primary: PSYNC, reconnects and failovers. It applies nothing.

One thread receives into a spool. Another one watches where the primary is, and how far its stream has come.
"""

import contextlib
import re
import socket
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from shmcache.errors import NotAuthorized, ShmcacheError, Unavailable
from shmcache.limits import FOLLOW_POLL_S, FOLLOW_PROBE_TIMEOUT_S, FOLLOW_READ_BYTES, FOLLOW_SILENCE_S

from ..moving.loading import ImportFailed
from ..moving.redis_node import Node
from .source import PLAIN_IMPORT, Locator, Status
from .spool import Spool

_HANDSHAKE: Final = (
    ("CLIENT", "SETNAME", "shmcache-import"),
    # A Sentinel cannot connect to port 0, so it never promotes this replica.
    ("REPLCONF", "listening-port", 0),
    ("REPLCONF", "capa", "eof", "capa", "psync2"),
    # Valkey sends its newest RDB format, with the TTLs of fields, only to replicas that name a version.
    ("REPLCONF", "version", "9.1.0"),
)
_ACK: Final = b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$1\r\n0\r\n"
"""With offset 0, WAIT and FAILOVER at the source do not count on a replica that cannot take over."""
_TEMPORARY: Final = (
    b"-NOMASTERLINK",
    b"-LOADING",
    b"-BUSY",
    b"-MASTERDOWN",
    b"-ERR Can't SYNC while failing",
)
_LINE_BYTES_MAX: Final = 4096
_RETRY_S: Final = 0.2
_LOCATE_S: Final = 1.0


class Copy(NamedTuple):
    """A full sync begins: the bytes that follow are an RDB file."""

    history: str
    offset: int
    size: int
    """0 if the primary does not know it."""


class CopyEnd(NamedTuple):
    """Commands follow."""


class Resumed(NamedTuple):
    """The commands that follow belong to this history."""

    history: str


Event = Copy | CopyEnd | Resumed


class _Stopped(Exception):
    """The link is closed, or the primary is another node now."""


class Link:
    """`error` is set when it has given up."""

    def __init__(
        self, locator: Locator, start: tuple[str, int] | None, spool: Spool[Event], say: Callable[[str], None]
    ) -> None:
        """`start`: the history and the offset to continue from; None for a full sync."""
        self.locator, self.spool, self._received, self._say = locator, spool, start, say
        self.error: ShmcacheError | None = None
        self.is_up = False
        self.samples: deque[tuple[float, str, int]] = deque()
        """Moments with the primary's history and offset. The reader removes those that it has applied."""
        self._closed = threading.Event()
        self._address, self._buffer = locator.primary, bytearray()
        self._room = memoryview(bytearray(FOLLOW_READ_BYTES))
        self._heard_at = self._acked_at = 0.0
        self._threads = [
            threading.Thread(target=self._guarded, args=(work,), name="link", daemon=True)
            for work in (self._receive, self._watch)
        ]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        self._closed.set()
        for thread in self._threads:
            thread.join()
        self.spool.clear()

    def _guarded(self, work: Callable[[], None]) -> None:
        try:
            work()
        except ShmcacheError as error:
            self.error = error
        except OSError as error:
            where = f"cannot buffer the source's data in {tempfile.gettempdir()}"
            self.error = ImportFailed(f"{where}: {error.strerror}; set TMPDIR to a larger disk")
        except Exception as error:
            self.error = ImportFailed(f"the replication link failed: {error!r}")
            raise

    def _watch(self) -> None:
        node, located_at = Node(self._address, FOLLOW_PROBE_TIMEOUT_S), time.monotonic()
        while not self._closed.wait(FOLLOW_POLL_S):
            if time.monotonic() - located_at >= _LOCATE_S:
                if self.locator.locate().shown != node.address.shown:
                    node.close()
                    node = Node(self.locator.primary, FOLLOW_PROBE_TIMEOUT_S)
                located_at = time.monotonic()
            with contextlib.suppress(ShmcacheError):
                status = Status.parse(node.call("INFO", "replication"))
                if not self.samples or self.samples[-1][1:] != status[:2]:
                    self.samples.append((time.monotonic(), status.history, status.offset))
        node.close()

    def _receive(self) -> None:
        trouble = ""
        while not self._closed.is_set():
            self._address = self.locator.primary
            with contextlib.closing(Node(self._address, FOLLOW_PROBE_TIMEOUT_S)) as node:
                try:
                    self._follow(node, was_broken=bool(trouble))
                except _Stopped:
                    trouble = "the primary has changed"
                except NotAuthorized:
                    raise
                except Unavailable as error:
                    if self.is_up or not trouble:
                        self._say(f"no link to {error}; retrying")
                    trouble = str(error)
                    self._closed.wait(_RETRY_S)
            self.is_up = False

    def _follow(self, node: Node, *, was_broken: bool) -> None:
        # PSYNC's own reply says whether replication is allowed.
        node.pipeline(_HANDSHAKE)
        history, offset = self._received or ("?", -2)
        with self._address.asking():
            node.connection.send_command("PSYNC", history, offset + 1)
            # From here on the primary sends no replies that redis-py could parse.
            self._socket: socket.socket = node.connection._sock
            self._socket.settimeout(FOLLOW_POLL_S)
        self._buffer, self._heard_at = bytearray(), time.monotonic()
        line, where = self._line(), self._address.shown
        if found := re.fullmatch(rb"\+FULLRESYNC (\w+) (\d+)", line):
            if self._received:
                self._say(f"{where} cannot continue from offset {offset}: copying all keys again")
            self._received, self.is_up = None, True
            history, offset = found[1].decode(), int(found[2])
            self._receive_copy(history, offset)
        elif found := re.fullmatch(rb"\+CONTINUE(?: (\w+))?", line):
            history, self.is_up = found[1].decode() if found[1] else history, True
            self.spool.put_event(Resumed(history))
            if was_broken:
                self._say(f"resumed at {where} without a new copy")
        elif line.startswith(_TEMPORARY):
            raise Unavailable(f"{where}: {line[1:].decode('utf-8', 'replace')}")
        else:
            reason = line.removeprefix(b"-").decode("utf-8", "replace")
            raise ImportFailed(f"{where} does not allow replication (PSYNC: {reason}): {PLAIN_IMPORT}")
        while True:
            self._received = history, offset
            data = self._take(acks=True)
            self.spool.put(data)
            offset += len(data)

    def _receive_copy(self, history: str, offset: int) -> None:
        found = re.fullmatch(rb"\$(?:(\d+)|EOF:(.{40}))", line := self._line(), re.DOTALL)
        if found is None:
            raise Unavailable(f"{self._address.shown} sent no RDB file: {line[:200]!r}")
        left, mark = int(found[1] or 0), found[2]
        self.spool.clear()
        self.spool.put_event(Copy(history, offset, left))
        while left:
            data = self._take()
            self.spool.put(data[:left])
            self._buffer += data[left:]
            left -= min(left, len(data))
        # The primary sends no command before the first acknowledgement, so nothing follows the mark.
        held = b""
        while mark and held != mark:
            data = held + self._take()
            self.spool.put(data[: -len(mark)])
            held = data[-len(mark) :]
        self.spool.put_event(CopyEnd())

    def _line(self) -> bytes:
        """Empty lines keep the link alive while the primary prepares a copy."""
        data = b""
        while b"\n" not in data and len(data) < _LINE_BYTES_MAX:
            data = (data + self._take()).lstrip(b"\n")
        line, _, rest = data.partition(b"\n")
        self._buffer += rest
        return line.removesuffix(b"\r")[:_LINE_BYTES_MAX]

    def _take(self, *, acks: bool = False) -> bytes:
        """At least one byte. Raises Unavailable, _Stopped."""
        data, self._buffer = bytes(self._buffer), bytearray()
        while not data:
            if self._closed.is_set() or self.locator.primary.shown != self._address.shown:
                raise _Stopped
            with self._address.asking():
                data = self._read(acks)
        return data

    def _read(self, acks: bool) -> bytes:
        now = time.monotonic()
        if acks and now - self._acked_at >= FOLLOW_POLL_S:
            self._socket.sendall(_ACK)
            self._acked_at = now
        try:
            data = bytes(self._room[: self._socket.recv_into(self._room)])
        except TimeoutError:
            if now - self._heard_at < FOLLOW_SILENCE_S:
                return b""
            raise TimeoutError(f"no data for {FOLLOW_SILENCE_S:g} s") from None
        if not data:
            raise ConnectionResetError("the connection was closed")
        self._heard_at = time.monotonic()
        return data
