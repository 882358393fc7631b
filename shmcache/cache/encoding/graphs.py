"""Values with shared references or cycles as a flat table that msgpack can store, and back.

Every container, array and long string is one row, `[kind, *items]`. An item is a simple value, or `[number]`
for another row. The row of a tuple or frozenset follows those of its items. The last row holds the value.
"""

from collections.abc import Iterable
from itertools import chain
from typing import Any, Final

from ...limits import CACHE_TUPLE_DEPTH_MAX

_SINGLE, _LIST, _DICT, _SET, _TUPLE, _FROZENSET = range(6)
_MUTABLE: Final[dict[type, int]] = {list: _LIST, dict: _DICT, set: _SET}
_IMMUTABLE: Final[dict[type, int]] = {tuple: _TUPLE, frozenset: _FROZENSET}
_TYPES: Final = {kind: known for known, kind in (_MUTABLE | _IMMUTABLE).items()}
_INLINE: Final = frozenset({type(None), bool, int, float})
_INLINE_LENGTH_MAX: Final = 8


class _Table:
    def __init__(self) -> None:
        self.rows: list[list[Any]] = []
        self.unfilled: list[tuple[list[Any], Iterable[Any]]] = []
        self._references: dict[int, list[int]] = {}

    def item(self, value: Any) -> Any:
        """The item that stands for a value. Only tuples and frozensets recurse."""
        kind = type(value)
        if kind in _INLINE or (kind in (str, bytes) and len(value) <= _INLINE_LENGTH_MAX):
            return value
        if (reference := self._references.get(id(value))) is not None:
            return reference
        if kind in _MUTABLE:
            row = [_MUTABLE[kind]]
            self.unfilled.append((row, chain.from_iterable(value.items()) if kind is dict else value))
        elif kind in _IMMUTABLE:
            row = [_IMMUTABLE[kind], *map(self.item, value)]
        else:
            row = [_SINGLE, value]
        reference = self._references[id(value)] = [len(self.rows)]
        self.rows.append(row)
        return reference


def _check_depth(rows: list[list[Any]]) -> None:
    """Raises ValueError. Python hashes nested tuples recursively, without a limit of its own."""
    depths: dict[int, int] = {}
    for number, row in enumerate(rows):
        if row[0] in (_TUPLE, _FROZENSET):
            depths[number] = 1 + max((depths.get(one[0], 0) for one in row if type(one) is list), default=0)
            if depths[number] > CACHE_TUPLE_DEPTH_MAX:
                raise ValueError("tuples are nested too deeply")


def flatten(value: object) -> list[list[Any]]:
    """Raises ValueError or RecursionError if tuples are nested too deeply."""
    table = _Table()
    last = [_LIST, table.item(value)]
    while table.unfilled:
        row, items = table.unfilled.pop()
        row.extend(map(table.item, items))
    _check_depth(table.rows)
    return [*table.rows, last]


def rebuild(rows: list[list[Any]]) -> Any:
    """Rows that `flatten` did not make may raise any Exception."""
    _check_depth(rows)
    built: dict[int, Any] = {}

    def items_of(row: list[Any]) -> list[Any]:
        return [built[one[0]] if type(one) is list else one for one in row[1:]]

    for number, row in enumerate(rows):
        if row[0] == _SINGLE:
            built[number] = row[1]
        else:
            built[number] = _TYPES[row[0]](items_of(row) if row[0] in (_TUPLE, _FROZENSET) else ())
    for number, row in enumerate(rows):
        if row[0] == _LIST:
            built[number].extend(items_of(row))
        elif row[0] == _SET:
            built[number].update(items_of(row))
        elif row[0] == _DICT:
            items = items_of(row)
            built[number].update(zip(items[::2], items[1::2], strict=True))
    return built[len(rows) - 1][0]
