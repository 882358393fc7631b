"""Databases: all lie in one keyspace, and the keys of those after 0 have a prefix. No I/O.

The engine adds and removes prefixes (`with_prefix`, `without_prefixes`, `split_database`).
"""

from typing import Final

from .._engine import DATABASE_PREFIXES, split_database

COUNT: Final = len(DATABASE_PREFIXES)
OF_ALL_KEYS: Final = frozenset({"DBSIZE", "FLUSHDB", "RANDOMKEY"})
"""Commands about a whole database, which a shard answers for database 0 only."""


def bare(key: bytes) -> bytes:
    """A stored key as its clients know it."""
    return split_database(key)[1]
