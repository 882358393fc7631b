"""Commands on sorted sets as methods, with redis-py's names, arguments and results. The keys of one command share a slot.

Scores are floats. Bounds of scores are numbers, or text such as `"(1"` (without 1 itself), `"-inf"`, `"+inf"`; bounds of members are text: `"[a"`,
`"(a"`, `"-"`, `"+"`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any

from ...errors import DataError
from ..requests.arguments import Key, Value, flags, key_list
from ..requests.replies import Data, Result
from .base import Methods, Timeout
from .hash_methods import scan_options

Bound = float | str | bytes


class ZsetMethods(Methods):
    """Sorted sets. Blocking methods treat `timeout` as those of lists do."""

    __slots__ = ()

    # --- single members ---------------------------------------------------------------------------
    def zadd(
        self, name: Key, mapping: Mapping[Any, float], nx: bool = False, xx: bool = False, ch: bool = False, incr: bool = False,
        gt: bool = False, lt: bool = False, *, timeout: Timeout = None,
    ) -> Annotated[Result[int], {"incr": float | None}]:  # fmt: skip
        """Add a mapping of members to scores.

        Return the number of new members; with `ch`, changed ones count too. With `incr`, return the new
        score, or None if an option prevented the change. Raise DataError for an empty mapping or conflicting
        options.
        """
        if not mapping:
            raise DataError("zadd needs at least one member and score")
        if incr and len(mapping) != 1:
            raise DataError("zadd with incr takes exactly one member")
        if (nx and (xx or gt or lt)) or (gt and lt):
            raise DataError("zadd: invalid combination of nx, xx, gt and lt")
        pairs = [part for member, score in mapping.items() for part in (score, member)]
        return self._run(("ZADD", name, *flags(nx=nx, xx=xx, gt=gt, lt=lt, ch=ch, incr=incr), *pairs), timeout)

    def zincrby(self, name: Key, amount: float, value: Value, *, timeout: Timeout = None) -> Result[float]:
        """Increment a member's score and return the new score."""
        return self._run(("ZINCRBY", name, amount, value), timeout)

    def zrem(self, name: Key, *values: Value, timeout: Timeout = None) -> Result[int]:
        """Remove members and return how many existed."""
        return self._run(("ZREM", name, *values), timeout)

    def zscore(self, name: Key, value: Value, *, timeout: Timeout = None) -> Result[float | None]:
        """Return a member's score, or None."""
        return self._run(("ZSCORE", name, value), timeout)

    def zmscore(self, key: Key, members: Sequence[Value], *, timeout: Timeout = None) -> Result[list[float | None]]:
        """Return a list of scores, with None for a missing member."""
        return self._run(("ZMSCORE", key, *members), timeout)

    def zrank(self, name: Key, value: Value, withscore: bool = False, *, timeout: Timeout = None) -> Annotated[Result[int | None], {"withscore": list[Any] | None}]:
        """Return a member's rank from 0 by ascending score, or None; with `withscore`, `[rank, score]`."""
        return self._run(("ZRANK", name, value, *flags(withscore=withscore)), timeout)

    def zrevrank(self, name: Key, value: Value, withscore: bool = False, *, timeout: Timeout = None) -> Annotated[Result[int | None], {"withscore": list[Any] | None}]:
        """Like `zrank`, by descending score."""
        return self._run(("ZREVRANK", name, value, *flags(withscore=withscore)), timeout)

    # --- counting ---------------------------------------------------------------------------------
    def zcard(self, name: Key, *, timeout: Timeout = None) -> Result[int]:
        """Return the number of members."""
        return self._run(("ZCARD", name), timeout)

    def zcount(self, name: Key, min: Bound, max: Bound, *, timeout: Timeout = None) -> Result[int]:
        """Count the members in a range of scores."""
        return self._run(("ZCOUNT", name, min, max), timeout)

    def zlexcount(self, name: Key, min: Value, max: Value, *, timeout: Timeout = None) -> Result[int]:
        """Count the members in a lexicographic range. All members should have the same score."""
        return self._run(("ZLEXCOUNT", name, min, max), timeout)

    # --- ranges -----------------------------------------------------------------------------------
    def zrange(
        self, name: Key, start: Bound, end: Bound, desc: bool = False, withscores: bool = False, byscore: bool = False, bylex: bool = False,
        offset: int | None = None, num: int | None = None, *, timeout: Timeout = None,
    ) -> Annotated[Result[list[Data]], {"withscores": list[tuple[Data, float]]}]:  # fmt: skip
        """Return the members in a range of ranks (inclusive; negative from the end), scores or member names.

        With `withscores`, return `(member, score)` pairs.
        """
        options = flags(byscore=byscore, bylex=bylex, rev=desc)
        return self._run(("ZRANGE", name, start, end, *options, *_limit(offset, num), *flags(withscores=withscores)), timeout)

    def zrevrange(self, name: Key, start: int, end: int, withscores: bool = False, *, timeout: Timeout = None) -> Annotated[Result[list[Data]], {"withscores": list[tuple[Data, float]]}]:
        """Like `zrange` by rank, the highest score first."""
        return self._run(("ZREVRANGE", name, start, end, *flags(withscores=withscores)), timeout)

    def zrangebyscore(
        self, name: Key, min: Bound, max: Bound, start: int | None = None, num: int | None = None, withscores: bool = False,
        *, timeout: Timeout = None,
    ) -> Annotated[Result[list[Data]], {"withscores": list[tuple[Data, float]]}]:  # fmt: skip
        """Return the members in a range of scores; with `withscores`, `(member, score)` pairs."""
        return self._run(("ZRANGEBYSCORE", name, min, max, *_limit(start, num), *flags(withscores=withscores)), timeout)

    def zrevrangebyscore(
        self, name: Key, max: Bound, min: Bound, start: int | None = None, num: int | None = None, withscores: bool = False,
        *, timeout: Timeout = None,
    ) -> Annotated[Result[list[Data]], {"withscores": list[tuple[Data, float]]}]:  # fmt: skip
        """Like `zrangebyscore`, the highest score first."""
        return self._run(("ZREVRANGEBYSCORE", name, max, min, *_limit(start, num), *flags(withscores=withscores)), timeout)

    def zrangebylex(
        self, name: Key, min: Value, max: Value, start: int | None = None, num: int | None = None, *, timeout: Timeout = None
    ) -> Result[list[Data]]:
        """Return the members in a lexicographic range. All members should have the same score."""
        return self._run(("ZRANGEBYLEX", name, min, max, *_limit(start, num)), timeout)

    def zrevrangebylex(
        self, name: Key, max: Value, min: Value, start: int | None = None, num: int | None = None, *, timeout: Timeout = None
    ) -> Result[list[Data]]:
        """Like `zrangebylex`, in reverse order."""
        return self._run(("ZREVRANGEBYLEX", name, max, min, *_limit(start, num)), timeout)

    def zrangestore(
        self, dest: Key, name: Key, start: Bound, end: Bound, byscore: bool = False, bylex: bool = False, desc: bool = False,
        offset: int | None = None, num: int | None = None, *, timeout: Timeout = None,
    ) -> Result[int]:  # fmt: skip
        """Store the result of `zrange` in `dest` and return its size."""
        options = [*flags(byscore=byscore, bylex=bylex, rev=desc), *_limit(offset, num)]
        return self._run(("ZRANGESTORE", dest, name, start, end, *options), timeout)

    def zremrangebyrank(self, name: Key, min: int, max: int, *, timeout: Timeout = None) -> Result[int]:
        """Remove the members in a range of ranks. Return how many were removed."""
        return self._run(("ZREMRANGEBYRANK", name, min, max), timeout)

    def zremrangebyscore(self, name: Key, min: Bound, max: Bound, *, timeout: Timeout = None) -> Result[int]:
        """Remove the members in a range of scores. Return how many were removed."""
        return self._run(("ZREMRANGEBYSCORE", name, min, max), timeout)

    def zremrangebylex(self, name: Key, min: Value, max: Value, *, timeout: Timeout = None) -> Result[int]:
        """Remove the members in a lexicographic range. Return how many were removed."""
        return self._run(("ZREMRANGEBYLEX", name, min, max), timeout)

    # --- some members -----------------------------------------------------------------------------
    def zpopmin(self, name: Key, count: int | None = None, *, timeout: Timeout = None) -> Result[list[tuple[Data, float]]]:
        """Remove the member, or `count` members, with the lowest score. Return a list of
        `(member, score)`.
        """
        return self._run(("ZPOPMIN", name, *(() if count is None else (count,))), timeout)

    def zpopmax(self, name: Key, count: int | None = None, *, timeout: Timeout = None) -> Result[list[tuple[Data, float]]]:
        """Like `zpopmin`, the highest score first."""
        return self._run(("ZPOPMAX", name, *(() if count is None else (count,))), timeout)

    def zmpop(
        self, num_keys: int, keys: Sequence[Key], min: bool | None = False, max: bool | None = False, count: int | None = 1,
        *, timeout: Timeout = None,
    ) -> Result[list[Any] | None]:  # fmt: skip
        """Pop from the first non-empty sorted set. Return `[key, [[member, score as bytes],
        ...]]`, or None.
        """
        return self._run(("ZMPOP", num_keys, *keys, *_end(min, max, count)), timeout)

    def zrandmember(self, key: Key, count: int | None = None, withscores: bool = False, *, timeout: Timeout = None) -> Annotated[Result[Data | None], {"count": list[Data]}]:
        """Return a random member or None; with `count`, a list.

        A negative `count` allows repeats. With `withscores`, each member is followed by its score as bytes.
        """
        return self._run(("ZRANDMEMBER", key, *(() if count is None else (count,)), *flags(withscores=withscores)), timeout)

    def zscan(self, name: Key, cursor: int = 0, match: Key | None = None, count: int | None = None, *, timeout: Timeout = None) -> Result[tuple[int, list[tuple[Data, float]]]]:
        """Return `(next cursor, [(member, score), ...])`.

        A member that stays in the set is returned at least once.
        """
        return self._run_scan(("ZSCAN", name, cursor, *scan_options(match, count)), timeout)

    # --- several sorted sets ----------------------------------------------------------------------
    def zunion(self, keys: Any, aggregate: str | None = None, withscores: bool = False, *, timeout: Timeout = None) -> Annotated[Result[list[Data]], {"withscores": list[tuple[Data, float]]}]:
        """Return the union, ordered by score; with `withscores`, `(member, score)` pairs.

        `keys` may map keys to weights. `aggregate` is SUM, MIN or MAX.
        """
        return self._run(("ZUNION", *_sources(keys, aggregate), *flags(withscores=withscores)), timeout)

    def zinter(self, keys: Any, aggregate: str | None = None, withscores: bool = False, *, timeout: Timeout = None) -> Annotated[Result[list[Data]], {"withscores": list[tuple[Data, float]]}]:
        """Like `zunion`, for the intersection."""
        return self._run(("ZINTER", *_sources(keys, aggregate), *flags(withscores=withscores)), timeout)

    def zdiff(self, keys: Any, withscores: bool = False, *, timeout: Timeout = None) -> Result[list[Data]]:
        """Return the members of the first sorted set that are in none of the others, ordered by score.

        With `withscores`, each member is followed by its score as bytes, as in redis-py.
        """
        return self._run(("ZDIFF", *_sources(keys, None), *flags(withscores=withscores)), timeout)

    def zunionstore(self, dest: Key, keys: Any, aggregate: str | None = None, *, timeout: Timeout = None) -> Result[int]:
        """Store the union in `dest` and return its size."""
        return self._run(("ZUNIONSTORE", dest, *_sources(keys, aggregate)), timeout)

    def zinterstore(self, dest: Key, keys: Any, aggregate: str | None = None, *, timeout: Timeout = None) -> Result[int]:
        """Store the intersection in `dest` and return its size."""
        return self._run(("ZINTERSTORE", dest, *_sources(keys, aggregate)), timeout)

    def zdiffstore(self, dest: Key, keys: Any, *, timeout: Timeout = None) -> Result[int]:
        """Store the result of `zdiff` in `dest` and return its size."""
        return self._run(("ZDIFFSTORE", dest, *_sources(keys, None)), timeout)

    def zintercard(self, numkeys: int, keys: Sequence[Key], limit: int = 0, *, timeout: Timeout = None) -> Result[int]:
        """Return the size of the intersection, counting up to `limit` (0: no limit)."""
        return self._run(("ZINTERCARD", numkeys, *keys, "LIMIT", limit), timeout)

    # --- waiting ----------------------------------------------------------------------------------
    def bzpopmin(self, keys: Any, timeout: float | None = 0) -> Result[tuple[Data, Data, float] | None]:
        """Blocking `zpopmin` on the first non-empty key.

        Return `(key, member, score)`, or None after `timeout`.
        """
        return self._run_waiting(("BZPOPMIN", *key_list(keys, ()), timeout or 0))

    def bzpopmax(self, keys: Any, timeout: float | None = 0) -> Result[tuple[Data, Data, float] | None]:
        """Like `bzpopmin`, for the highest score."""
        return self._run_waiting(("BZPOPMAX", *key_list(keys, ()), timeout or 0))

    def bzmpop(
        self, timeout: float, numkeys: int, keys: Sequence[Key], min: bool | None = False, max: bool | None = False, count: int | None = 1
    ) -> Result[list[Any] | None]:
        """Blocking `zmpop`. Return None after `timeout` seconds."""
        return self._run_waiting(("BZMPOP", timeout, numkeys, *keys, *_end(min, max, count)))


def _limit(offset: int | None, num: int | None) -> tuple[Any, ...]:
    if (offset is None) != (num is None):
        raise DataError("the offset and num must be specified together")
    return () if offset is None else ("LIMIT", offset, num)


def _end(lowest: bool | None, highest: bool | None, count: int | None) -> tuple[Any, ...]:
    if bool(lowest) == bool(highest):
        raise DataError("specify exactly one of min and max")
    return ("MIN" if lowest else "MAX", *(() if count is None else ("COUNT", count)))


def _sources(keys: Any, aggregate: str | None) -> list[Any]:
    weights = list(keys.values()) if isinstance(keys, Mapping) else []
    names = key_list(keys, ())
    options = [*(("WEIGHTS", *weights) if weights else ()), *(() if aggregate is None else ("AGGREGATE", aggregate))]
    return [len(names), *names, *options]
