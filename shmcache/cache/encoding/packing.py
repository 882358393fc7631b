"""Everyday values as msgpack, so that they come back equal and with the same types.

A type that msgpack lacks is an array whose first item is an empty extension: its code names the type, the other
items are the value's fields. Nothing is packed inside of an extension, so depth costs neither copies nor stack.
"""

import sys
from collections.abc import Callable, Iterable, Sequence
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from importlib import import_module
from typing import Any, Final, NamedTuple
from uuid import UUID, SafeUUID
from zoneinfo import ZoneInfo

import msgpack

from ..._engine import (
    ARRAY_CODE,
    DATETIME_CODE,
    TIME_CODE,
    TUPLE_CODE,
    ValueUnpacker,
    encode_value,
    is_interrupt,
    pack_value,
)
from . import graphs


class Unpackable(Exception):
    """`item` has a type that only pickle can store."""

    def __init__(self, item: object) -> None:
        self.item = item


class NotATree(Unpackable):
    """`item` has shared references or cycles, or is nested too deeply: pickle or `pack_graph` can store it."""


class _Type(NamedTuple):
    code: int
    fields: Callable[[Any], Iterable[Any]]
    make: Callable[..., Any]
    """Takes the fields. `unpack` itself converts those of tuples, times and datetimes."""


class _Lent(NamedTuple):
    """The bytes of a large array, which are copied only into the finished value."""

    buffer: memoryview


def _is_numpys(dtype: Any) -> Any:
    return dtype.isbuiltin == 1 or dtype.type.__module__ == "numpy"


def is_plain_dtype(dtype: Any) -> bool:
    """Whether its text says all about a dtype."""
    is_known = _is_numpys(dtype) or (dtype.type.__module__ == "ml_dtypes" and dtype.isnative)
    return bool(dtype.kind in "biufcmMSU" and dtype.itemsize and dtype.metadata is None and is_known)


def dtype_text(dtype: Any) -> str:
    """The `str` of a dtype from another package does not identify it: float8_e5m2 has `<f1`."""
    return dtype.str if _is_numpys(dtype) else dtype.name  # type: ignore[no-any-return]


def dtype_of(text: str) -> Any:
    import numpy

    if text[0] not in "<>|":
        # The import registers its dtypes with numpy.
        import_module("ml_dtypes")
    return numpy.dtype(text)


def flat_array(data: Any, dtype: str) -> Any:
    """An ndarray that uses this buffer. `frombuffer` refuses dtypes with pointers."""
    import numpy

    return numpy.frombuffer(data, dtype if dtype[0] in "<>|" else dtype_of(dtype))


def _array_fields(array: Any) -> Iterable[Any]:
    if not is_plain_dtype(array.dtype):
        raise Unpackable(array)
    data = array.tobytes() if array.nbytes < _LENT_BYTES else _Lent(array.ravel().view("u1").data)
    return dtype_text(array.dtype), data, *array.shape


def _array(dtype: str, data: bytes | memoryview, *shape: int) -> Any:
    return flat_array(data, dtype).reshape(shape).copy()


def _zone_fields(zone: ZoneInfo) -> Iterable[Any]:
    try:
        # `ZoneInfo.from_file` takes any key, or none.
        ZoneInfo(zone.key)
    except (LookupError, TypeError, ValueError, OSError) as error:
        if is_interrupt(error):
            raise
        raise Unpackable(zone) from None
    return (zone.key,)


def _clock(value: datetime | time) -> Iterable[Any]:
    return value.hour, value.minute, value.second, value.microsecond, value.tzinfo


def _uuid(data: bytes) -> UUID:
    """As `UUID(bytes=data)`, whose argument handling takes longer than unpickling."""
    if type(data) is not bytes or len(data) != 16:
        raise ValueError("a UUID has 16 bytes")
    uuid = object.__new__(UUID)
    object.__setattr__(uuid, "int", int.from_bytes(data))
    object.__setattr__(uuid, "is_safe", _UNKNOWN_SAFETY)
    return uuid


_UNKNOWN_SAFETY: Final = SafeUUID.unknown
_TYPES: Final[dict[Any, _Type]] = {
    tuple: _Type(TUPLE_CODE, iter, tuple),
    set: _Type(101, iter, lambda *items: set(items)),
    frozenset: _Type(102, iter, lambda *items: frozenset(items)),
    int: _Type(
        103,
        lambda number: [number.to_bytes(number.bit_length() // 8 + 1, "little", signed=True)],
        lambda data: int.from_bytes(data, "little", signed=True),
    ),
    complex: _Type(104, lambda number: (number.real, number.imag), complex),
    Decimal: _Type(105, lambda number: [str(number)], Decimal),
    UUID: _Type(106, lambda uuid: [uuid.bytes], _uuid),
    date: _Type(107, lambda day: (day.year, day.month, day.day), date),
    time: _Type(TIME_CODE, lambda at: (at.fold, *_clock(at)), time),
    datetime: _Type(DATETIME_CODE, lambda at: (at.fold, at.year, at.month, at.day, *_clock(at)), datetime),
    timedelta: _Type(110, lambda span: (span.days, span.seconds, span.microseconds), timedelta),
    timezone: _Type(111, lambda zone: zone.__getinitargs__(), timezone),
    ZoneInfo: _Type(112, _zone_fields, ZoneInfo),
    "numpy array": _Type(ARRAY_CODE, _array_fields, _array),
    "numpy scalar": _Type(114, _array_fields, lambda *fields: _array(*fields)[()]),
}
_MAKERS: Final = {known.code: known.make for known in _TYPES.values()}
_BUILT_INTO_MSGPACK: Final = frozenset({str, bytearray, memoryview, msgpack.ExtType, msgpack.Timestamp})
_UINT64: Final = range(1 << 64)
_LENT_BYTES: Final = 64 << 10
_GRAPH_START: Final = b"\xc1"
"""No msgpack value starts with this byte, so a graph is a miss for earlier releases, never a wrong value."""


def _built_in(item: Any) -> bytes:
    if type(item) is msgpack.ExtType and item.code in _MAKERS and not item.data:
        raise Unpackable(item)
    try:
        packed: bytes = msgpack.packb(item, unicode_errors="surrogatepass")
    except (ValueError, BufferError):
        # A buffer with gaps.
        raise Unpackable(item) from None
    return packed


def _fields(item: object) -> bytes | memoryview | tuple[int, tuple[Any, ...]]:
    """What `pack_value` leaves to Python. Of str and int, those with surrogates and those beyond int64."""
    if type(item) in _BUILT_INTO_MSGPACK or (type(item) is int and item in _UINT64):
        return _built_in(item)
    known = _TYPES.get(type(item))
    if known is None and (numpy := sys.modules.get("numpy")):
        if type(item) is numpy.ndarray:
            known = _TYPES["numpy array"]
        elif isinstance(item, numpy.generic):
            known = _TYPES["numpy scalar"]
    if known is None:
        if type(item) is _Lent:
            return item.buffer
        raise Unpackable(item)
    return known.code, tuple(known.fields(item))


def _unpack_other(item: bytes) -> Any:
    """What `unpack` leaves to Python."""
    if item[:1] == _GRAPH_START and item[1:2] != _GRAPH_START:
        return graphs.rebuild(unpack(item, 1))
    return msgpack.unpackb(item, unicode_errors="surrogatepass")


def pack(value: object, *, expands: bool = True) -> bytes:
    """Raises Unpackable. `expands`: a shared part is packed each time it occurs, instead of raising NotATree."""
    if (packed := pack_value(value, _fields, getattr(sys.modules.get("numpy"), "ndarray", None), expands)) is None:
        raise NotATree(value)
    return packed


def stored(value: object, fresh_until_ms: int, tags: Sequence[tuple[bytes, bytes]], fingerprint: bytes | None) -> bytes:
    """The bytes that a cache stores for text, bytes or a value that `pack` takes. Raises Unpackable or DataError."""
    array_type = getattr(sys.modules.get("numpy"), "ndarray", None)
    if (data := encode_value(value, _fields, array_type, fresh_until_ms, tags, fingerprint)) is None:
        raise NotATree(value)
    return data


def pack_graph(value: object) -> bytes:
    """As `pack`, and parts that are shared come back shared. Raises Unpackable."""
    try:
        return _GRAPH_START + pack(graphs.flatten(value))
    except (ValueError, RecursionError):
        raise Unpackable(value) from None


unpack: Final = ValueUnpacker(_MAKERS, _unpack_other)
"""Bytes that `pack` did not make may raise any Exception, but run no code."""


def place_of(item: object, value: object) -> str:
    """Where an item is in a value, as `value[<key 0>][1]`. A dict's keys may be secrets, so they are numbered."""
    left: list[tuple[str, Any]] = [("value", value)]
    seen = set()
    while left:
        place, found = left.pop()
        if found is item:
            return place
        if type(found) in (dict, list, tuple) and id(found) not in seen:
            seen.add(id(found))
            form, inner = ("[<key {}>]", found.values()) if type(found) is dict else ("[{}]", found)
            left += [(place + form.format(at), one) for at, one in enumerate(inner)]
    return "a part of the value"
