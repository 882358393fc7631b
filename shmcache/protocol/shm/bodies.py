"""Two alternating JSON documents in a region, of which a counter word names the current one.

A body is its length (4 bytes), its CRC-32 (4 bytes) and the JSON. The writer fills the other body and then
increments the counter, so a kill in between leaves the previous document.

An appendix in the same form can follow the JSON. Its CRC-32 starts from the counter, so it is void after a
write of an earlier release, which knows no appendix.
"""

import json
import struct
import zlib
from typing import Any, Final

from ..._engine import Pages

_HEAD: Final = struct.Struct("<II")


class Bodies:
    def __init__(self, region: Pages, counter_at: int, bodies_at: int, body_bytes: int) -> None:
        self._map, self._counter_at, self._at, self._bytes = region, counter_at, bodies_at, body_bytes

    def _counter(self) -> int:
        return self._map.load(self._counter_at)

    def read(self) -> Any:
        """None if nothing was written, or the region is corrupt."""
        while True:
            counter = self._counter()
            start = self._at + (counter & 1) * self._bytes
            length, checksum = _HEAD.unpack(self._map[start : start + _HEAD.size])
            start += _HEAD.size
            data = self._map[start : start + min(length, self._bytes - _HEAD.size)]
            if counter == self._counter():
                return json.loads(data) if length and zlib.crc32(data) == checksum else None

    def appendix(self) -> bytes:
        """Only for the writer. Empty if there is none."""
        counter = self._counter()
        start = self._at + (counter & 1) * self._bytes
        body = self._map[start : start + self._bytes]
        rest = body[_HEAD.size + _HEAD.unpack_from(body)[0] :].ljust(_HEAD.size)
        length, checksum = _HEAD.unpack_from(rest)
        data = rest[_HEAD.size : _HEAD.size + length]
        return data if zlib.crc32(data, counter) == checksum else b""

    def write(self, document: Any, appendix: bytes = b"") -> None:
        data, counter = json.dumps(document).encode(), self._counter() + 1
        body = _HEAD.pack(len(data), zlib.crc32(data)) + data
        body += _HEAD.pack(len(appendix), zlib.crc32(appendix, counter)) + appendix
        assert len(body) <= self._bytes, "the limits bound every document"
        self._map.write(self._at + (counter & 1) * self._bytes, body)
        self._map.store(self._counter_at, counter)
