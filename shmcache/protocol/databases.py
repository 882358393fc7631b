"""Databases as the Redis port has them: names of their keys (engine/shm/src/databases.rs). No I/O."""

from typing import Final

from .._engine import DATABASE_PREFIXES

COUNT: Final = len(DATABASE_PREFIXES)
ANY_OTHER: Final = DATABASE_PREFIXES[1].replace(b"\x01", b"?")
"""As the beginning of a pattern: any database but 0."""
_PREFIX_BYTES: Final = len(DATABASE_PREFIXES[1])
_NUMBERS: Final = {prefix: number for number, prefix in enumerate(DATABASE_PREFIXES) if number}


def split(key: bytes) -> tuple[int, bytes]:
    """The database that a stored key is of, and the key as its clients know it."""
    number = _NUMBERS.get(key[:_PREFIX_BYTES], 0)
    return (number, key[_PREFIX_BYTES:]) if number else (0, key)


def bare(key: bytes) -> bytes:
    """A stored key as its clients know it."""
    return split(key)[1]
