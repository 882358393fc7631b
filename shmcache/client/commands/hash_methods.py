"""Commands on hashes as methods, as `methods` has the others."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Annotated, Any

from ...errors import DataError
from ..requests.arguments import (
    Key,
    Moment,
    Seconds,
    Value,
    expiry_options,
    flags,
    key_list,
    milliseconds,
    seconds,
    unix_milliseconds,
    unix_seconds,
)
from ..requests.replies import Data, Result
from .base import Methods, Timeout


class HashMethods(Methods):
    """Hashes. As in redis-py, `name` is the hash and `key` is usually a field."""

    __slots__ = ()

    def hget(self, name: Key, key: Key, *, timeout: Timeout = None) -> Result[Data | None]:
        """Return the value of a field, or None."""
        return self._run(("HGET", name, key), timeout)

    def hset(
        self,
        name: Key,
        key: Key | None = None,
        value: Value | None = None,
        mapping: Mapping[Any, Value] | None = None,
        items: Iterable[Any] | None = None,
        *,
        timeout: Timeout = None,
    ) -> Result[int]:
        """Set fields and return the number of new ones. `items` is a flat list of fields and values."""
        return self._run(("HSET", name, *_pairs("hset", key, value, mapping, items)), timeout)

    def hsetnx(self, name: Key, key: Key, value: Value, *, timeout: Timeout = None) -> Result[int]:
        """Set a field if it does not exist. Return 1 if it was set, else 0."""
        return self._run(("HSETNX", name, key, value), timeout)

    def hmset(self, name: Key, mapping: Mapping[Any, Value], *, timeout: Timeout = None) -> Result[bool]:
        """Like `hset` with a mapping, but return True."""
        return self._run(("HMSET", name, *_pairs("hmset", None, None, mapping, None)), timeout)

    def hmget(self, name: Key, keys: Any, *args: Key, timeout: Timeout = None) -> Result[list[Data | None]]:
        """Return the values of the fields in order, with None for a missing field."""
        return self._run(("HMGET", name, *key_list(keys, args)), timeout)

    def hgetall(self, name: Key, *, timeout: Timeout = None) -> Result[dict[Data, Data]]:
        """Return a dict of all fields and values."""
        return self._run(("HGETALL", name), timeout)

    def hkeys(self, name: Key, *, timeout: Timeout = None) -> Result[list[Data]]:
        """Return a list of all fields."""
        return self._run(("HKEYS", name), timeout)

    def hvals(self, name: Key, *, timeout: Timeout = None) -> Result[list[Data]]:
        """Return a list of all values."""
        return self._run(("HVALS", name), timeout)

    def hlen(self, name: Key, *, timeout: Timeout = None) -> Result[int]:
        """Return the number of fields."""
        return self._run(("HLEN", name), timeout)

    def hexists(self, name: Key, key: Key, *, timeout: Timeout = None) -> Result[bool]:
        """Return whether the field exists."""
        return self._run(("HEXISTS", name, key), timeout)

    def hstrlen(self, name: Key, key: Key, *, timeout: Timeout = None) -> Result[int]:
        """Return the length of a field's value in bytes, or 0 for a missing field."""
        return self._run(("HSTRLEN", name, key), timeout)

    def hdel(self, name: Key, *keys: Key, timeout: Timeout = None) -> Result[int]:
        """Delete fields and return how many existed."""
        return self._run(("HDEL", name, *keys), timeout)

    def hincrby(self, name: Key, key: Key, amount: int = 1, *, timeout: Timeout = None) -> Result[int]:
        """Increment a field and return its new value."""
        return self._run(("HINCRBY", name, key, amount), timeout)

    def hincrbyfloat(self, name: Key, key: Key, amount: float = 1.0, *, timeout: Timeout = None) -> Result[float]:
        """Increment a field and return its new value as a float."""
        return self._run(("HINCRBYFLOAT", name, key, amount), timeout)

    def hrandfield(self, key: Key, count: int | None = None, withvalues: bool = False, *, timeout: Timeout = None) -> Annotated[Result[Data | None], {"count": list[Data]}]:
        """Return a random field or None; with `count`, a list.

        A negative `count` allows repeats. With `withvalues`, each field is followed by its value.
        """
        options = () if count is None else (count, *flags(withvalues=withvalues))
        return self._run(("HRANDFIELD", key, *options), timeout)

    def hscan(
        self,
        name: Key,
        cursor: int = 0,
        match: Key | None = None,
        count: int | None = None,
        no_values: bool | None = None,
        *,
        timeout: Timeout = None,
    ) -> Annotated[Result[tuple[int, dict[Data, Data]]], {"no_values": tuple[int, list[Data]]}]:
        """Return `(next cursor, dict)`, or `(next cursor, fields)` with `no_values`. See `scan`."""
        options = [*scan_options(match, count), *flags(novalues=bool(no_values))]
        return self._run_scan(("HSCAN", name, cursor, *options), timeout)

    # --- deadlines of fields ----------------------------------------------------------------------
    def hexpire(
        self, name: Key, seconds_left: Seconds, *fields: Key, nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False,
        timeout: Timeout = None,
    ) -> Result[list[int]]:  # fmt: skip
        """Set the TTL of fields in seconds.

        Return a code for each: 1 set, 2 deleted because the time has passed, 0 condition not met, -2 no such
        field.
        """
        return self._run(("HEXPIRE", name, seconds(seconds_left), *flags(nx=nx, xx=xx, gt=gt, lt=lt), *listed(fields)), timeout)

    def hpexpire(
        self, name: Key, ms_left: Seconds, *fields: Key, nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False,
        timeout: Timeout = None,
    ) -> Result[list[int]]:  # fmt: skip
        """Like `hexpire`, in milliseconds."""
        return self._run(("HPEXPIRE", name, milliseconds(ms_left), *flags(nx=nx, xx=xx, gt=gt, lt=lt), *listed(fields)), timeout)

    def hexpireat(
        self, name: Key, when: Moment, *fields: Key, nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False,
        timeout: Timeout = None,
    ) -> Result[list[int]]:  # fmt: skip
        """Like `hexpire`, at a Unix time in seconds or a datetime."""
        return self._run(("HEXPIREAT", name, unix_seconds(when), *flags(nx=nx, xx=xx, gt=gt, lt=lt), *listed(fields)), timeout)

    def hpexpireat(
        self, name: Key, when: Moment, *fields: Key, nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False,
        timeout: Timeout = None,
    ) -> Result[list[int]]:  # fmt: skip
        """Like `hexpire`, at a Unix time in milliseconds or a datetime."""
        return self._run(("HPEXPIREAT", name, unix_milliseconds(when), *flags(nx=nx, xx=xx, gt=gt, lt=lt), *listed(fields)), timeout)

    def httl(self, key: Key, *fields: Key, timeout: Timeout = None) -> Result[list[int]]:
        """Return each field's TTL in seconds, rounded up: -1 if it has none, -2 for a missing field."""
        return self._run(("HTTL", key, *listed(fields)), timeout)

    def hpttl(self, key: Key, *fields: Key, timeout: Timeout = None) -> Result[list[int]]:
        """Like `httl`, in milliseconds."""
        return self._run(("HPTTL", key, *listed(fields)), timeout)

    def hexpiretime(self, key: Key, *fields: Key, timeout: Timeout = None) -> Result[list[int]]:
        """Return each field's expiry time in Unix seconds: -1 if it has none, -2 for a missing field."""
        return self._run(("HEXPIRETIME", key, *listed(fields)), timeout)

    def hpexpiretime(self, key: Key, *fields: Key, timeout: Timeout = None) -> Result[list[int]]:
        """Like `hexpiretime`, in milliseconds."""
        return self._run(("HPEXPIRETIME", key, *listed(fields)), timeout)

    def hpersist(self, name: Key, *fields: Key, timeout: Timeout = None) -> Result[list[int]]:
        """Remove the TTL of fields. Return for each: 1 removed, -1 it had none, -2 no such field."""
        return self._run(("HPERSIST", name, *listed(fields)), timeout)

    def hgetdel(self, name: Key, *keys: Key, timeout: Timeout = None) -> Result[list[Data | None]]:
        """Delete fields and return a list of their values."""
        return self._run(("HGETDEL", name, *listed(keys)), timeout)

    def hgetex(
        self,
        name: Key,
        *keys: Key,
        ex: Seconds | None = None,
        px: Seconds | None = None,
        exat: Moment | None = None,
        pxat: Moment | None = None,
        persist: bool = False,
        timeout: Timeout = None,
    ) -> Result[list[Data | None]]:
        """Return a list of the fields' values, and change their TTL."""
        options = expiry_options(ex, px, exat, pxat) + flags(persist=persist)
        return self._run(("HGETEX", name, *options, *listed(keys)), timeout)

    def hsetex(
        self,
        name: Key,
        key: Key | None = None,
        value: Value | None = None,
        mapping: Mapping[Any, Value] | None = None,
        items: Iterable[Any] | None = None,
        ex: Seconds | None = None,
        px: Seconds | None = None,
        exat: Moment | None = None,
        pxat: Moment | None = None,
        data_persist_option: Any = None,
        keepttl: bool = False,
        *,
        timeout: Timeout = None,
    ) -> Result[int]:
        """Set fields with a TTL. Return 1 if they were set, else 0.

        `data_persist_option` is `FNX` (only if none of the fields exists) or `FXX` (only if all exist).
        `NX` and `XX` test the key instead.
        """
        condition = [] if data_persist_option is None else [getattr(data_persist_option, "value", data_persist_option)]
        pairs = _pairs("hsetex", key, value, mapping, items)
        options = [*condition, *expiry_options(ex, px, exat, pxat), *flags(keepttl=keepttl)]
        return self._run(("HSETEX", name, *options, "FIELDS", len(pairs) // 2, *pairs), timeout)


def _pairs(
    name: str, key: Key | None, value: Value | None, mapping: Mapping[Any, Value] | None, items: Iterable[Any] | None
) -> list[Any]:
    """Fields and values, flat. Raises DataError if there are none."""
    pairs = list(items or ())
    if key is not None:
        pairs += (key, value)
    for pair in (mapping or {}).items():
        pairs += pair
    if not pairs:
        raise DataError(f"{name!r} without fields")
    return pairs


def listed(fields: tuple[Key, ...]) -> list[Any]:
    """`FIELDS 2 a b`."""
    return ["FIELDS", len(fields), *fields]


def scan_options(match: Key | None, count: int | None) -> list[Any]:
    """`MATCH pattern COUNT n`, what was given of it."""
    options: list[Any] = []
    if match is not None:
        options += ("MATCH", match)
    if count is not None:
        options += ("COUNT", count)
    return options
