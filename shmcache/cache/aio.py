"""The cache for asyncio."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any, Self, TypeVar, Unpack, overload

from ..client.aio import Client
from ..client.transport.turns import end_turn, is_turn_over
from ..limits import LOCK_TTL_S
from .arguments import DEFAULT, Key, LoadOptions, Seconds, Tags, Ttl, TtlOf
from .base import BaseCache
from .checks import check
from .encoding.keys import key_from
from .holds import AsyncLock, AsyncSemaphore
from .listing import key_scan, next_keys, remaining_ttl
from .loading.loads import compute, compute_many
from .state import MISSING, UNSURE
from .views import complete_view, private_view, store_for, view_store_type

_Value = TypeVar("_Value")
_Argument = TypeVar("_Argument")


class Cache(BaseCache):
    """The methods of `shmcache.Cache`, awaited. It has no dict operators.

    A load may be a coroutine function; a plain function runs in the event loop. `memoize`, `stats`, `lock`
    and `semaphore` are not awaited. Use `async for` with `keys`. `aclose` is an alias of `close`.
    """

    _is_async = True

    @property
    def client(self) -> Client:
        """The asyncio `Client` of the same instance. It does not apply the prefix."""
        return self._loop_driver.client

    async def check(self, *, pickle: bool = True, eviction: bool = True) -> None:
        """Connect, and raise now what would make later calls fail. See `shmcache.Cache.check`."""
        await check(self._loop_driver, pickle=pickle, eviction=eviction)

    async def get(self, key: Key, default: Any = None) -> Any:
        """Return the value, or `default` if it is missing or stale."""
        value = self._state.fetch(key)
        if is_turn_over():
            await end_turn()
        if value is MISSING:
            self._state.counts["misses"] += 1
            return default
        return await self._loops.get(key, default) if value is UNSURE else value

    async def view(self, key: Key, *, private: bool = False) -> Any:
        """Return a zero-copy value: read-only, or copy-on-write if `private`. See `shmcache.Cache.view`."""
        value = await private_view(self._loops, key, private) if private else self._state.view(key)
        if is_turn_over():
            await end_turn()
        return await complete_view(self._loops, key, value) if value is MISSING or value is UNSURE else value

    async def get_many(self, keys: Iterable[Key]) -> dict[Any, Any]:
        """Return a dict of the keys that were found and their values."""
        found = await self._loops.get_many(keys)
        if is_turn_over():
            await end_turn()
        return found

    @overload
    async def get_or_compute(
        self, key: Key, load: Callable[[], Awaitable[_Value]], ttl: Ttl | TtlOf[_Value] = DEFAULT, **how: Unpack[LoadOptions]
    ) -> _Value: ...
    @overload
    async def get_or_compute(
        self, key: Key, load: Callable[[], Awaitable[_Value] | _Value], ttl: Ttl | TtlOf[_Value] = DEFAULT, **how: Unpack[LoadOptions]
    ) -> _Value: ...
    async def get_or_compute(
        self, key: Key, load: Callable[[], Awaitable[_Value] | _Value], ttl: Ttl | TtlOf[_Value] = DEFAULT, **how: Unpack[LoadOptions]
    ) -> _Value:
        """Return the value, or load it with stampede protection. See `shmcache.Cache.get_or_compute`."""
        value: _Value = view_store_type(how["view"])(self._loops.driver).fetch_matching(key, None, load) if how and "view" in how and how["view"] else self._state.fetch(key, load)
        if value is MISSING or value is UNSURE:
            value = await compute(store_for(self._loops, how.get("view")), key, value, load, self._state.rules(ttl, how))
        if is_turn_over():
            await end_turn()
        return value

    async def get_or_compute_many(
        self,
        arguments: Iterable[_Argument],
        load_many: Callable[[list[_Argument]], Any],
        *,
        key: str = "{}",
        ttl: Ttl | TtlOf[Any] = DEFAULT,
        **how: Unpack[LoadOptions],
    ) -> dict[_Argument, Any]:
        """Return a dict with a value for each argument. See `shmcache.Cache.get_or_compute_many`."""
        found = await compute_many(store_for(self._loops, how.get("view")), arguments, load_many, key, self._state.rules(ttl, how))
        if is_turn_over():
            await end_turn()
        return found

    async def set(self, key: Key, value: Any, ttl: Ttl = DEFAULT, *, tags: Tags = (), view: bool = False) -> None:
        """Store a value. Raise DataError if it cannot be serialized.

        During an outage it raises, unless the old value can never be read again (docs/guides/cache.md).
        With `view=True`, the method `view` can return any object, such as a DataFrame, without a copy.
        """
        if view or type(tags) is not tuple or tags:
            await store_for(self._loops, view).set([(key, value)], ttl, tags)
        else:
            await self._loops.set_one(key, value, ttl)

    async def set_many(self, mapping: Mapping[Any, Any], ttl: Ttl = DEFAULT, *, tags: Tags = ()) -> None:
        """Call `set` for each item, in batches. It is not atomic."""
        await self._loops.set_many(mapping, ttl, tags)

    async def add(self, key: Key, value: Any, ttl: Ttl = DEFAULT, *, tags: Tags = ()) -> bool:
        """Store a value only if the key has none. Return whether it was stored."""
        return await self._loops.add(key, value, ttl, tags)

    async def touch(self, key: Key, ttl: Ttl = DEFAULT) -> bool:
        """Set a new TTL. Return whether the key has a value."""
        return await self._loops.touch(key, ttl)

    async def incr(self, key: Key, by: int = 1, *, ttl: Ttl = DEFAULT) -> int:
        """Atomically increment a counter and return its new value."""
        return await self._loops.incr(key, by, ttl)

    async def pop(self, key: Key, default: Any = None) -> Any:
        """Atomically delete the key and return its value, or `default`."""
        return await self._loops.pop(key, default)

    async def ttl(self, key: Key) -> float | None:
        """Return the seconds until the value expires or becomes stale. See `shmcache.Cache.ttl`."""
        return await remaining_ttl(self._loops, key)

    async def keys(self, pattern: str | bytes = "*") -> AsyncIterator[Any]:
        """Iterate over the keys that have a value and match a pattern. See `shmcache.Cache.keys`."""
        scan = key_scan(self._loops, pattern)
        while not scan.is_done:
            for name in await next_keys(self._loops, scan):
                yield key_from(name)
            await asyncio.sleep(0)

    async def count(self) -> int:
        """Return the number of keys. It scans the instance."""
        scan, total = key_scan(self._loops, counts=True), 0
        while not scan.is_done:
            total = (0 if scan.is_at_start else total) + len(await next_keys(self._loops, scan))
            await asyncio.sleep(0)
        return total

    def __aiter__(self) -> AsyncIterator[Any]:
        return self.keys()

    async def delete(self, key: Key) -> bool:
        """Delete a key and return whether it existed."""
        return await self._loops.delete_one(key)

    async def delete_many(self, keys: Iterable[Key]) -> int:
        """Delete keys and return how many existed."""
        return await self._loops.delete_many(keys)

    async def delete_matching(self, pattern: str | bytes) -> int:
        """Delete the values whose keys match a pattern. See `shmcache.Cache.delete_matching`."""
        scan, total = key_scan(self._loops, pattern), 0
        while not scan.is_done:
            total += await self._loops.delete_next(scan)
            await asyncio.sleep(0)
        return total

    async def delete_tag(self, *tags: Key) -> None:
        """Invalidate all values that have one of these tags."""
        await self._loops.delete_tags(tags)

    async def clear(self) -> None:
        """Delete the values and tags that have this cache's prefix; without a prefix, all strings of database 0.

        It spares locks and keys of other types. It scans the instance and is not atomic.
        """
        await self._loops.clear()

    def lock(self, name: Key, ttl: Seconds = LOCK_TTL_S, *, timeout: Seconds | None = None) -> AsyncLock:
        """Return a lock for `async with`. See `shmcache.Cache.lock`."""
        return AsyncLock(self._threads.driver, self._loop_driver, name, ttl, timeout)

    def semaphore(self, name: Key, most: int, *, ttl: Seconds | None = None, timeout: Seconds | None = None) -> AsyncSemaphore:
        """Return a semaphore for `async with`. See `shmcache.Cache.semaphore`."""
        return AsyncSemaphore(self._threads.driver, self._loop_driver, name, most, ttl, timeout)

    async def close(self) -> None:
        """Finish background refreshes and disconnect. The cache reconnects if it is used again."""
        await self._loop_driver.close()
        self._state.close()

    aclose = close

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
