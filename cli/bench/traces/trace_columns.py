"""The header and the totals row of a trace that comes from a spreadsheet or a query. No I/O."""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from shmcache.errors import ConfigError

ID_NAMES: Final = frozenset(b"id key keys key_id cache_key object object_id obj_id item url".split())
SIZE_NAMES: Final = frozenset(
    b"size sizes bytes length object_size obj_size value_size size_bytes value_bytes".split()
)
_OTHER_NAMES: Final = re.compile(
    rb"(.*_)?(time|timestamp|ts|date|op|operation|ttl|client|count|index|row|line|no|nr|notes?|comments?)"
)
_TOTAL: Final = re.compile(rb"(grand |sub)?(totals?|sum)\W*", re.IGNORECASE)
_UNLABELLED_ROWS_MIN: Final = 10
"""With fewer requests the last size is too often the sum of the others by chance."""


class Columns(NamedTuple):
    key: int
    size: int | None


def _name(cell: bytes) -> bytes:
    """`Object Size (bytes)` becomes `object_size`."""
    name = re.sub(rb"\s*[(\[](b|bytes)[)\]]$", b"", cell.strip(b' \t"').lower())
    return re.sub(rb"[ -]+", b"_", name)


def _places(names: list[bytes], known: frozenset[bytes]) -> list[int]:
    return [at for at, name in enumerate(names) if name in known]


def names_both(cells: Sequence[bytes]) -> bool:
    """Whether a row names a key column and a size column, so that it cannot be a request."""
    names = {_name(cell) for cell in cells}
    return bool(names & ID_NAMES and names & SIZE_NAMES)


def names_key(cells: Sequence[bytes]) -> bool:
    return any(_name(cell) in ID_NAMES for cell in cells) and not any(map(bytes.isdigit, cells))


def named_columns(first: list[bytes], second: list[bytes], where: str) -> Columns | None:
    """None if the first row is a request. Raises ConfigError if the names are ambiguous."""
    names = [_name(cell) for cell in first]
    if not names_both(first) and (any(map(bytes.isdigit, first)) or len(first) < len(second)):
        return None
    keys, sizes = _places(names, ID_NAMES), _places(names, SIZE_NAMES)
    if sizes and len(names) == 1:
        raise ConfigError(f"{where}: there is a column of sizes, but none of keys")
    if len(keys) > 1:
        # Beside a `key` column, `id` numbers the rows.
        keys = [at for at in keys if names[at] != b"id"] or keys
    for found in (keys, sizes):
        if len(found) > 1:
            shown = " and ".join(first[at].decode("utf-8", "replace") for at in found)
            raise ConfigError(f"{where}: the columns {shown} mean the same: rename or remove one")
    if len(names) != 2 or (keys and sizes):
        return Columns(keys[0], sizes[0] if sizes else None) if keys else None
    # Of two columns, one with an unknown name is what the other is not.
    if len(second) != 2 or any(re.search(rb"\d", name) for name in names):
        return None
    if keys:
        other = 1 - keys[0]
        return Columns(keys[0], None if _OTHER_NAMES.fullmatch(names[other]) else other)
    if sizes:
        return Columns(1 - sizes[0], sizes[0])
    return Columns(0, 1) if second[1].isdigit() else None


def is_totals_row(cells: list[bytes], columns: Columns, sizes: list[int]) -> bool:
    """Whether the last row, whose key is new, sums up the `sizes` before it."""
    label = next(cell for cell in cells if cell)
    key = cells[columns.key] if columns.key < len(cells) else b""
    has_label = any(map(_TOTAL.fullmatch, (label, key)))
    if columns.size is None or columns.size >= len(cells):
        return has_label
    size = cells[columns.size]
    if not size.isdigit():
        # A formula, or a formatted number.
        return has_label
    is_unlikely = not key or (
        len(sizes) >= _UNLABELLED_ROWS_MIN and any(sizes) and not re.search(rb"\d", key)
    )
    return int(size) == sum(sizes) and (has_label or is_unlikely)
