"""With `--replica-of --forward-writes`, cross-shard commands work as at the primary."""

import asyncio
import contextlib
import threading

import pytest
import redis

import shmcache
from shmcache import aio
from tests.replication.pairs import primary, replica
from tests.support.forwarded_commands import KEYS, check_all


@pytest.fixture(scope="module")
def nodes():
    with primary(workers=3) as one, replica(one, workers=2, forward_writes=True, resp="127.0.0.1:0") as two:
        yield one, two


@pytest.mark.slow
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_the_native_client(nodes, way):
    one, two = nodes
    with shmcache.connect(getattr(two, way), timeout=30) as client:
        check_all(client, one.url)


def test_the_redis_port(nodes):
    one, two = nodes
    with redis.Redis(port=two.resp_port) as client, redis.Redis(port=two.resp_port, db=1) as other:
        check_all(client, one.url)
        client.flushall()
        client.mset(dict.fromkeys(KEYS, 1))
        assert client.swapdb(0, 1)
        assert (client.dbsize(), other.mget(KEYS)) == (0, [b"1"] * len(KEYS))
        assert other.pipeline().flushdb().set("only", 1).dbsize().execute() == [True, True, 1]


@pytest.mark.slow
def test_readers_at_the_primary_never_see_half_of_a_forwarded_write(nodes):
    one, two = nodes
    seen, is_done = set(), threading.Event()

    def read():
        with shmcache.connect(one.url, timeout=30) as client:
            while not is_done.wait(0.0001):
                seen.add(len(set(client.mget(KEYS))))

    async def write():
        async with aio.connect(two.url, timeout=30) as client:
            await client.flushall()
            reader.start()
            for number in range(100):
                await (client.mset(dict.fromkeys(KEYS, number)) if number % 4 else client.flushall())

    reader = threading.Thread(target=read)
    with contextlib.ExitStack() as stack:
        stack.callback(reader.join)
        stack.callback(is_done.set)
        asyncio.run(write())
    assert seen == {1}


@pytest.mark.slow
def test_the_end_of_a_chain(nodes):
    one, two = nodes
    with (
        replica(two, workers=4, forward_writes=True) as three,
        shmcache.connect(three.url, timeout=30) as client,
    ):
        check_all(client, one.url)
