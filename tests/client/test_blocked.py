"""A write wakes a blocked native client: it neither polls nor waits for a timer."""

import asyncio
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache.client.requests.blocking_commands import readiness
from shmcache.client.transport import channels
from shmcache.errors import OutcomeUnknown, ResponseError
from shmcache.protocol.wire.lines import PARKED
from tests.leases.callers import counted
from tests.server.test_parked import counted as counted_parked
from tests.support.instance import running_instance, wait_until

FOREVER_S = 100
"""Longer than the tests wait for a result."""
MANY = [f"{number:080}" for number in range(600)]


@pytest.fixture(autouse=True)
def no_timers(monkeypatch):
    for name in ("CLIENT_WAIT_S_MAX", "CLIENT_POLL_FIRST_S", "CLIENT_POLL_LAST_S"):
        monkeypatch.setattr(readiness, name, FOREVER_S)
    monkeypatch.setattr(readiness, "CLIENT_TURN_MS", FOREVER_S * 1000)


@pytest.fixture
def pool():
    threads = ThreadPoolExecutor(20)
    yield threads
    threads.shutdown(wait=False)


@pytest.fixture
def key():
    return uuid.uuid4().hex


def call_sync(url, call, db=0):
    with shmcache.connect(url, db=db) as client:
        return call(client)


def call_async(url, call, db=0):
    async def run():
        async with shmcache.aio.Client(url, db=db) as client:
            return await call(client)

    return asyncio.run(run())


def waiters(instance):
    """Remote clients wait once for each key, local ones once for all."""
    return counted(instance, "waiters") + counted_parked(instance)[0]


def await_waiters(instance, *counts):
    wait_until(lambda: waiters(instance) in counts, 20, f"{counts} waiters")


def group(client, key):
    client.xgroup_create(key, "wait", mkstream=True)


def read_group(client, key, **options):
    return client.xreadgroup("wait", "consumer", {key: ">"}, block=0, **options)


def long_stream(client, key):
    for value in MANY[:200]:
        client.xadd(key, {"old": value})


def rename(client, key):
    client.rpush(f"{key}:other", *MANY)
    client.rename(f"{key}:other", key)


def transaction(client, key):
    client.pipeline(transaction=True).rpush(key, "new").set("a", 1).set("b", 1).set("c", 1).execute()


def nothing(client, key):
    pass


def push(client, key):
    client.rpush(key, "new")


def add(client, key):
    client.xadd(key, {"new": 1})


def pop(client, key):
    return client.blpop([key], 0)


# What exists before, the blocking call, its waiters, the write that ends it, and a part of its result.
CASES = {
    "blpop": (nothing, pop, 1, push, "new"),
    "several keys": (nothing, lambda c, k: c.brpop([*"uvwxyz", k, k], 0), 7, push, "new"),
    "blmove": (nothing, lambda c, k: c.blmove(k, f"{k}:to", 0), 1, push, "new"),
    "blmpop": (nothing, lambda c, k: c.blmpop(0, 2, "u", k, direction="LEFT"), 2, push, "new"),
    "bzpopmin": (nothing, lambda c, k: c.bzpopmin([k], 0), 1, lambda c, k: c.zadd(k, {"new": 1}), "new"),
    "large list": (nothing, pop, 1, lambda c, k: c.rpush(k, *MANY), MANY[0]),
    "rename": (nothing, pop, 1, rename, MANY[0]),
    "transaction": (nothing, pop, 1, transaction, "new"),
    "script": (nothing, pop, 1, lambda c, k: c.eval("redis.call('RPUSH', KEYS[1], 'new')", 1, k), "new"),
    "new stream": (nothing, lambda c, k: c.xread({k: "+"}, block=0), 1, add, "new"),
    "long stream": (long_stream, lambda c, k: c.xread({"u": "0", k: "$"}, block=0), 2, add, "new"),
    "group": (group, read_group, 1, add, "new"),
    "lock": (
        lambda c, k: c.set(k, 1),
        lambda c, k: c.lock(k, sleep=FOREVER_S).acquire(),
        1,
        "delete",
        "True",
    ),
    "lock that expires": (
        lambda c, k: c.set(k, 1),
        lambda c, k: c.lock(k, sleep=FOREVER_S).acquire(),
        1,
        lambda c, k: c.pexpire(k, 30),
        "True",
    ),
}


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("drive", "way", "db"),
    [(call_sync, "url", 0), (call_sync, "tcp", 3), (call_async, "url", 3), (call_async, "tcp", 0)],
)
def test_a_write_wakes_the_client(three_workers, pool, drive, way, db):
    with shmcache.connect(three_workers.url, db=db) as writer:
        for name, (prepare, call, count, write, expected) in CASES.items():
            key = uuid.uuid4().hex
            prepare(writer, key)
            result = pool.submit(drive, getattr(three_workers, way), lambda c, k=key, f=call: f(c, k), db)
            await_waiters(three_workers, count, *([1] if way == "url" else []))
            writer.delete(key) if write == "delete" else write(writer, key)
            assert expected in str(result.result(20)), name
            assert waiters(three_workers) == 0, name


@pytest.mark.parametrize(
    ("prepare", "call", "write", "command"),
    [(nothing, pop, push, "BLPOP"), (group, lambda c, k: read_group(c, k, count=1), add, "XREADGROUP")],
)
def test_an_element_wakes_one_consumer(three_workers, pool, key, monkeypatch, prepare, call, write, command):
    tries, run = [], shmcache.Client._run
    monkeypatch.setattr(shmcache.Client, "_run", lambda *args: (tries.append(args[1][0]), run(*args))[1])
    with shmcache.connect(three_workers.url) as writer:
        prepare(writer, key)
        results = []
        for count in range(1, 11):
            results.append(pool.submit(call_sync, three_workers.url, lambda c: call(c, key)))
            await_waiters(three_workers, count)
        for result in results:
            write(writer, key)
            assert "new" in str(result.result(20))
    assert tries.count(command) == len(results)


def test_one_push_of_many_elements_serves_every_consumer(three_workers, pool, key):
    results = [pool.submit(call_sync, three_workers.tcp, lambda c: pop(c, key)) for _ in range(10)]
    await_waiters(three_workers, 10)
    call_sync(three_workers.url, lambda c: c.rpush(key, *MANY))
    assert sorted(result.result(20)[1].decode() for result in results) == MANY[:10]


def test_an_entry_wakes_every_reader_and_every_group(three_workers, pool, key):
    with shmcache.connect(three_workers.url) as writer:
        calls = [lambda c: c.xread({key: "$"}, block=0)] * 3
        for name in "ab":
            writer.xgroup_create(key, name, mkstream=True)
            calls.append(lambda c, name=name: c.xreadgroup(name, "consumer", {key: ">"}, block=0))
        results = [pool.submit(call_sync, three_workers.url, call) for call in calls]
        await_waiters(three_workers, 5)
        add(writer, key)
    assert all("new" in str(result.result(20)) for result in results)


@pytest.mark.parametrize("write", [lambda c, k: c.xgroup_destroy(k, "wait"), lambda c, k: c.delete(k)])
def test_the_end_of_its_group_wakes_a_consumer(three_workers, pool, key, write):
    with shmcache.connect(three_workers.url) as writer:
        group(writer, key)
        result = pool.submit(call_sync, three_workers.url, lambda c: read_group(c, key))
        await_waiters(three_workers, 1)
        write(writer, key)
    assert isinstance(result.exception(20), ResponseError)
    assert result.exception().code == "NOGROUP"


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_a_cancelled_consumer_loses_no_element(three_workers, key, monkeypatch, way):
    monkeypatch.setattr(readiness, "CLIENT_TURN_MS", 5)

    async def run():
        async with shmcache.aio.Client(getattr(three_workers, way)) as client:
            tasks = []
            for count in (1, 2):
                tasks.append(asyncio.create_task(pop(client, key)))
                await asyncio.to_thread(await_waiters, three_workers, count)
            tasks[0].cancel()
            await client.rpush(key, "new")
            return await asyncio.wait_for(tasks[1], 20)

    assert asyncio.run(run())[1] == b"new"


@pytest.mark.parametrize(
    ("call", "write", "read"),
    [
        ("BLPOP {0} 0", "RPUSH {0} a b", "LRANGE {0} 0 -1"),
        ("BRPOP {{{0}}}:other {0} 0", "RPUSH {0} a b", "LRANGE {0} 0 -1"),
        ("BLMPOP 0 1 {0} left COUNT 2", "RPUSH {0} a b c", "LRANGE {0} 0 -1"),
        ("BZPOPMIN {0} 0", "ZADD {0} 0.1 a 2 b", "ZRANGE {0} 0 -1 WITHSCORES"),
        ("BZMPOP 0 1 {0} MAX COUNT 2", "ZADD {0} 0.1 a 2 b", "ZRANGE {0} 0 -1 WITHSCORES"),
    ],
)
def test_a_consumer_that_is_cancelled_after_the_pop_puts_it_back(three_workers, key, call, write, read):
    async def run(writer):
        async with shmcache.aio.Client(three_workers.url, db=2) as client:
            task = asyncio.create_task(client.execute_command(*call.format(key).split()))
            await asyncio.to_thread(await_waiters, three_workers, 1)
            # The loop stands still from here to the cancellation.
            writer.execute_command(*write.format(key).split())
            await_waiters(three_workers, 0)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    with shmcache.connect(three_workers.url, db=2) as writer:
        asyncio.run(run(writer))
        writer.execute_command(*write.format(f"{key}:untouched").split())
        found, expected = (
            writer.execute_command(*read.format(name).split()) for name in (key, f"{key}:untouched")
        )
        assert found == expected


@pytest.mark.parametrize("is_served", [False, True])
def test_ctrl_c_ends_the_wait_and_loses_no_element(three_workers, key, monkeypatch, is_served):
    receive = channels._receive

    def interrupted(used, until):
        # Only the main thread gets signals. A Cache of an earlier test may still renew its locks in another.
        own = used.values() if threading.current_thread() is threading.main_thread() else ()
        if not any(number & PARKED for channel in own for number in channel.owed):
            return receive(used, until)
        monkeypatch.setattr(channels, "_receive", receive)
        await_waiters(three_workers, 1)
        if is_served:
            push(writer, key)
        raise KeyboardInterrupt

    with shmcache.connect(three_workers.url) as client, shmcache.connect(three_workers.url) as writer:
        monkeypatch.setattr(channels, "_receive", interrupted)
        with pytest.raises(KeyboardInterrupt):
            pop(client, key)
        assert waiters(three_workers) == 0
        assert client.lrange(key, 0, -1) == ([b"new"] if is_served else [])


def test_a_task_keeps_waiting_when_its_client_is_closed(three_workers, key):
    async def run():
        async with shmcache.aio.Client(three_workers.url) as client:
            task = asyncio.create_task(pop(client, key))
            await asyncio.to_thread(await_waiters, three_workers, 1)
            await client.close()
            assert waiters(three_workers) == 1, "it keeps its place"
            await client.rpush(key, "new")
            return await asyncio.wait_for(task, 20)

    assert asyncio.run(run())[1] == b"new"


def test_a_pop_whose_reply_dies_with_the_worker_is_reported(pool, key, monkeypatch):
    with (
        running_instance(workers=1, relay_listen="tcp://127.0.0.1:0") as instance,
        shmcache.connect(instance.url, ack=1, ack_timeout=60, timeout=60) as client,
    ):
        # Replies are held for a replica that does not exist, so the first attempt is skipped.
        client.get(key)
        monkeypatch.setattr(client, "_run", lambda _args: None)
        result = pool.submit(pop, client, key)
        await_waiters(instance, 1)
        call_sync(instance.url, lambda c: push(c, key))
        instance.kill_worker()
        assert isinstance(result.exception(20), OutcomeUnknown)


def test_timeouts_hold(three_workers, key):
    with shmcache.connect(three_workers.tcp) as client:
        client.set(f"{key}:lock", 1)
        for call in (
            lambda: client.blpop([key, "u", "v"], 0.05),
            lambda: client.xread({key: "$"}, block=50),
            lambda: client.lock(f"{key}:lock").acquire(blocking_timeout=0.05),
        ):
            started = time.monotonic()
            assert not call()
            assert 0.05 <= time.monotonic() - started < FOREVER_S / 2


def test_a_blocked_client_survives_its_workers(pool, key):
    with running_instance(workers=2) as instance:
        result = pool.submit(call_sync, instance.url, lambda c: c.blpop([key, "u", "v", "w"], 0))
        await_waiters(instance, 1, 4)
        for shard in range(2):
            instance.wait_healed(shard, instance.kill_worker(shard), 20)
        await_waiters(instance, 1, 4)
        call_sync(instance.url, lambda c: push(c, key))
        assert result.result(20)[1] == b"new"
