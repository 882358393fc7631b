"""Keys of an RDB file of Redis or Valkey, all databases and all versions."""

import io
from collections.abc import Iterator
from typing import NamedTuple

from shmcache._engine import DumpFile, EngineError, read_dump
from shmcache.errors import DamagedFile
from shmcache.limits import MOVED_READ_BYTES

from .records import Record, moved


class RdbKey(NamedTuple):
    """The arguments of `records.moved`."""

    database: int
    key: bytes
    type: str
    value: bytes | None
    expires_ms: int


def is_rdb(file: io.BufferedReader) -> bool:
    """No other format begins with these letters. A pipe may have delivered only one byte so far."""
    return file.peek(1)[:1] in (b"R", b"V")


class RdbReader:
    """Reads one RDB file, or the RDB preamble of an AOF. Raises DamagedFile."""

    def __init__(self, file: io.BufferedReader, name: str) -> None:
        self._file, self._name = file, name
        self._dump, self._count = DumpFile(), 0
        self._first = self._next()
        self.aof_role = self._dump.aof_role
        """`aof-base` in a multi-part AOF, `aof-preamble` in a single-file AOF, else empty."""

    def _next(self) -> RdbKey | None:
        try:
            while (found := self._dump.next()) is None:
                if self._dump.is_done:
                    return None
                self._dump.feed(self._file.read1(MOVED_READ_BYTES))
        except EngineError as error:
            offset = getattr(error, "offset", 0)
            raise DamagedFile(self._name, offset, f"after key {self._count}: {error}") from None
        self._count += 1
        kind, database, key, value, expires_ms = found
        if kind == "string" and value is not None:
            value = read_dump(value)[1]
        return RdbKey(database, key, kind, value, expires_ms)

    def __iter__(self) -> Iterator[RdbKey]:
        found, self._first = self._first, None
        while found is not None:
            yield found
            found = self._next()

    def rest(self) -> tuple[int, bytes]:
        """The offset at which the RDB data ended, and the bytes that were read beyond it."""
        return self._dump.rest()

    def records(self) -> Iterator[tuple[str, Record]]:
        """The records of a file that holds nothing but RDB data, each with its position."""
        for found in self:
            for record in moved(*found):
                yield f"key {self._count}", record
        offset, rest = self.rest()
        if rest or self._file.read(1):
            raise DamagedFile(self._name, offset, "more data follows the end of the RDB file")
