"""The result types of the asyncio client."""

import asyncio
from typing import Any, assert_type

from shmcache import aio
from shmcache.client.lock import AsyncLock
from shmcache.client.pubsub import Missed, PubSubMessage


async def decoding() -> None:
    assert_type(await aio.connect(), aio.Client[bytes])
    assert_type(aio.Client(decode_responses=True), aio.Client[str])
    async with aio.connect(decode_responses=True) as client:
        assert_type(await client.get("k"), str | None)


async def commands(client: aio.Client) -> None:
    assert_type(await client.get("k"), bytes | None)
    assert_type(await asyncio.create_task(client.incr("k")), int)
    assert_type(await client.mget("a", "b"), list[bytes | None])
    assert_type(await client.blpop("k"), tuple[bytes, bytes] | None)
    assert_type(await client.zrange("k", 0, -1, withscores=True), list[tuple[bytes, float]])
    assert_type(await client.bitfield("k").get("u8", 0).execute(), list[int | None])
    assert_type([pair async for pair in client.zscan_iter("k")], list[tuple[bytes, float]])
    assert_type([pair async for pair in client.hscan_iter("k")], list[tuple[bytes, bytes]])


async def helpers(client: aio.Client) -> None:
    async with client.pipeline() as pipe:
        assert_type(pipe.get("k").incr("k"), aio.Pipeline)
        assert_type(await pipe.execute(), list[Any])
    async with client.lock("k") as lock:
        assert_type(lock, AsyncLock)
        assert_type(await lock.owned(), bool)
    async with client.pubsub() as subscriber:
        assert_type(await subscriber.get_message(), PubSubMessage[bytes] | Missed | None)
    await client.register_script("return 1")(keys=["k"])


async def forgotten_await(client: aio.Client) -> None:
    client.set("k", 1)  # type: ignore[unused-coroutine]
    client.register_script("return 1")()  # type: ignore[unused-coroutine]
