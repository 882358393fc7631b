"""The cache for asyncio."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from typing import Any, Self, TypeVar, Unpack

from ..client.aio import Client
from ..limits import LOCK_TTL_S
from .arguments import DEFAULT, Key, LoadOptions, Seconds, Tags, Ttl
from .base import BaseCache
from .holds import AsyncLock, AsyncSemaphore
from .keys import key_from
from .listing import next_keys, remaining_ttl
from .loads import compute, compute_many
from .state import MISSING, UNSURE
from .views import complete_view

_Value = TypeVar("_Value")
_Argument = TypeVar("_Argument")


class Cache(BaseCache):
    """The methods of `shmcache.Cache`, awaited. A load may be a coroutine function; a plain one runs in the loop."""

    @property
    def client(self) -> Client:
        return self._loop_driver.client

    async def get(self, key: Key, default: Any = None) -> Any:
        value = self._state.fetch(key)
        if value is MISSING:
            self._state.counts["misses"] += 1
            return default
        return await self._loops.get(key, default) if value is UNSURE else value

    async def view(self, key: Key) -> Any:
        value = self._state.view(key)
        return await complete_view(self._loops, key, value) if value is MISSING or value is UNSURE else value

    async def get_many(self, keys: Iterable[Key]) -> dict[Any, Any]:
        return await self._loops.get_many(keys)

    async def get_or_compute(
        self, key: Key, load: Callable[[], Awaitable[_Value] | _Value], ttl: Ttl = DEFAULT, **how: Unpack[LoadOptions]
    ) -> _Value:
        value: _Value = self._state.fetch(key)
        if value is MISSING or value is UNSURE:
            value = await compute(self._loops, key, value, load, self._state.rules(ttl, how))
        return value

    async def get_or_compute_many(
        self,
        arguments: Iterable[_Argument],
        load_many: Callable[[list[_Argument]], Any],
        *,
        key: str = "{}",
        ttl: Ttl = DEFAULT,
        **how: Unpack[LoadOptions],
    ) -> dict[_Argument, Any]:
        return await compute_many(self._loops, arguments, load_many, key, self._state.rules(ttl, how))

    async def set(self, key: Key, value: Any, ttl: Ttl = DEFAULT, *, tags: Tags = ()) -> None:
        await self._loops.set([(key, value)], ttl, tags)

    async def set_many(self, mapping: Mapping[Any, Any], ttl: Ttl = DEFAULT, *, tags: Tags = ()) -> None:
        await self._loops.set_many(mapping, ttl, tags)

    async def add(self, key: Key, value: Any, ttl: Ttl = DEFAULT, *, tags: Tags = ()) -> bool:
        return await self._loops.add(key, value, ttl, tags)

    async def touch(self, key: Key, ttl: Ttl = DEFAULT) -> bool:
        return await self._loops.touch(key, ttl)

    async def incr(self, key: Key, by: int = 1, *, ttl: Ttl = DEFAULT) -> int:
        return await self._loops.incr(key, by, ttl)

    async def pop(self, key: Key, default: Any = None) -> Any:
        return await self._loops.pop(key, default)

    async def ttl(self, key: Key) -> float | None:
        return await remaining_ttl(self._loops, key)

    async def keys(self) -> AsyncIterator[Any]:
        cursor = 0
        while True:
            cursor, names = await next_keys(self._loops, cursor)
            for name in names:
                yield key_from(name)
            if not cursor:
                return
            # Reads of shared memory never suspend.
            await asyncio.sleep(0)

    async def count(self) -> int:
        total = 0
        async for _ in self.keys():
            total += 1
        return total

    def __aiter__(self) -> AsyncIterator[Any]:
        return self.keys()

    async def delete(self, key: Key) -> bool:
        return await self._loops.delete_one(key)

    async def delete_many(self, keys: Iterable[Key]) -> int:
        return await self._loops.delete_many(keys)

    async def delete_tag(self, *tags: Key) -> None:
        await self._loops.delete_tags(tags)

    async def clear(self) -> None:
        await self._loops.clear()

    def lock(self, name: Key, ttl: Seconds = LOCK_TTL_S, *, timeout: Seconds | None = None) -> AsyncLock:
        return AsyncLock(self._threads.driver, self._loop_driver, name, ttl, timeout)

    def semaphore(self, name: Key, most: int, *, ttl: Seconds | None = None, timeout: Seconds | None = None) -> AsyncSemaphore:
        return AsyncSemaphore(self._threads.driver, self._loop_driver, name, most, ttl, timeout)

    async def close(self) -> None:
        await self._loop_driver.close()
        self._state.close()

    aclose = close

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
