"""The result types of `Cache` and `aio.Cache`."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any, assert_type

import shmcache


@dataclass
class User:
    id: int


def load(id: int = 7) -> User:
    return User(id)


async def fetch(id: int = 7) -> User:
    return User(id)


async def find() -> User | None:
    return None


async def fetch_many(ids: list[int]) -> dict[int, User]:
    return {id: User(id) for id in ids}


def in_threads() -> None:
    with shmcache.Cache(["tcp://a:1", "tcp://b:1"], prefix="web:", ttl=timedelta(hours=1)) as cache:
        cache.check(pickle=False)
        assert_type(cache.get_or_compute("user", load), User)
        assert_type(cache.get_or_compute(("user", 8), lambda: [load(8)], 60, stale=5, tags=["a"]), list[User])
        assert_type(cache.get_or_compute(8, partial(load, 8), ttl=None), User)
        assert_type(cache.get_or_compute_many([8], lambda ids: [load(id) for id in ids]), dict[int, Any])
        assert_type(cache.delete_matching("user:*"), int)
        assert_type(cache.ttl("user"), float | None)
        with cache.lock("import") as lock:
            assert_type(lock.token, int)
        cache.get_or_compute("user", load())  # type: ignore[arg-type]
        cache.get_or_compute("user", load, stal=5)  # type: ignore[call-arg]


async def in_asyncio(any_loader: Callable[[], Awaitable[User] | User]) -> None:
    async with shmcache.aio.Cache() as cache:
        await cache.check()
        assert_type(await cache.get_or_compute("user", fetch), User)
        assert_type(await cache.get_or_compute("user", find, none_ttl=5), User | None)
        assert_type(await cache.get_or_compute("user", lambda: fetch(8), ttl=60), User)
        assert_type(await cache.get_or_compute("user", partial(fetch, 8)), User)
        assert_type(await cache.get_or_compute("user", lambda: asyncio.to_thread(load)), User)
        assert_type(await cache.get_or_compute("user", load), User)
        assert_type(await cache.get_or_compute("user", lambda: {"id": 8}), dict[str, int])
        assert_type(await cache.get_or_compute("user", any_loader), User)
        assert_type(await cache.get_or_compute_many([8], fetch_many, key="user:{}"), dict[int, Any])
        assert_type([key async for key in cache.keys("user:*")], list[Any])
        async with cache.semaphore("api", 4):
            pass
        await cache.get_or_compute("user", load())  # type: ignore[call-overload]
