"""Commands on sets as methods, as `methods` has the others. The keys of one command share a slot."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any

from ..requests.arguments import Key, Value, key_list
from ..requests.replies import Data, Result
from .base import Methods, Timeout
from .hash_methods import scan_options


class SetMethods(Methods):
    """Sets."""

    __slots__ = ()

    def sadd(self, name: Key, *values: Value, timeout: Timeout = None) -> Result[int]:
        """Add members and return the number of new ones."""
        return self._run(("SADD", name, *values), timeout)

    def srem(self, name: Key, *values: Value, timeout: Timeout = None) -> Result[int]:
        """Remove members and return how many existed."""
        return self._run(("SREM", name, *values), timeout)

    def scard(self, name: Key, *, timeout: Timeout = None) -> Result[int]:
        """Return the number of members."""
        return self._run(("SCARD", name), timeout)

    def sismember(self, name: Key, value: Value, *, timeout: Timeout = None) -> Result[int]:
        """Return 1 if `value` is a member, else 0."""
        return self._run(("SISMEMBER", name, value), timeout)

    def smismember(self, name: Key, values: Any, *args: Value, timeout: Timeout = None) -> Result[list[int]]:
        """Return a list with 1 or 0 for each value."""
        return self._run(("SMISMEMBER", name, *key_list(values, args)), timeout)

    def smembers(self, name: Key, *, timeout: Timeout = None) -> Result[set[Data]]:
        """Return a set of all members."""
        return self._run(("SMEMBERS", name), timeout)

    def spop(self, name: Key, count: int | None = None, *, timeout: Timeout = None) -> Annotated[Result[Data | None], {"count": list[Data]}]:
        """Remove and return a random member or None; with `count`, a list."""
        return self._run(("SPOP", name) if count is None else ("SPOP", name, count), timeout)

    def srandmember(self, name: Key, number: int | None = None, *, timeout: Timeout = None) -> Annotated[Result[Data | None], {"number": list[Data]}]:
        """Return a random member or None; with `number`, a list. A negative `number` allows repeats."""
        return self._run(("SRANDMEMBER", name) if number is None else ("SRANDMEMBER", name, number), timeout)

    def smove(self, src: Key, dst: Key, value: Value, *, timeout: Timeout = None) -> Result[bool]:
        """Move a member from `src` to `dst`. Return whether it was in `src`."""
        return self._run(("SMOVE", src, dst, value), timeout)

    def sscan(
        self, name: Key, cursor: int = 0, match: Key | None = None, count: int | None = None, *, timeout: Timeout = None
    ) -> Result[tuple[int, list[Data]]]:
        """Return `(next cursor, members)`. See `scan`."""
        return self._run_scan(("SSCAN", name, cursor, *scan_options(match, count)), timeout)

    def sinter(self, keys: Any, *args: Key, timeout: Timeout = None) -> Result[set[Data]]:
        """Return the intersection as a set."""
        return self._run(("SINTER", *key_list(keys, args)), timeout)

    def sintercard(self, numkeys: int, keys: Sequence[Key], limit: int = 0, *, timeout: Timeout = None) -> Result[int]:
        """Return the size of the intersection, counting up to `limit` (0: no limit)."""
        return self._run(("SINTERCARD", numkeys, *keys, "LIMIT", limit), timeout)

    def sinterstore(self, dest: Key, keys: Any, *args: Key, timeout: Timeout = None) -> Result[int]:
        """Store the intersection in `dest` and return its size."""
        return self._run(("SINTERSTORE", dest, *key_list(keys, args)), timeout)

    def sunion(self, keys: Any, *args: Key, timeout: Timeout = None) -> Result[set[Data]]:
        """Return the union as a set."""
        return self._run(("SUNION", *key_list(keys, args)), timeout)

    def sunionstore(self, dest: Key, keys: Any, *args: Key, timeout: Timeout = None) -> Result[int]:
        """Store the union in `dest` and return its size."""
        return self._run(("SUNIONSTORE", dest, *key_list(keys, args)), timeout)

    def sdiff(self, keys: Any, *args: Key, timeout: Timeout = None) -> Result[set[Data]]:
        """Return the members of the first set that are in none of the others."""
        return self._run(("SDIFF", *key_list(keys, args)), timeout)

    def sdiffstore(self, dest: Key, keys: Any, *args: Key, timeout: Timeout = None) -> Result[int]:
        """Store the result of `sdiff` in `dest` and return its size."""
        return self._run(("SDIFFSTORE", dest, *key_list(keys, args)), timeout)
