"""Rows of the command table as COMMAND shows them to Redis clients. No I/O."""

from typing import Any, Final

from ....protocol.subcommands import SUBCOMMANDS, Subcommand
from ..acl import categories
from ..replies import Members
from ..rows import ROWS, Row

_SHOWN: Final = frozenset(
    "admin allow_busy blocking denyoom fast loading no_async_loading no_auth no_multi noscript pubsub readonly skip_slowlog stale write".split()
)
"""Flags that Redis has, too."""
_SCRIPT: Final = frozenset({"movablekeys", "no_mandatory_keys", "noscript", "skip_monitor", "stale"})
_BY_OPTIONS: Final = frozenset({"SET", "BITFIELD"})
"""What they do with their key depends on their options."""
_UNKNOWN: Final = {b"type": b"unknown", b"spec": {}}


def find(name: bytes) -> tuple[Row, Subcommand | None] | None:
    """A command, or a subcommand by `config|get`; None if there is none."""
    command, _, word = name.upper().decode("latin-1").partition("|")
    row = ROWS.get(command)
    if row is None or not word:
        return None if row is None else (row, None)
    part = SUBCOMMANDS.get(command, {}).get(word)
    return None if part is None else (row, part)


def names() -> list[str]:
    """Of all commands and subcommands, in upper case."""
    return sorted(categories.table())


def info(row: Row, part: Subcommand | None = None) -> list[Any]:
    """As COMMAND INFO has it."""
    name = f"{row.name}|{part.name}" if part else row.name
    parts = Members(() if part else (info(row, one) for one in SUBCOMMANDS.get(row.name, {}).values()))
    first, last, step = _positions(row, part)
    kinds = Members(f"@{kind}" for kind in sorted(categories.table()[name]))
    flags, specs = Members(sorted(_flags(row, part))), Members(_key_specs(row, part))
    return [name.lower().encode(), (part or row).arity, flags, first, last, step, kinds, Members(), specs, parts]


def docs(row: Row, part: Subcommand | None = None) -> dict[bytes, Any]:
    """As COMMAND DOCS has it: what is known here."""
    name = f"{row.name}|{part.name}" if part else row.name
    kinds = categories.table()[name]
    found: dict[bytes, Any] = {
        b"summary": (part or row).summary.encode(),
        b"since": b"1.0.0",
        b"group": row.group.split()[0].encode(),
        b"complexity": b"O(1)" if "fast" in kinds else b"O(N)",
    }
    if not part and row.name in SUBCOMMANDS:
        found[b"subcommands"] = {f"{row.name}|{one.name}".lower().encode(): docs(row, one) for one in SUBCOMMANDS[row.name].values()}
    return found


def _is_container(row: Row) -> bool:
    """Whether it is nothing without a subcommand: what there is to say is said of those."""
    return row.name in SUBCOMMANDS and row.arity < -1


def _flags(row: Row, part: Subcommand | None) -> frozenset[str]:
    if part:
        return part.flags
    if _is_container(row):
        return frozenset()
    if row.family == "script":
        return _SCRIPT | (row.flags & {"readonly"})
    movable = {"movablekeys"} if row.numkeys or row.keys_after[0] or row.named[0] else set()
    return (row.flags & _SHOWN) | movable | ({"noscript"} if "blocking" in row.flags and not row.keys_after[0] else set())


def _positions(row: Row, part: Subcommand | None) -> tuple[int, int, int]:
    if part:
        return (2, 2, 1) if part.access else (0, 0, 0)
    return (0, 0, 0) if _is_container(row) else (row.first_key, row.last_key, row.key_step)


# --- where keys stand, and what becomes of them ----------------------------------------------------------
def _key_specs(row: Row, part: Subcommand | None) -> list[dict[bytes, Any]]:
    if part:
        return [_spec((*part.access.split(),), _at(2), _range(0))] if part.access else []
    if _is_container(row):
        return []
    first, rest = ((*use.split(),) for use in row.uses)
    if row.name in _BY_OPTIONS:
        first = rest = (*first, "variable_flags")
    specs = []
    if row.first_key:
        # A key that is used in another way than those behind it stands alone.
        alone = first != rest
        specs.append(_spec(first, _at(row.first_key), _range(0 if alone else _up_to(row, row.first_key), row.key_step)))
        if alone and not row.numkeys:
            specs.append(_spec(rest, _at(row.first_key + 1), _range(_up_to(row, row.first_key + 1), row.key_step)))
    if row.numkeys:
        counted = {b"type": b"keynum", b"spec": {b"keynumidx": 0, b"firstkey": 1, b"keystep": row.key_step or 1}}
        specs.append(_spec(rest, _at(row.numkeys), counted))
    if row.keys_after[0]:
        word, options = row.keys_after
        if word == "KEYS":
            # Of MIGRATE, whose arguments may be that word, too. All that follows are keys.
            uses, begin, limit = (*first, "incomplete"), -2, 0
        else:
            # Redis has clients look behind GROUP, which is always there.
            uses, begin, limit = first, 4 if "GROUP" in dict(options) else 1, 2
        search = {b"type": b"keyword", b"spec": {b"keyword": word.encode(), b"startfrom": begin}}
        specs.append(_spec(uses, search, _range(-1, limit=limit)))
    return specs + _by_options(row)


def _by_options(row: Row) -> list[dict[bytes, Any]]:
    """Keys that only some options name."""
    begin, stores, reads = row.named
    if reads:
        return [_spec(("RO", "access"), _UNKNOWN, _UNKNOWN), *(_spec(("OW", "update"), _UNKNOWN, _UNKNOWN) for _ in stores)]
    behind = [{b"type": b"keyword", b"spec": {b"keyword": word, b"startfrom": begin}} for word in stores]
    return [_spec(("OW", "update"), search, _range(0)) for search in behind]


def _spec(words: tuple[str, ...], begin_search: dict[bytes, Any], find_keys: dict[bytes, Any]) -> dict[bytes, Any]:
    return {b"flags": Members(words), b"begin_search": begin_search, b"find_keys": find_keys}


def _at(index: int) -> dict[bytes, Any]:
    return {b"type": b"index", b"spec": {b"index": index}}


def _range(last: int, step: int = 1, limit: int = 0) -> dict[bytes, Any]:
    """`last`: counted from the first key; negative: from the end. `limit` 2: half of them."""
    return {b"type": b"range", b"spec": {b"lastkey": last, b"keystep": step, b"limit": limit}}


def _up_to(row: Row, first: int) -> int:
    return row.last_key - first if row.last_key > 0 else row.last_key
