"""What is moved: keys with their values, those of collections as payloads of DUMP, so that all that belongs to a value comes with it."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from shmcache._engine import DATABASE_PREFIXES, PART_PREFIX, library_name, split_dump
from shmcache.limits import MOVED_PAGE_BYTES, MOVED_PAGE_ELEMENTS

COLLECTIONS: Final = frozenset(("hash", "list", "set", "zset", "stream"))
LIBRARY: Final = "library"
"""Type of a record whose value is the text of a library of functions."""
_FIELD_TTL_TYPES: Final = range(22, 26)
"""RDB types of hashes whose fields may have TTLs."""


class Record(NamedTuple):
    """One key, or a page of one. `key`: as it is stored, the database in its prefix. `expires_ms`: unix ms, 0: never. `value`: the bytes of a `string`; of a
    collection a payload of DUMP; None: it cannot be carried over, and `type` says what it is.
    """

    key: bytes
    type: str
    value: bytes | None
    expires_ms: int
    append: bool = False
    """These elements follow those of the record before, which is of the same key."""


def library_records(texts: Iterable[bytes]) -> Iterator[Record]:
    return (Record(library_name(text).encode(), LIBRARY, text, 0) for text in texts)


def stored_key(database: int, key: bytes) -> bytes | None:
    """The name by which a key of a database is stored; None if there is no place for it."""
    if database >= len(DATABASE_PREFIXES) or key.startswith((PART_PREFIX, *DATABASE_PREFIXES[1:])):
        return None
    return DATABASE_PREFIXES[database] + key


def has_field_ttls(payload: bytes) -> bool:
    """Whether a DUMP payload is a hash in an encoding with field TTLs."""
    return bool(payload) and payload[0] in _FIELD_TTL_TYPES


def grouped(sizes: Iterable[tuple[bytes, int | None]], bytes_max: int) -> Iterator[list[bytes]]:
    """Keys in groups whose values fit into one reply, given each key's MEMORY USAGE. A larger key is alone."""
    group: list[bytes] = []
    total = 0
    for key, size in sizes:
        if group and total + (size or 0) > bytes_max:
            yield group
            group, total = [], 0
        group.append(key)
        total += size or 0
    yield group


def pages(key: bytes, kind: str, payload: bytes, expires_ms: int) -> Iterator[Record]:
    """A collection, in pieces that a worker takes without making others wait. Raises CommandError for what is no payload."""
    for number, piece in enumerate(split_dump(payload, MOVED_PAGE_ELEMENTS, MOVED_PAGE_BYTES)):
        yield Record(key, kind, piece, expires_ms, number > 0)


def moved(database: int, key: bytes, kind: str, value: bytes | None, expires_ms: int) -> Iterator[Record]:
    """A key of a Redis, or of its file, as records."""
    name = stored_key(database, key)
    if name is None:
        where = f" of database {database}" if database >= len(DATABASE_PREFIXES) else " with a reserved name"
        yield Record(key, kind + where, None, 0)
    elif kind in COLLECTIONS and value is not None:
        yield from pages(name, kind, value, expires_ms)
    else:
        yield Record(name, kind, value, expires_ms)
