"""Databases: all lie in one keyspace, and the keys of those after 0 have a prefix. No I/O.

The engine adds and removes prefixes (`with_prefix`, `without_prefixes`, `split_database`).
"""

from typing import Any, Final

from .._engine import DATABASE_PREFIXES, EXACT_KEYSPACE, split_database
from .info import parse_info

COUNT: Final = len(DATABASE_PREFIXES)
OF_ALL_KEYS: Final = frozenset({"DBSIZE", "FLUSHDB", "RANDOMKEY"})
"""Commands about a whole database, which a shard answers for database 0 only."""
RANDOM_CURSOR_BITS: Final = 48
"""Every number of this size is a valid SCAN cursor. RANDOMKEY in another database starts at a random one."""
COUNT_KEYS: Final = ("INFO", EXACT_KEYSPACE)
"""The command whose result `size_of` reads."""


def bare(key: bytes) -> bytes:
    """A stored key as its clients know it."""
    return split_database(key)[1]


def size_of(database: int, info: Any) -> int | None:
    """The number of keys in a database. None if an older server does not count by database."""
    found = parse_info(info)
    sizes: list[int] = [found.get(f"db{number}", {"keys": 0})["keys"] for number in range(COUNT)]
    return sizes[database] if sum(sizes) == found["keys"] else None
