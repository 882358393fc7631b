"""No loop around one of our asyncio calls starves the other tasks."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

import shmcache
from shmcache.errors import ShmcacheError
from shmcache.redis.asyncio import Redis
from tests.support.instance import RunningInstance, running_instance

Calls = dict[str, Callable[[], Awaitable[Any]]]


@pytest.fixture(scope="module")
def server() -> Iterator[RunningInstance]:
    with running_instance(resp="127.0.0.1:0") as instance:
        yield instance


async def starving(calls: Calls) -> list[str]:
    """Those that can be repeated without the loop running. Several turns: a first call may connect."""
    found = []
    for name, call in calls.items():
        for _ in range(6):
            turn = asyncio.Event()
            asyncio.get_running_loop().call_soon(turn.set)
            for _ in range(600):
                with contextlib.suppress(ShmcacheError):
                    await call()
                if turn.is_set():
                    break
            else:
                found.append(name)
                break
    return found


async def listed(items: Any) -> list[Any]:
    return [item async for item in items]


def calls_of(cache: shmcache.aio.Cache) -> Calls:
    @cache.memoize
    async def memoized() -> int:
        return 1

    client = cache.client
    return {
        "get": lambda: client.get("k"),
        "mget": lambda: client.mget("k", "other"),
        "exists": lambda: client.exists("k"),
        "fresh get": lambda: client.with_options(max_staleness=1).get("k"),
        "failing read": lambda: client.hgetall("k"),
        "failing write": lambda: client.lpush("k", 1),
        "failing blpop": lambda: client.blpop(["k"], 1),
        "lpop": lambda: client.lpop("queue"),
        "xread": lambda: client.xread({"stream": 0}),
        "publish": lambda: client.publish("news", 1),
        "pipeline": lambda: client.pipeline().get("k").execute(),
        "transaction": lambda: client.pipeline(True).get("k").execute(),
        "scan_iter": lambda: listed(client.sscan_iter("set")),
        "locked": client.lock("k").locked,
        "acquire": client.lock("k", blocking=False).acquire,
        "Cache.get": lambda: cache.get("k"),
        "Cache.get, a miss": lambda: cache.get("other"),
        "Cache.view": lambda: cache.view("k"),
        "Cache.get_many": lambda: cache.get_many(["k"]),
        "Cache.get_or_compute": lambda: cache.get_or_compute("k", int),
        "Cache.get_or_compute_many": lambda: cache.get_or_compute_many(["k"], lambda _: {"k": 1}),
        "Cache.ttl": lambda: cache.ttl("k"),
        "Cache.add": lambda: cache.add("k", 1),
        "Cache.set": lambda: cache.set("written", 1),
        "Cache.pop": lambda: cache.pop("other"),
        "Cache.touch": lambda: cache.touch("other"),
        "Cache.keys": lambda: listed(cache.keys()),
        "Cache.lock": lambda: cache.lock("held").acquire(blocking=False),
        "Cache.semaphore": lambda: cache.semaphore("held", 1).acquire(blocking=False),
        "memoize": memoized,
    }


@pytest.mark.parametrize("way", ["shm", "memory"])
def test_client_and_cache(server: RunningInstance, way: str) -> None:
    async def main() -> None:
        url = server.url if way == "shm" else "memory://"
        async with (
            shmcache.aio.Cache(url, timeout=30) as cache,
            cache.lock("held", 600),
            cache.semaphore("held", 1),
        ):
            await cache.set("k", b"value")
            assert await starving(calls_of(cache)) == []

    asyncio.run(main())


def test_without_a_server(server: RunningInstance) -> None:
    async def main() -> None:
        async with shmcache.aio.Cache(server.url + "-missing", timeout=0.01) as cache:
            assert await starving(calls_of(cache)) == []

    asyncio.run(main())


def test_local_reads_of_redis_py(server: RunningInstance) -> None:
    async def main() -> None:
        async with Redis(host="127.0.0.1", port=server.resp_port) as client:
            assert await starving({"get": lambda: client.get("k")}) == []

    asyncio.run(main())
