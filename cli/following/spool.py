"""A queue of bytes and events between two threads. Bytes beyond a limit wait in temporary files.

Redis disconnects a replica that reads too slowly, so a link must not wait while the target loads a copy.
"""

import os
import tempfile
import threading
from collections import deque
from typing import IO, NamedTuple

from shmcache.limits import FOLLOW_READ_BYTES, FOLLOW_SPOOL_FILE_BYTES


class _Stored(NamedTuple):
    file: IO[bytes]
    offset: int
    size: int


class Spool[E]:
    def __init__(self, memory_bytes_max: int, arrived: threading.Event) -> None:
        """`arrived` is set whenever something is put."""
        self._memory_bytes_max, self._arrived = memory_bytes_max, arrived
        self._lock = threading.Lock()
        self._items: deque[bytes | _Stored | E] = deque()
        self._tail = bytearray()
        """The newest bytes, which small pieces join."""
        self._memory_bytes = 0
        self._files: deque[IO[bytes]] = deque()
        self._file_bytes = 0
        """Of the last file."""

    def put(self, data: bytes) -> None:
        """Raises OSError."""
        with self._lock:
            self._tail += data
            if len(self._tail) >= FOLLOW_READ_BYTES:
                self._seal()
        self._arrived.set()

    def put_event(self, event: E) -> None:
        """Raises OSError."""
        with self._lock:
            self._seal()
            self._items.append(event)
        self._arrived.set()

    def _seal(self) -> None:
        data, self._tail = bytes(self._tail), bytearray()
        if self._memory_bytes + len(data) > self._memory_bytes_max:
            if not self._files or self._file_bytes >= FOLLOW_SPOOL_FILE_BYTES:
                self._files.append(tempfile.TemporaryFile(buffering=0))  # noqa: SIM115
                self._file_bytes = 0
            rest = memoryview(data)
            while rest:
                rest = rest[self._files[-1].write(rest) :]
            self._items.append(_Stored(self._files[-1], self._file_bytes, len(data)))
            self._file_bytes += len(data)
        elif data:
            self._items.append(data)
            self._memory_bytes += len(data)

    def take(self) -> bytes | E | None:
        """None if it is empty. Raises OSError."""
        with self._lock:
            if not self._items:
                self._close_files()
                data, self._tail = bytes(self._tail), bytearray()
                return data or None
            item = self._items.popleft()
            if isinstance(item, bytes):
                self._memory_bytes -= len(item)
            elif isinstance(item, _Stored):
                while self._files[0] is not item.file:
                    self._files.popleft().close()
                return os.pread(item.file.fileno(), item.size, item.offset)
            return item

    def clear(self) -> None:
        with self._lock:
            self._items.clear()
            self._tail, self._memory_bytes = bytearray(), 0
            self._close_files()

    def _close_files(self) -> None:
        while self._files:
            self._files.pop().close()
