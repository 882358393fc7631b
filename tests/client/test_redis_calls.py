"""Programs that were written for redis-py: the same calls give the same results, on a real Redis and here, by threads and by asyncio."""

import asyncio
import inspect
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import redis

import shmcache
from shmcache.errors import LockError, LockNotOwnedError, WatchError
from tests.support.instance import running_instance, wait_until
from tests.support.memory import MEMORY, memory_cache
from tests.support.ports import free_port


@pytest.fixture(scope="module", params=["server", MEMORY])
def url(request: pytest.FixtureRequest) -> Iterator[str]:
    with memory_cache() if request.param == MEMORY else running_instance(workers=1, memory="64MB") as running:
        yield running.url


@pytest.fixture(scope="module")
def real(redis_server_program: str) -> Iterator[redis.Redis]:
    port = free_port()
    with subprocess.Popen([redis_server_program, "--port", str(port), "--save", ""], stdout=subprocess.DEVNULL) as server:
        client = redis.Redis(port=port)

        def answers() -> bool:
            try:
                return client.ping()
            except redis.ConnectionError:
                return False

        wait_until(answers, 30, "redis-server")
        yield client
        server.terminate()


CALLS: list[Callable[[Any], Any]] = [
    lambda c: c.setbit("bits", 7, 1),
    lambda c: c.setbit("bits", 7, True),
    lambda c: c.getbit("bits", 7),
    lambda c: c.getbit("bits", 700),
    lambda c: c.bitcount("bits"),
    lambda c: c.bitcount("bits", 0, -1, "BIT"),
    lambda c: c.bitpos("bits", 1),
    lambda c: c.bitpos("bits", 0, 0, -1),
    lambda c: c.bitop("not", "{bits}2", "bits"),
    lambda c: c.bitop("AND", "elsewhere", "bits", "{bits}2"),
    lambda c: c.bitfield("fields").set("u8", 0, 200).incrby("u8", "#0", 100, "SAT").get("i8", 8).execute(),
    lambda c: c.bitfield("fields", "FAIL").incrby("u8", 0, 1).execute(),
    lambda c: c.bitfield_ro("fields", "u8", 0, [("i8", 0)]),
    lambda c: c.pfadd("visitors", "a", "b", b"c", 1),
    lambda c: c.pfadd("visitors", "a"),
    lambda c: c.pfadd("others", "d"),
    lambda c: c.pfcount("visitors", "others"),
    lambda c: c.pfmerge("all", "visitors", "others"),
    lambda c: c.pfcount("all"),
    lambda c: c.mset({"one": "ohmytext", "two": "mynewtext"}),
    lambda c: c.lcs("one", "two"),
    lambda c: c.lcs("one", "two", len=True),
    lambda c: c.substr("one", 0, 2),
    lambda c: c.object("encoding", "one"),
    lambda c: c.object("refcount", "one"),
    lambda c: c.rename("one", "renamed"),
    lambda c: c.renamenx("two", "renamed"),
    lambda c: c.msetnx({"new1": 1, "new2": 2}),
    lambda c: c.sadd("s1", 1, 2, 3),
    lambda c: c.sadd("s2", 2, 3, 4),
    lambda c: c.sinter("s1", "s2"),
    lambda c: c.sunionstore("s3", "s1", "s2"),
    lambda c: c.smove("s1", "s2", 1),
    lambda c: c.move("new1", 3),
    lambda c: c.move("new1", 3),
    lambda c: c.mget([]),
    lambda c: c.transaction(lambda pipe: pipe.multi() or pipe.set("t", 1).incr("t"), "watched"),
]


def test_calls_give_what_redis_gives(url: str, real: redis.Redis):
    """Keys of one worker may meet in one command, whatever their slots."""
    real.flushall()
    with shmcache.connect(url) as client:
        client.flushall()
        for call in CALLS:
            expected = call(real)
            assert call(client) == expected, inspect.getsource(call)


def test_the_asyncio_client_has_the_same_calls(url: str, real: redis.Redis):
    async def run() -> list[Any]:
        async with shmcache.aio.connect(url) as client:
            await client.flushall()
            return [await call(client) for call in CALLS]

    real.flushall()
    assert asyncio.run(run()) == [call(real) for call in CALLS]


def test_both_clients_have_the_same_methods():
    """What only one has is how connections are handled."""

    def methods(kind: type) -> set[str]:
        return {name for name in dir(kind) if not name.startswith("_")}

    assert methods(shmcache.Client) == methods(shmcache.aio.Client) - {"aclose"}
    assert methods(shmcache.Pipeline) == methods(shmcache.aio.Pipeline)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("workers", [1, 2])
def test_a_watched_key_guards_a_transaction(workers: int):
    """Commands between `watch` and `multi` run at once; a change by others in between leaves everything as it was."""
    with running_instance(workers=workers, memory="64MB") as running, shmcache.connect(running.url) as client, shmcache.connect(running.url) as other:
        client.set("stock", 3)
        with client.pipeline() as pipe:
            pipe.watch("stock", "sold")
            assert int(pipe.get("stock")) == 3
            pipe.multi()
            pipe.set("stock", 2).incr("sold")
            assert pipe.execute() == [True, 1]

            pipe.watch("stock")
            stock = int(pipe.get("stock"))
            other.set("stock", 0)
            pipe.multi()
            pipe.set("stock", stock - 1).incr("sold")
            with pytest.raises(WatchError):
                pipe.execute()
            assert client.mget("stock", "sold") == [b"0", b"1"]

            pipe.watch("stock")
            pipe.unwatch()
            other.set("stock", 5)
            assert pipe.incr("stock").execute() == [6]

        def buy(pipe: Any) -> int:
            stock = int(pipe.get("stock"))
            if stock == 6:
                other.set("stock", 9)
            pipe.multi()
            pipe.set("stock", stock - 1)
            return stock

        assert client.transaction(buy, "stock", value_from_callable=True) == 9
        assert client.get("stock") == b"8"


def test_locks_keep_others_out(url: str):
    with shmcache.connect(url) as client:
        lock = client.lock("lock", timeout=10, blocking_timeout=0.05, sleep=0.01)
        with lock:
            assert lock.owned()
            assert lock.locked()
            assert not client.lock("lock", blocking=False).acquire()
            assert client.pttl("lock") <= 10_000
            assert lock.extend(10)
            assert client.pttl("lock") > 10_000
            assert lock.reacquire()
            assert client.pttl("lock") <= 10_000
            with pytest.raises(LockError), client.lock("lock", blocking_timeout=0.05, sleep=0.01):
                pass
        assert not lock.locked()
        with pytest.raises(LockError):
            lock.release()

        assert lock.acquire()
        client.set("lock", "somebody else")
        with pytest.raises(LockNotOwnedError):
            lock.release()
        assert client.get("lock") == b"somebody else"


def test_a_lock_is_one_holders_at_a_time(url: str):
    """Threads that count without any other protection lose no step."""
    with shmcache.connect(url) as client:
        client.delete("mutex")
        client.set("count", 0)

        def work() -> None:
            for _ in range(20):
                with client.lock("mutex", timeout=30, sleep=0.001):
                    count = int(client.get("count"))
                    time.sleep(0.0005)
                    client.set("count", count + 1)

        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert client.get("count") == b"80"


def test_asyncio_locks(url: str):
    async def run() -> None:
        async with shmcache.aio.Client.from_url(url) as client:
            async with client.lock("async", timeout=5) as lock:
                assert await lock.owned()
                assert not await client.lock("async", blocking=False).acquire()
            assert not await lock.locked()

    asyncio.run(run())
