"""Large answers between relays: a value of hundreds of megabytes goes in pieces, each asked for when the one before is there.

So an answer never takes long on the wire, what got lost on it is little, and how far it is tells that the other side lives.
"""

from typing import Any

from shmcache.limits import PIECE_BYTES_MAX

from .messages import Piece


def piece(records: bytes | memoryview, start: int, piece_bytes: int = PIECE_BYTES_MAX) -> Piece:
    """What an answer says of its records, from there on."""
    return Piece(records=records[start : start + piece_bytes], from_=start, size=len(records))


class Pieces:
    """What has come of one answer."""

    __slots__ = ("_come", "_of", "size")

    def __init__(self) -> None:
        self._come: list[bytes | memoryview] = []
        self._of: Any = None
        self.size = 0
        """Bytes that are here: where the next piece begins."""

    def take(self, answer: Piece, of: Any = None) -> bytes | None:
        """All records, once they are here. `of` tells an answer from another: then it begins anew."""
        come = self.collect(answer, of)
        return None if come is None else b"".join(come)

    def collect(self, answer: Piece, of: Any = None) -> list[bytes | memoryview] | None:
        """As `take`, without joining the pieces."""
        records = answer.records or b""
        if answer.from_ == 0 or of != self._of:
            self._come, self._of, self.size = [], of, 0
        if answer.from_ == self.size:
            self._come.append(records)
            self.size += len(records)
        if self.size < answer.size:
            return None
        come, self._come, self.size = self._come, [], 0
        return come
