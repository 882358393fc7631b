"""Commands on values of every kind as methods: SORT, DUMP, RESTORE, what a key takes, its stamp. redis-py's names, arguments and results."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any

from ...errors import DataError
from ..requests.arguments import Key, Seconds, Value, flags, milliseconds
from ..requests.replies import Data, Result
from .base import Methods, Timeout


class ValueMethods(Methods):
    """Sorting, serialization and inspection of keys."""

    __slots__ = ()

    def sort(
        self,
        name: Key,
        start: int | None = None,
        num: int | None = None,
        by: Key | None = None,
        get: Key | Sequence[Key] | None = None,
        desc: bool = False,
        alpha: bool = False,
        store: Key | None = None,
        groups: bool = False,
        *,
        timeout: Timeout = None,
    ) -> Annotated[Result[list[Data]], {"store": int, "get": list[Data | None]}]:
        """Return the sorted elements of a list, set or sorted set; with `store`, store them and return their
        number.

        `by` and `get` are patterns: `*` is replaced by the element, `key->field` names a hash field, and `#`
        is the element itself. `groups` is not supported.
        """
        wanted = _get_list(get)
        options = _sort_options(start, num, by, wanted, desc, alpha)
        if store is not None:
            options += ("STORE", store)
        if groups:
            raise DataError("groups is not supported: split the result into groups of one value for each pattern")
        return self._run(("SORT", name, *options), timeout)

    def sort_ro(
        self,
        key: Key,
        start: int | None = None,
        num: int | None = None,
        by: Key | None = None,
        get: Sequence[Key] | None = None,
        desc: bool = False,
        alpha: bool = False,
        *,
        timeout: Timeout = None,
    ) -> Annotated[Result[list[Data]], {"get": list[Data | None]}]:
        """Like `sort` without `store`. It also works on a replica."""
        return self._run(("SORT_RO", key, *_sort_options(start, num, by, _get_list(get), desc, alpha)), timeout)

    def dump(self, name: Key, *, timeout: Timeout = None) -> Result[bytes | None]:
        """Serialize a value for `restore`, here or in Redis. Return None for a missing key."""
        return self._run(("DUMP", name), timeout)

    def restore(
        self,
        name: Key,
        ttl: Seconds,
        value: Value,
        replace: bool = False,
        absttl: bool = False,
        idletime: int | None = None,
        frequency: int | None = None,
        *,
        timeout: Timeout = None,
    ) -> Result[Data]:
        """Create a key from a dump and return `b"OK"`.

        Raise ResponseError (BUSYKEY) if it exists, unless `replace`. `ttl` is in milliseconds (0: no expiry),
        or a Unix time in milliseconds with `absttl`.
        """
        options: list[Any] = flags(replace=replace, absttl=absttl)
        if idletime is not None:
            options += ("IDLETIME", idletime)
        if frequency is not None:
            options += ("FREQ", frequency)
        return self._run(("RESTORE", name, milliseconds(ttl), value, *options), timeout)

    def memory_usage(self, key: Key, samples: int | None = None, *, timeout: Timeout = None) -> Result[int | None]:
        """Return the bytes that a key uses, or None.

        `samples` has no effect, because the size is exact.
        """
        options = () if samples is None else ("SAMPLES", samples)
        return self._run(("MEMORY", "USAGE", key, *options), timeout)

    def key_stamp(self, name: Key, *, timeout: Timeout = None) -> Result[int]:
        """Return the stamp (version) of a key of any type, or 0 for a missing key. It grows with
        every write.
        """
        return self._run(("KEYSTAMP", name), timeout)


def _get_list(get: Key | Sequence[Key] | None) -> list[Any]:
    if get is None:
        return []
    return [get] if isinstance(get, str | bytes | int | memoryview | bytearray) else list(get)


def _sort_options(start: int | None, num: int | None, by: Key | None, get: list[Any], desc: bool, alpha: bool) -> list[Any]:
    if (start is None) != (num is None):
        raise DataError("``start`` and ``num`` must both be specified")
    options: list[Any] = []
    if by is not None:
        options += ("BY", by)
    if start is not None:
        options += ("LIMIT", start, num)
    for pattern in get:
        options += ("GET", pattern)
    return options + flags(desc=desc, alpha=alpha)
