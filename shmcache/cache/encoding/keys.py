"""Tuple and UUID keys as bytes, and stored keys as Python values. No I/O."""

from datetime import date, datetime, time, timedelta
from decimal import Decimal
from numbers import Integral
from typing import Any, Final
from uuid import UUID

from ...errors import DataError
from ...limits import CACHE_KEY_DEPTH_MAX
from ...protocol.interrupts import suppress_errors
from . import packing

PACKED_START: Final = b"\xc1"
"""No UTF-8 text starts with this byte, so no str or int key equals a packed one."""
_AS_THEY_ARE: Final = frozenset({type(None), bool, float, Decimal, date, time, datetime, timedelta})


def _normalized(part: object, depth: int) -> Any:
    """The same value with an exact built-in type, so that a named tuple equals a plain one."""
    if type(part) in _AS_THEY_ARE:
        return part
    if isinstance(part, str):
        return str.__str__(part)
    if isinstance(part, bytes):
        return bytes(part)
    if isinstance(part, Integral):
        return int(part)
    if isinstance(part, UUID):
        return UUID(int=part.int)
    if not isinstance(part, tuple):
        raise DataError(
            "a tuple key can contain only str, bytes, numbers, None, UUIDs and dates, not "
            f"{type(part).__name__}"
        )
    if depth == CACHE_KEY_DEPTH_MAX:
        raise DataError(f"a key can have at most {CACHE_KEY_DEPTH_MAX} levels of tuples")
    return tuple([_normalized(one, depth + 1) for one in part])


def packed_key(key: tuple[Any, ...] | UUID) -> bytes:
    """Raises DataError."""
    try:
        return PACKED_START + packing.pack(_normalized(key, 0))
    except packing.Unpackable as error:
        raise DataError(f"a key cannot contain a {type(error.item).__name__}") from None


def key_from(name: bytes) -> Any:
    """A key that leads to this name. An int key comes back as its digits, and UTF-8 bytes as a str."""
    if name.startswith(PACKED_START):
        with suppress_errors():
            if isinstance(key := packing.unpack(name[1:]), tuple | UUID) and packed_key(key) == name:
                return key
    try:
        return name.decode("utf-8", "surrogatepass")
    except UnicodeDecodeError:
        return name
