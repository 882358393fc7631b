"""Opens input files, which may be compressed or begin with UTF-8's byte-order mark. Errors name the file."""

import bz2
import codecs
import contextlib
import gzip
import io
import lzma
import os
import sys
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from shmcache.errors import ConfigError
from shmcache.limits import MOVED_READ_BYTES
from shmcache.protocol.zstd_frames import zstd

UNREADABLE: Final = (EOFError, lzma.LZMAError, gzip.BadGzipFile, zlib.error, zstd.ZstdError)
"""What reading raises if a file is cut off or damaged."""
_HEAD_BYTES: Final = 8
_PACKED: Final[dict[bytes, Callable[[Any], Any]]] = {
    # libzstd refuses a window of over 128 MB.
    b"\x28\xb5\x2f\xfd": zstd.ZstdFile,
    b"\x1f\x8b": lambda file: gzip.GzipFile(fileobj=file),
    b"\xfd7zXZ\x00": lzma.LZMAFile,
    b"BZh": bz2.BZ2File,
}
"""By the first bytes of what they unpack."""


class _Passed(io.RawIOBase):
    """A file whose beginning was read already."""

    def __init__(self, head: bytes, file: Any) -> None:
        self._ready, self._file = head, file

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._ready = self._ready or self._file.read1(MOVED_READ_BYTES)
        count = min(len(buffer), len(self._ready))
        buffer[:count], self._ready = self._ready[:count], self._ready[count:]
        return count


def prefixed(head: bytes, file: io.BufferedReader) -> io.BufferedReader:
    """A file with bytes put back that were read from it."""
    return io.BufferedReader(_Passed(head, file), MOVED_READ_BYTES)


def plain(file: Any) -> io.BufferedReader:
    """What there is in an open file."""
    while True:
        head = file.read(_HEAD_BYTES)
        unpack = next((unpack for mark, unpack in _PACKED.items() if head.startswith(mark)), None)
        if unpack is None:
            return prefixed(head.removeprefix(codecs.BOM_UTF8), file)
        file = io.BufferedReader(unpack(prefixed(head, file)), MOVED_READ_BYTES)


@contextlib.contextmanager
def opened(name: str) -> Iterator[tuple[io.BufferedReader, int, Callable[[], int]]]:
    """A file, `-`: stdin, plain; its size as it is stored, 0 if nobody knows, and what tells how much of that is read. Raises ConfigError, OSError."""
    with sys.stdin.buffer if name == "-" else Path(name).open("rb", buffering=MOVED_READ_BYTES) as source:
        try:
            file = plain(source)
        except UNREADABLE as error:
            raise ConfigError(f"{name}, line 1: cannot be decompressed: {error}") from None
        yield file, 0 if name == "-" else os.fstat(source.fileno()).st_size, (lambda: 0) if name == "-" else source.tell
