"""Large answers between relays: a value of hundreds of megabytes goes in pieces, each asked for when the one before is there.

So an answer never takes long on the wire, what got lost on it is little, and how far it is tells that the other side lives. An older release
gives and takes whole answers: it does not ask for a piece, and does not say of one that it is one.
"""

from typing import Any

from shmcache.limits import PIECE_BYTES_MAX


def piece(records: bytes | memoryview, start: int | None, piece_bytes: int = PIECE_BYTES_MAX) -> dict[str, Any]:
    """What an answer says of its records, from there on; all of them for who does not ask for pieces."""
    if start is None:
        return {"records": records}
    return {"records": records[start : start + piece_bytes], "from": start, "size": len(records)}


def start_of(arguments: dict[str, Any]) -> int | None:
    """From which byte of the records on; None asks for all of them at once."""
    if arguments.get("from") is None:
        return None
    if (start := int(arguments["from"])) < 0:
        raise ValueError("the start offset must not be negative")
    return start


class Pieces:
    """What has come of one answer."""

    __slots__ = ("_come", "_of", "size")

    def __init__(self) -> None:
        self._come: list[bytes] = []
        self._of: Any = None
        self.size = 0
        """Bytes that are here: where the next piece begins."""

    def take(self, answer: dict[str, Any], of: Any = None) -> bytes | None:
        """All records, once they are here. `of` tells an answer from another: then it begins anew."""
        come = self.collect(answer, of)
        return None if come is None else b"".join(come)

    def collect(self, answer: dict[str, Any], of: Any = None) -> list[bytes] | None:
        """As `take`, without joining the pieces."""
        records: bytes = answer["records"]
        if "size" not in answer:
            return [records]
        if answer["from"] == 0 or of != self._of:
            self._come, self._of, self.size = [], of, 0
        if answer["from"] == self.size:
            self._come.append(records)
            self.size += len(records)
        if self.size < answer["size"]:
            return None
        come, self._come, self.size = self._come, [], 0
        return come
