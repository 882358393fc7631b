"""The commands as methods, with redis-py's names and arguments. They only build the command; `_run` is the
client's.

What `_run` returns decides what a method returns: the sync client the result, the asyncio client an awaitable
of it, a pipeline itself. `Result[...]` gives the result's type (docs/internals/client.md, Types). `timeout`
is seconds for this call (None: the client's).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

from ...errors import DataError
from ..requests.arguments import (
    Key,
    Moment,
    Seconds,
    Value,
    comparison,
    expiry_options,
    flags,
    key_list,
    milliseconds,
    seconds,
    unix_milliseconds,
    unix_seconds,
)
from ..requests.blocking_commands.waiting import WAITING
from ..requests.cursors import CURSOR_AT
from ..requests.replies import Data, Result
from .base import Timeout
from .bit_methods import BitMethods
from .geo_methods import GeoMethods
from .hash_methods import HashMethods
from .list_methods import ListMethods
from .script_methods import ScriptMethods
from .set_methods import SetMethods
from .stream_methods import StreamMethods
from .value_methods import ValueMethods
from .zset_methods import ZsetMethods


class CommandMethods(BitMethods, GeoMethods, HashMethods, ListMethods, ScriptMethods, SetMethods, StreamMethods, ValueMethods, ZsetMethods):
    """Strings, keys and expiry."""

    __slots__ = ()

    def _run_waiting(self, args: tuple[Any, ...]) -> Any:
        """Run a command that waits for an element, which says itself how long."""
        return self._run(args)

    def execute_command(self, *args: Any, timeout: Timeout = None) -> Result[Any]:
        """Run any command by name, as in `execute_command("SET", "k", 1)`. The result is that of
        its method.
        """
        if not args:
            raise DataError("execute_command needs a command")
        name = args[0].decode() if isinstance(args[0], bytes) else str(args[0])
        if name.upper() in WAITING and len(args) > 2:
            return self._run_waiting((name.upper(), *args[1:]))
        run = self._run_scan if name.upper() in CURSOR_AT else self._run
        return run((name.upper(), *args[1:]), timeout)

    # --- strings ---------------------------------------------------------------------------------
    def get(self, name: Key, *, timeout: Timeout = None) -> Result[Data | None]:
        """Return the value, or None if the key does not exist."""
        return self._run(("GET", name), timeout)

    def set(
        self,
        name: Key,
        value: Value,
        ex: Seconds | None = None,
        px: Seconds | None = None,
        nx: bool = False,
        xx: bool = False,
        keepttl: bool = False,
        get: bool = False,
        exat: Moment | None = None,
        pxat: Moment | None = None,
        ifeq: Value | None = None,
        ifne: Value | None = None,
        ifdeq: Value | None = None,
        ifdne: Value | None = None,
        *,
        timeout: Timeout = None,
    ) -> Annotated[Result[bool | None], {"get": Data | None}]:
        """Set a value. Return True, or None if a condition prevented it.

        With `get`, return the old value or None. `ex` and `px` are a TTL in seconds or milliseconds; `exat`
        and `pxat` are Unix times. `ifdeq` and `ifdne` compare with the result of `digest`.
        """
        if ex is px is exat is pxat is ifeq is ifne is ifdeq is ifdne is None and not (nx or xx or keepttl or get):
            return self._run(("SET", name, value), timeout)
        options = expiry_options(ex, px, exat, pxat) + flags(nx=nx, xx=xx, keepttl=keepttl, get=get)
        return self._run(("SET", name, value, *options, *comparison(ifeq, ifne, ifdeq, ifdne)), timeout)

    def delex(
        self, name: Key, ifeq: Value | None = None, ifne: Value | None = None, ifdeq: Value | None = None, ifdne: Value | None = None,
        *, timeout: Timeout = None,
    ) -> Result[int]:  # fmt: skip
        """Delete the key if its value equals `ifeq`, or differs from `ifne`. Return 1 or 0.

        `ifdeq` and `ifdne` compare with the result of `digest`.
        """
        return self._run(("DELEX", name, *comparison(ifeq, ifne, ifdeq, ifdne)), timeout)

    def delifeq(self, name: Key, value: Value, *, timeout: Timeout = None) -> Result[int]:
        """Delete the key if it has this value. Return 1 or 0."""
        return self._run(("DELIFEQ", name, value), timeout)

    def digest(self, name: Key, *, timeout: Timeout = None) -> Result[Data | None]:
        """Return the XXH3 hash of a value as 16 hexadecimal digits, or None."""
        return self._run(("DIGEST", name), timeout)

    def setnx(self, name: Key, value: Value, *, timeout: Timeout = None) -> Result[bool]:
        """Set a value if the key does not exist. Return whether it was set."""
        return self._run(("SETNX", name, value), timeout)

    def setex(self, name: Key, time: Seconds, value: Value, *, timeout: Timeout = None) -> Result[bool]:
        """Set a value with a TTL in seconds. Return True."""
        return self._run(("SETEX", name, seconds(time), value), timeout)

    def psetex(self, name: Key, time_ms: Seconds, value: Value, *, timeout: Timeout = None) -> Result[bool]:
        """Set a value with a TTL in milliseconds. Return True."""
        return self._run(("PSETEX", name, milliseconds(time_ms), value), timeout)

    def getset(self, name: Key, value: Value, *, timeout: Timeout = None) -> Result[Data | None]:
        """Set a value and return the old one, or None."""
        return self._run(("GETSET", name, value), timeout)

    def getdel(self, name: Key, *, timeout: Timeout = None) -> Result[Data | None]:
        """Delete the key and return its value, or None."""
        return self._run(("GETDEL", name), timeout)

    def getex(
        self,
        name: Key,
        ex: Seconds | None = None,
        px: Seconds | None = None,
        exat: Moment | None = None,
        pxat: Moment | None = None,
        persist: bool = False,
        *,
        timeout: Timeout = None,
    ) -> Result[Data | None]:
        """Return the value or None, and change its TTL."""
        options = expiry_options(ex, px, exat, pxat) + flags(persist=persist)
        return self._run(("GETEX", name, *options), timeout)

    def mget(self, keys: Any, *args: Key, timeout: Timeout = None) -> Result[list[Data | None]]:
        """Return the values in the keys' order, with None for a missing key. Atomic within a replica set."""
        return self._run(("MGET", *key_list(keys, args)), timeout)

    def mset(self, mapping: Mapping[Any, Value], *, timeout: Timeout = None) -> Result[bool]:
        """Set several values, atomically within a replica set. Return True."""
        return self._run(("MSET", *_pairs(mapping)), timeout)

    def msetnx(self, mapping: Mapping[Any, Value], *, timeout: Timeout = None) -> Result[bool]:
        """Set several values atomically if none of the keys exists. Return whether they were set."""
        return self._run(("MSETNX", *_pairs(mapping)), timeout)

    def msetex(
        self, mapping: Mapping[Any, Value], data_persist_option: Any = None, ex: Seconds | None = None, px: Seconds | None = None,
        exat: Moment | None = None, pxat: Moment | None = None, keepttl: bool = False, *, timeout: Timeout = None,
    ) -> Result[int]:  # fmt: skip
        """Set several values atomically, with a TTL. Return 1 if they were set, else 0.

        `data_persist_option` is `NX` (only if none of the keys exists) or `XX` (only if all exist).
        """
        condition = [] if data_persist_option is None else [getattr(data_persist_option, "value", data_persist_option)]
        options = [*condition, *expiry_options(ex, px, exat, pxat), *flags(keepttl=keepttl)]
        return self._run(("MSETEX", len(mapping), *_pairs(mapping), *options), timeout)

    def incr(self, name: Key, amount: int = 1, *, timeout: Timeout = None) -> Result[int]:
        """Increment a counter and return its new value."""
        return self._run(("INCRBY", name, amount), timeout)

    def incrby(self, name: Key, amount: int = 1, *, timeout: Timeout = None) -> Result[int]:
        """The same as `incr`."""
        return self._run(("INCRBY", name, amount), timeout)

    def decr(self, name: Key, amount: int = 1, *, timeout: Timeout = None) -> Result[int]:
        """Decrement a counter and return its new value."""
        return self._run(("DECRBY", name, amount), timeout)

    def decrby(self, name: Key, amount: int = 1, *, timeout: Timeout = None) -> Result[int]:
        """The same as `decr`."""
        return self._run(("DECRBY", name, amount), timeout)

    def incrbyfloat(self, name: Key, amount: float = 1.0, *, timeout: Timeout = None) -> Result[float]:
        """Increment a number and return its new value as a float."""
        return self._run(("INCRBYFLOAT", name, amount), timeout)

    def increx(
        self, name: Key, *, byfloat: float | None = None, byint: int | None = None, lbound: float | None = None, ubound: float | None = None,
        saturate: bool = False, ex: Seconds | None = None, px: Seconds | None = None, exat: Moment | None = None, pxat: Moment | None = None,
        persist: bool = False, enx: bool = False, timeout: Timeout = None,
    ) -> Result[list[Any]]:  # fmt: skip
        """Increment a number and set its TTL. Return `[value, applied increment]`: ints, or floats with `byfloat`.

        A result outside `lbound` and `ubound` changes nothing, unless `saturate` stores the bound instead.
        With `enx`, a key that has a TTL keeps it.
        """
        numbers = (("BYFLOAT", byfloat), ("BYINT", byint), ("LBOUND", lbound), ("UBOUND", ubound))
        options = [word for option in numbers if option[1] is not None for word in option]
        options += expiry_options(ex, px, exat, pxat) + flags(saturate=saturate, persist=persist, enx=enx)
        return self._run(("INCREX", name, *options), timeout)

    def append(self, key: Key, value: Value, *, timeout: Timeout = None) -> Result[int]:
        """Append to a value and return its new length in bytes."""
        return self._run(("APPEND", key, value), timeout)

    def strlen(self, name: Key, *, timeout: Timeout = None) -> Result[int]:
        """Return the length in bytes, or 0 for a missing key."""
        return self._run(("STRLEN", name), timeout)

    def getrange(self, key: Key, start: int, end: int, *, timeout: Timeout = None) -> Result[Data]:
        """Return the bytes from `start` to `end`, inclusive. A negative offset counts from the end."""
        return self._run(("GETRANGE", key, start, end), timeout)

    def setrange(self, name: Key, offset: int, value: Value, *, timeout: Timeout = None) -> Result[int]:
        """Overwrite bytes from `offset` on. Return the new length."""
        return self._run(("SETRANGE", name, offset, value), timeout)

    # --- compare and set --------------------------------------------------------------------------
    def get_stamped(self, name: Key, *, timeout: Timeout = None) -> Result[tuple[Data, int] | None]:
        """Return `(value, stamp)`, or None. The stamp is a version that grows with every write of the key."""
        return self._run(("GETSTAMP", name), timeout)

    def set_if_stamp(
        self,
        name: Key,
        value: Value,
        stamp: int,
        ex: Seconds | None = None,
        px: Seconds | None = None,
        keepttl: bool = False,
        exat: Moment | None = None,
        pxat: Moment | None = None,
        *,
        timeout: Timeout = None,
    ) -> Result[bool | None]:
        """Compare-and-set: write only if the key still has this stamp (0: does not exist).

        Return True or None.
        """
        options = expiry_options(ex, px, exat, pxat) + flags(keepttl=keepttl)
        return self._run(("SET", name, value, "IFSTAMP", stamp, *options), timeout)

    # --- expiry -----------------------------------------------------------------------------------
    def expire(
        self,
        name: Key,
        time: Seconds,
        nx: bool = False,
        xx: bool = False,
        gt: bool = False,
        lt: bool = False,
        *,
        timeout: Timeout = None,
    ) -> Result[bool]:
        """Set the TTL in seconds. Return whether it was set."""
        return self._run(("EXPIRE", name, seconds(time), *flags(nx=nx, xx=xx, gt=gt, lt=lt)), timeout)

    def pexpire(
        self,
        name: Key,
        time: Seconds,
        nx: bool = False,
        xx: bool = False,
        gt: bool = False,
        lt: bool = False,
        *,
        timeout: Timeout = None,
    ) -> Result[bool]:
        """Like `expire`, in milliseconds."""
        return self._run(("PEXPIRE", name, milliseconds(time), *flags(nx=nx, xx=xx, gt=gt, lt=lt)), timeout)

    def expireat(
        self, name: Key, when: Moment, nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False,
        *, timeout: Timeout = None,
    ) -> Result[bool]:  # fmt: skip
        """Like `expire`, at a Unix time in seconds or a datetime."""
        return self._run(("EXPIREAT", name, unix_seconds(when), *flags(nx=nx, xx=xx, gt=gt, lt=lt)), timeout)

    def pexpireat(
        self, name: Key, when: Moment, nx: bool = False, xx: bool = False, gt: bool = False, lt: bool = False,
        *, timeout: Timeout = None,
    ) -> Result[bool]:  # fmt: skip
        """Like `expire`, at a Unix time in milliseconds or a datetime."""
        options = flags(nx=nx, xx=xx, gt=gt, lt=lt)
        return self._run(("PEXPIREAT", name, unix_milliseconds(when), *options), timeout)

    def expiretime(self, key: Key, *, timeout: Timeout = None) -> Result[int]:
        """Return the expiry time in Unix seconds: -1 if there is none, -2 for a missing key."""
        return self._run(("EXPIRETIME", key), timeout)

    def pexpiretime(self, key: Key, *, timeout: Timeout = None) -> Result[int]:
        """Like `expiretime`, in milliseconds."""
        return self._run(("PEXPIRETIME", key), timeout)

    def ttl(self, name: Key, *, timeout: Timeout = None) -> Result[int]:
        """Return the TTL in seconds: -1 if there is none, -2 for a missing key."""
        return self._run(("TTL", name), timeout)

    def pttl(self, name: Key, *, timeout: Timeout = None) -> Result[int]:
        """Like `ttl`, in milliseconds."""
        return self._run(("PTTL", name), timeout)

    def persist(self, name: Key, *, timeout: Timeout = None) -> Result[bool]:
        """Remove the TTL. Return whether there was one."""
        return self._run(("PERSIST", name), timeout)

    # --- keys -------------------------------------------------------------------------------------
    def delete(self, *names: Key, timeout: Timeout = None) -> Result[int]:
        """Delete keys and return how many existed."""
        return self._run(("DEL", *names), timeout)

    def unlink(self, *names: Key, timeout: Timeout = None) -> Result[int]:
        """The same as `delete`."""
        return self._run(("UNLINK", *names), timeout)

    def exists(self, *names: Key, timeout: Timeout = None) -> Result[int]:
        """Return how many of the keys exist. A repeated key counts each time."""
        return self._run(("EXISTS", *names), timeout)

    def touch(self, *args: Key, timeout: Timeout = None) -> Result[int]:
        """Mark keys as recently used. Return how many exist."""
        return self._run(("TOUCH", *args), timeout)

    def type(self, name: Key, *, timeout: Timeout = None) -> Result[Data]:
        """Return the key's type, such as `string` or `hash`, or `none` for a missing key."""
        return self._run(("TYPE", name), timeout)

    def _run_scan(self, args: tuple[Any, ...], timeout: Timeout) -> Any:
        """Run a command that has a cursor (cursors.py)."""
        return self._run(args, timeout)

    def scan(
        self,
        cursor: int = 0,
        match: Key | None = None,
        count: int | None = None,
        _type: str | None = None,
        *,
        timeout: Timeout = None,
    ) -> Result[tuple[int, list[Data]]]:
        """Return `(next cursor, keys)`. A scan starts and ends with cursor 0.

        A key that exists during the whole scan is returned at least once.
        """
        return self._run_scan(scan_args(cursor, match, count, _type), timeout)

    def keys(self, pattern: Key = "*", *, timeout: Timeout = None) -> Result[list[Data]]:
        """Return a list of all keys that match a glob pattern."""
        return self._run(("KEYS", pattern), timeout)

    def randomkey(self, *, timeout: Timeout = None) -> Result[Data | None]:
        """Return a random key, or None if there are no keys."""
        return self._run(("RANDOMKEY",), timeout)

    def rename(self, src: Key, dst: Key, *, timeout: Timeout = None) -> Result[bool]:
        """Rename a key, replacing `dst`. Return True."""
        return self._run(("RENAME", src, dst), timeout)

    def renamenx(self, src: Key, dst: Key, *, timeout: Timeout = None) -> Result[bool]:
        """Rename a key if `dst` does not exist. Return whether it was renamed."""
        return self._run(("RENAMENX", src, dst), timeout)

    def copy(
        self, source: Key, destination: Key, destination_db: int | None = None, replace: bool = False,
        *, timeout: Timeout = None,
    ) -> Result[bool]:  # fmt: skip
        """Copy a key. Return whether it was copied."""
        options: list[Any] = [] if destination_db is None else ["DB", destination_db]
        return self._run(("COPY", source, destination, *options, *flags(replace=replace)), timeout)

    def move(self, name: Key, db: int, *, timeout: Timeout = None) -> Result[bool]:
        """Move a key to another database, unless it exists there. Return whether it was moved."""
        return self._run(("MOVE", name, db), timeout)

    def object(self, infotype: str, key: Key, *, timeout: Timeout = None) -> Result[Data | int | None]:
        """Return a property of a key: `encoding`, `refcount`, `idletime` or `freq`."""
        return self._run(("OBJECT", infotype, key), timeout)

    # --- server -----------------------------------------------------------------------------------
    def dbsize(self, *, timeout: Timeout = None) -> Result[int]:
        """Return the number of keys in the client's database."""
        return self._run(("DBSIZE",), timeout)

    def flushall(self, asynchronous: bool = False, *, timeout: Timeout = None) -> Result[bool]:
        """Delete all keys of all databases. Return True."""
        return self._run(("FLUSHALL", *flags(**{"async": asynchronous})), timeout)

    def flushdb(self, asynchronous: bool = False, *, timeout: Timeout = None) -> Result[bool]:
        """Delete all keys of this client's database. Return True."""
        return self._run(("FLUSHDB", "ASYNC") if asynchronous else ("FLUSHDB",), timeout)

    def ping(self, message: Value | None = None, *, timeout: Timeout = None) -> Annotated[Result[bool], {"message": Data}]:
        """Return True, or `message` if it is given."""
        return self._run(("PING",) if message is None else ("PING", message), timeout)

    def echo(self, value: Value, *, timeout: Timeout = None) -> Result[Data]:
        """Return `value`."""
        return self._run(("ECHO", value), timeout)

    def time(self, *, timeout: Timeout = None) -> Result[tuple[int, int]]:
        """Return the server's clock as `(Unix seconds, microseconds)`."""
        return self._run(("TIME",), timeout)

    def info(self, section: str | None = None, *args: str, timeout: Timeout = None) -> Result[dict[str, Any]]:
        """Return a dict of server statistics. Counters are summed over the shards."""
        return self._run(("INFO", *(() if section is None else (section,)), *args), timeout)


def _pairs(mapping: Mapping[Any, Value]) -> list[Any]:
    return [part for pair in mapping.items() for part in pair]


def scan_args(cursor: int, match: Key | None, count: int | None, kind: str | None) -> tuple[Any, ...]:
    args: list[Any] = ["SCAN", cursor]
    if match is not None:
        args += ("MATCH", match)
    if count is not None:
        args += ("COUNT", count)
    if kind is not None:
        args += ("TYPE", kind)
    return tuple(args)
