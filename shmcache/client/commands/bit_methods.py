"""Strings as bitmaps, as fields of integers and as HyperLogLogs: commands as methods, with redis-py's names, arguments and results."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Self

from ...errors import DataError
from ..requests.arguments import Key, Value
from ..requests.replies import Data, Result
from .base import Methods, Timeout


class BitMethods(Methods):
    """Bitmaps and HyperLogLog."""

    __slots__ = ()

    def getbit(self, name: Key, offset: int, *, timeout: Timeout = None) -> Result[int]:
        """Return the bit at `offset`, or 0 beyond the end of the value."""
        return self._run(("GETBIT", name, offset), timeout)

    def setbit(self, name: Key, offset: int, value: int, *, timeout: Timeout = None) -> Result[int]:
        """Set the bit at `offset` and return its old value."""
        return self._run(("SETBIT", name, offset, int(bool(value))), timeout)

    def bitcount(
        self, key: Key, start: int | None = None, end: int | None = None, mode: str | None = None, *, timeout: Timeout = None
    ) -> Result[int]:
        """Count the set bits from byte `start` to `end`, inclusive. With `mode="BIT"`, these are
        bit offsets.
        """
        if (start is None) != (end is None):
            raise DataError("Both start and end must be specified")
        return self._run(("BITCOUNT", key, *_given(start, end, mode)), timeout)

    def bitpos(
        self, key: Key, bit: int, start: int | None = None, end: int | None = None, mode: str | None = None, *, timeout: Timeout = None
    ) -> Result[int]:
        """Return the position of the first bit that equals `bit`, or -1."""
        if bit not in (0, 1):
            raise DataError("bit must be 0 or 1")
        if start is None and end is not None:
            raise DataError("start argument is not set, when end is specified")
        return self._run(("BITPOS", key, bit, *_given(start, end, mode)), timeout)

    def bitop(self, operation: str, dest: Key, *keys: Key, timeout: Timeout = None) -> Result[int]:
        """Store the AND, OR, XOR, NOT, DIFF, DIFF1, ANDOR or ONE of the values in `dest`. Return its length."""
        return self._run(("BITOP", operation, dest, *keys), timeout)

    def bitfield(self, key: Key, default_overflow: str | None = None) -> BitFieldOperation[Result[list[int | None]]]:
        """Return a `BitFieldOperation`, which collects operations on the integers in a value."""
        return BitFieldOperation(self, key, default_overflow)

    def bitfield_ro(
        self, key: Key, encoding: str, offset: int | str, items: Sequence[tuple[str, int | str]] | None = None, *, timeout: Timeout = None
    ) -> Result[list[int]]:
        """Return a list of integers from a value. `items` holds further `(encoding, offset)` pairs."""
        places = [(encoding, offset), *(items or ())]
        return self._run(("BITFIELD_RO", key, *(part for place in places for part in ("GET", *place))), timeout)

    def lcs(
        self,
        key1: Key,
        key2: Key,
        len: bool = False,
        idx: bool = False,
        minmatchlen: int = 0,
        withmatchlen: bool = False,
        *,
        timeout: Timeout = None,
    ) -> Annotated[Result[Data], {"len": int, "idx": list[Any]}]:
        """Return the longest common subsequence of two values; with `len` its length, with `idx` its
        positions.
        """
        options: list[Any] = [*(("LEN",) if len else ()), *(("IDX",) if idx else ())]
        if minmatchlen:
            options += ("MINMATCHLEN", minmatchlen)
        if withmatchlen:
            options.append("WITHMATCHLEN")
        return self._run(("LCS", key1, key2, *options), timeout)

    def substr(self, name: Key, start: int, end: int = -1, *, timeout: Timeout = None) -> Result[Data]:
        """The old name of `getrange`."""
        return self._run(("SUBSTR", name, start, end), timeout)

    def pfadd(self, name: Key, *values: Value, timeout: Timeout = None) -> Result[int]:
        """Add elements to a HyperLogLog. Return 1 if its estimate may have changed, else 0."""
        return self._run(("PFADD", name, *values), timeout)

    def pfcount(self, *sources: Key, timeout: Timeout = None) -> Result[int]:
        """Estimate the number of distinct elements in the union of the HyperLogLogs."""
        return self._run(("PFCOUNT", *sources), timeout)

    def pfmerge(self, dest: Key, *sources: Key, timeout: Timeout = None) -> Result[bool]:
        """Merge HyperLogLogs into `dest`. Return True."""
        return self._run(("PFMERGE", dest, *sources), timeout)


class BitFieldOperation[Executed]:
    """The operations of one BITFIELD command, from `Client.bitfield`. Calls can be chained."""

    def __init__(self, client: BitMethods, key: Key, default_overflow: str | None = None) -> None:
        self._client, self._key, self._default_overflow = client, key, default_overflow
        self.reset()

    def reset(self) -> None:
        """Discard the collected operations."""
        self.operations: list[tuple[Any, ...]] = []
        self._last_overflow = "WRAP"
        if self._default_overflow is not None:
            self.overflow(self._default_overflow)

    def overflow(self, overflow: str) -> Self:
        """Set how later increments handle an overflow: WRAP, SAT or FAIL."""
        if overflow.upper() != self._last_overflow:
            self._last_overflow = overflow.upper()
            self.operations.append(("OVERFLOW", self._last_overflow))
        return self

    def incrby(self, fmt: str, offset: int | str, increment: int, overflow: str | None = None) -> Self:
        """Increment an integer.

        `fmt` is its type, such as `u8`; `offset` is in bits, or `#n` for the n-th integer.
        """
        if overflow is not None:
            self.overflow(overflow)
        self.operations.append(("INCRBY", fmt, offset, increment))
        return self

    def get(self, fmt: str, offset: int | str) -> Self:
        """Read an integer."""
        self.operations.append(("GET", fmt, offset))
        return self

    def set(self, fmt: str, offset: int | str, value: int) -> Self:
        """Write an integer."""
        self.operations.append(("SET", fmt, offset, value))
        return self

    def execute(self) -> Executed:
        """Send the command and return one integer for each `get`, `set` and `incrby`.

        The result of `set` is the old value. An increment that FAIL prevented gives None.
        """
        args = ("BITFIELD", self._key, *(part for operation in self.operations for part in operation))
        self.reset()
        return self._client._run(args)  # type: ignore[no-any-return]


def _given(*options: Any) -> list[Any]:
    return [option for option in options if option is not None]
