"""The commands on lists as methods, with redis-py's names, arguments and results."""

from __future__ import annotations

from typing import Annotated, Any

from ..requests.arguments import Key, Value, key_list
from ..requests.replies import Data, Result
from .base import Methods, Timeout


class ListMethods(Methods):
    """Lists.

    In blocking methods, `timeout` is the time to block in seconds, as in redis-py; 0 or None means no limit.
    They do not block in a pipeline.
    """

    __slots__ = ()

    # --- one end ----------------------------------------------------------------------------------
    def lpush(self, name: Key, *values: Value, timeout: Timeout = None) -> Result[int]:
        """Prepend the values one by one. Return the new length."""
        return self._run(("LPUSH", name, *values), timeout)

    def rpush(self, name: Key, *values: Value, timeout: Timeout = None) -> Result[int]:
        """Append the values. Return the new length."""
        return self._run(("RPUSH", name, *values), timeout)

    def lpushx(self, name: Key, *values: Value, timeout: Timeout = None) -> Result[int]:
        """Like `lpush`, but return 0 if the list does not exist."""
        return self._run(("LPUSHX", name, *values), timeout)

    def rpushx(self, name: Key, *values: Value, timeout: Timeout = None) -> Result[int]:
        """Like `rpush`, but return 0 if the list does not exist."""
        return self._run(("RPUSHX", name, *values), timeout)

    def lpop(self, name: Key, count: int | None = None, *, timeout: Timeout = None) -> Annotated[Result[Data | None], {"count": list[Data] | None}]:
        """Remove and return the first element, or a list of `count` elements. Return None for a
        missing list.
        """
        return self._run(("LPOP", name, *_given(count)), timeout)

    def rpop(self, name: Key, count: int | None = None, *, timeout: Timeout = None) -> Annotated[Result[Data | None], {"count": list[Data] | None}]:
        """Like `lpop`, from the end of the list."""
        return self._run(("RPOP", name, *_given(count)), timeout)

    # --- by position or value ---------------------------------------------------------------------
    def llen(self, name: Key, *, timeout: Timeout = None) -> Result[int]:
        """Return the number of elements, or 0 for a missing list."""
        return self._run(("LLEN", name), timeout)

    def lindex(self, name: Key, index: int, *, timeout: Timeout = None) -> Result[Data | None]:
        """Return the element at `index`, or None. A negative index counts from the end."""
        return self._run(("LINDEX", name, index), timeout)

    def lrange(self, name: Key, start: int, end: int, *, timeout: Timeout = None) -> Result[list[Data]]:
        """Return the elements from `start` to `end`, inclusive. A negative index counts from the end."""
        return self._run(("LRANGE", name, start, end), timeout)

    def lset(self, name: Key, index: int, value: Value, *, timeout: Timeout = None) -> Result[bool]:
        """Replace the element at `index`. Return True, or raise CommandFailed if there is no such element."""
        return self._run(("LSET", name, index, value), timeout)

    def linsert(self, name: Key, where: str, refvalue: Value, value: Value, *, timeout: Timeout = None) -> Result[int]:
        """Insert BEFORE or AFTER `refvalue`.

        Return the new length, -1 if it is not found, or 0 for a missing list.
        """
        return self._run(("LINSERT", name, where, refvalue, value), timeout)

    def lrem(self, name: Key, count: int, value: Value, *, timeout: Timeout = None) -> Result[int]:
        """Remove the first `count` occurrences (the last if negative, all if 0).

        Return how many were removed.
        """
        return self._run(("LREM", name, count, value), timeout)

    def ltrim(self, name: Key, start: int, end: int, *, timeout: Timeout = None) -> Result[bool]:
        """Keep only the elements from `start` to `end`, inclusive. Return True."""
        return self._run(("LTRIM", name, start, end), timeout)

    def lpos(
        self, name: Key, value: Value, rank: int | None = None, count: int | None = None, maxlen: int | None = None,
        *, timeout: Timeout = None,
    ) -> Annotated[Result[int | None], {"count": list[int]}]:  # fmt: skip
        """Return the index of the first (or `rank`-th) occurrence, or None; with `count`, a list of indexes.

        A negative `rank` searches from the end.
        """
        options: list[Any] = []
        for option, given in (("RANK", rank), ("COUNT", count), ("MAXLEN", maxlen)):
            if given is not None:
                options += (option, given)
        return self._run(("LPOS", name, value, *options), timeout)

    # --- several lists ----------------------------------------------------------------------------
    def lmove(self, first_list: Key, second_list: Key, src: str = "LEFT", dest: str = "RIGHT", *, timeout: Timeout = None) -> Result[Data | None]:
        """Move an element from the `src` end of one list to the `dest` end of another. Return it, or None."""
        return self._run(("LMOVE", first_list, second_list, src, dest), timeout)

    def rpoplpush(self, src: Key, dst: Key, *, timeout: Timeout = None) -> Result[Data | None]:
        """Move the last element of `src` to the start of `dst`. Return it, or None."""
        return self._run(("RPOPLPUSH", src, dst), timeout)

    def lmpop(self, num_keys: int, *args: Key, direction: str, count: int | None = 1, timeout: Timeout = None) -> Result[list[Any] | None]:
        """Pop from the first non-empty list. Return `[key, elements]`, or None."""
        return self._run(("LMPOP", num_keys, *args, direction, *_count(count)), timeout)

    # --- waiting ----------------------------------------------------------------------------------
    def blpop(self, keys: Any, timeout: float | None = 0) -> Result[tuple[Data, Data] | None]:
        """Pop the first element of the first non-empty list.

        Return `(key, element)`, or None after `timeout`.
        """
        return self._run_waiting(("BLPOP", *key_list(keys, ()), timeout or 0))

    def brpop(self, keys: Any, timeout: float | None = 0) -> Result[tuple[Data, Data] | None]:
        """Like `blpop`, from the end of the list."""
        return self._run_waiting(("BRPOP", *key_list(keys, ()), timeout or 0))

    def brpoplpush(self, src: Key, dst: Key, timeout: float | None = 0) -> Result[Data | None]:
        """Blocking `rpoplpush`. Return None after `timeout` seconds."""
        return self._run_waiting(("BRPOPLPUSH", src, dst, timeout or 0))

    def blmove(self, first_list: Key, second_list: Key, timeout: float, src: str = "LEFT", dest: str = "RIGHT") -> Result[Data | None]:
        """Blocking `lmove`. Return None after `timeout` seconds."""
        return self._run_waiting(("BLMOVE", first_list, second_list, src, dest, timeout))

    def blmpop(self, timeout: float, numkeys: int, *args: Key, direction: str, count: int | None = 1) -> Result[list[Any] | None]:
        """Blocking `lmpop`. Return None after `timeout` seconds."""
        return self._run_waiting(("BLMPOP", timeout, numkeys, *args, direction, *_count(count)))


def _given(value: int | None) -> tuple[int, ...]:
    return () if value is None else (value,)


def _count(count: int | None) -> tuple[Any, ...]:
    return () if count is None else ("COUNT", count)
