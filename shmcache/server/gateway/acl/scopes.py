"""Which commands of a client that may not do everything, or has chosen another database than 0, need not be looked at one by one. No I/O."""

import functools
from typing import Final

from ...._engine import Scope
from ....protocol.commands import LOOK_FURTHER
from ....protocol.database_keys import NAMING_KEYS, OF_ALL_KEYS
from ....protocol.scripts import RUN_SCRIPTS
from ....protocol.subcommands import SUBCOMMANDS
from ...common.acl.keys import READ, WRITE
from ...common.acl.permissions import to_bytes
from ..rows import ROWS
from .users import User

_LOOKED_AT: Final = NAMING_KEYS | OF_ALL_KEYS | RUN_SCRIPTS | SUBCOMMANDS.keys() | LOOK_FURTHER
"""Commands whose keys do not stand where the table says, or whose replies name some."""
_GLOB: Final = frozenset("*?[\\")


@functools.cache
def _plain() -> frozenset[str]:
    """Commands of the shards of which the table says all. All modules that answer commands must have been imported."""
    return frozenset(name for name, row in ROWS.items() if row.handler is None and (row.first_key or row.numkeys) and name not in _LOOKED_AT)


@functools.lru_cache(maxsize=1024)
def scope_of(user: User, database: int) -> Scope | None:
    """What this user, who is in force, may do in a database without any doubt; None if that is nothing."""
    rules = user.root
    if rules.databases:
        return None
    beginnings = None
    if not rules.all_keys:
        # One who may do everything with all keys that begin so.
        found = [pattern[:-1] for pattern, kind in rules.keys if kind == READ | WRITE and pattern.endswith("*") and not _GLOB & set(pattern[:-1])]
        beginnings = list(map(to_bytes, found))
    commands = rules.commands & _plain()
    return Scope(database, sorted(commands), beginnings) if commands and beginnings != [] else None
