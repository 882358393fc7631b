"""A cancelled write keeps its order, and a cancelled blocking pop loses no element."""

import asyncio
import contextlib
import itertools
import socket
import uuid

import pytest

import shmcache
from shmcache.client import cancellation
from shmcache.client.requests.blocking_commands import readiness
from shmcache.client.routing.exchange import Receive
from shmcache.errors import Unavailable
from shmcache.protocol.commands import slot_of_key
from tests.server.test_parked import counted
from tests.support.instance import wait_until
from tests.support.signals import stopped
from tests.support.valve import Valve

WRITES = {
    "command": lambda client, values: client.mset(values),
    "transaction": lambda client, values: client.pipeline(transaction=True).mset(values).execute(),
    "wait_for": lambda client, values: asyncio.wait_for(client.with_options(ack=0).mset(values), 60),
}


def key_in(client, shard):
    keys = (uuid.uuid4().hex for _ in itertools.count())
    return next(key for key in keys if client._route.slots.shard_of[slot_of_key(key)] == shard)


async def cancel_after(turns, call):
    """The call's result, or None if it was still running after so many turns of the loop."""
    task = asyncio.create_task(call)
    for _ in range(turns):
        await asyncio.sleep(0)
    task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        return await task


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_only_writes_of_its_keys_wait_for_a_cancelled_write(three_workers, way, write):
    async def run():
        async with shmcache.aio.connect(getattr(three_workers, way), timeout=60, db=3) as client:
            first, second, other = (key_in(client, shard) for shard in (0, 1, 1))
            await client.mset({first: "old", second: "old"})
            with stopped(three_workers.worker_pid(0)):
                await cancel_after(5, WRITES[write](client, {first: "cancelled", second: "cancelled"}))
                later = asyncio.create_task(client.set(second, "later"))
                assert await client.set(other, 1)
                assert await client.get(second) == b"old"
                with pytest.raises(Unavailable, match="cancelled write"):
                    await client.pipeline().delete(second).execute(timeout=0.06)
            await later
            assert await client.mget(first, second) == [b"cancelled", b"later"]
            assert not client._cancelled

    asyncio.run(run())


def test_a_cancelled_write_without_a_reply_holds_its_keys_until_its_deadline(three_workers):
    async def run():
        async with shmcache.aio.connect(three_workers.url, timeout=60) as client:
            first, second = key_in(client, 0), key_in(client, 1)
            await client.set(first, "old")
            with stopped(three_workers.worker_pid(0)):
                with contextlib.suppress(shmcache.ShmcacheError):
                    await cancel_after(1, client.mset({first: "late", second: "late"}, timeout=0.1))
                await client.set(second, "later")
            await client.append(first, "er")
            assert await client.mget(first, second) == [b"older", b"later"]

    asyncio.run(run())


@pytest.mark.parametrize("options", [{}, {"db": 2, "decode_responses": True}], ids=["bytes", "text"])
@pytest.mark.parametrize("pop", ["BLPOP {} 0", "BZPOPMIN {} 0", "BZMPOP 0 1 {} MIN"])
@pytest.mark.parametrize("way", ["url", "tcp", "memory"])
def test_a_pop_loses_nothing_wherever_it_is_cancelled(three_workers, in_memory, way, pop, options):
    url = in_memory.url if way == "memory" else getattr(three_workers, way)
    key, count = uuid.uuid4().hex, 8

    async def consume(client, cancels):
        if pop.startswith("BL"):
            await client.rpush(key, *range(count))
        else:
            await client.zadd(key, {str(number): number / 3 for number in range(count)})
        words, results = pop.format(key).split(), []
        for turns in range(count):
            result = await cancel_after(turns, client.execute_command(*words)) if cancels else None
            results.append(result or await asyncio.wait_for(client.execute_command(*words), 20))
        return results

    async def run():
        async with shmcache.aio.connect(url, timeout=60, **options) as client:
            client._channels.owes_a_turn = lambda: True
            assert await consume(client, True) == await consume(client, False)
            assert not await client.exists(key)

    asyncio.run(run())


@pytest.mark.parametrize("way", ["url", "tcp", "parked"])
def test_a_cancelled_pop_does_not_wait_for_a_stalled_worker(three_workers, monkeypatch, way):
    monkeypatch.setattr(cancellation, "CLIENT_CANCELLED_CLOSE_S", 60)

    async def run():
        async with shmcache.aio.connect(getattr(three_workers, way, three_workers.url), timeout=60) as client:
            key = key_in(client, 0)
            if way != "parked":
                await client.rpush(key, "a", "b")
            task = asyncio.create_task(client.blpop(key))
            if way == "parked":
                await asyncio.to_thread(wait_until, lambda: counted(three_workers)[0], 20)
            with stopped(three_workers.worker_pid(0)):
                await asyncio.sleep(0)
                task.cancel()
                await asyncio.wait([task], timeout=20)
                assert task.cancelled()
            if way == "parked":
                await client.rpush(key, "a", "b")
        return key

    with shmcache.connect(three_workers.url) as reader:
        assert reader.lrange(asyncio.run(run()), 0, -1) == [b"a", b"b"]


def test_a_cancelled_pop_is_put_back_before_later_writes_after_its_connection_breaks(three_workers):
    async def run(key):
        async with shmcache.aio.connect(f"tcp://127.0.0.1:{valve.port}", timeout=60) as client:
            await client.rpush(key, "popped")
            valve.set(0)
            await cancel_after(1, client.blpop(key))
            wait_until(lambda: not reader.exists(key), 20)
            for connection in valve._sockets:
                with contextlib.suppress(OSError):
                    connection.shutdown(socket.SHUT_RDWR)
            valve.set(None)
            await client.lpush(key, "later")
            assert reader.lrange(key, 0, -1) == [b"later", b"popped"]

    valve = Valve(int(three_workers.tcp.rpartition(":")[2]), of_replies=True)
    with contextlib.closing(valve), shmcache.connect(three_workers.url) as reader:
        asyncio.run(run(uuid.uuid4().hex))


@pytest.mark.parametrize("turns", [None, 0, 1])
def test_a_pop_is_put_back_although_the_program_ends(three_workers, monkeypatch, turns):
    monkeypatch.setattr(cancellation, "CLIENT_PUT_BACK_WAIT_S", 0)
    monkeypatch.setattr(cancellation, "CLIENT_CLEANUP_EXIT_S", 60)
    client, key = shmcache.aio.connect(three_workers.tcp, timeout=60), uuid.uuid4().hex

    async def run(stall):
        await client.rpush(key, "job")
        stall.enter_context(stopped(three_workers.router_pid()))
        task = asyncio.create_task(client.blpop(key))
        task.add_done_callback(lambda _: task.get_loop().call_later(0.01, stall.close))
        await asyncio.sleep(0)
        if turns is not None:
            task.cancel()
            for _ in range(turns):
                await asyncio.sleep(0)

    with contextlib.ExitStack() as stall:
        asyncio.run(run(stall))
    asyncio.run(client.close())
    with shmcache.connect(three_workers.tcp, timeout=60) as reader:
        assert reader.lpop(key) == b"job"


@pytest.mark.parametrize("call", ["acquire", "release"])
def test_the_end_of_a_program_during_a_call_leaves_the_lock_free(three_workers, monkeypatch, call):
    monkeypatch.setattr("shmcache.client.lock.LOCK_CANCEL_WAIT_S", 0)
    monkeypatch.setattr(cancellation, "CLIENT_CLEANUP_EXIT_S", 60)
    client, key = shmcache.aio.connect(three_workers.tcp, timeout=60), uuid.uuid4().hex

    async def main(stall):
        lock = client.lock(key)
        await (lock.acquire() if call == "release" else lock.locked())
        stall.enter_context(stopped(three_workers.router_pid()))
        task = asyncio.create_task(getattr(lock, call)())
        task.add_done_callback(lambda _: task.get_loop().call_later(0.01, stall.close))
        for _ in range(3):
            await asyncio.sleep(0)

    with contextlib.ExitStack() as stall:
        asyncio.run(main(stall))
    with shmcache.connect(three_workers.tcp, timeout=60) as other:
        is_held = other.delete(key)
    asyncio.run(client.close())
    assert not is_held


def test_a_write_waits_for_one_cancelled_write_at_a_time():
    async def run():
        cancelled, ends = cancellation.CancelledWrites(), [asyncio.Future() for _ in range(10)]
        for end in ends:
            cancelled._hold({b"k"}, end, None)
        write = asyncio.create_task(cancelled.wait([("INCR", b"k")], 60))
        while ends:
            for _ in range(3):
                await asyncio.sleep(0)
            assert sum(len(end._callbacks) for end in ends) == len(ends) + 1
            ends.pop().set_result(None)
        assert await write

    asyncio.run(run())


def test_a_polling_greenlet_sleeps_also_after_a_round_trip_longer_than_its_pause(monkeypatch):
    monkeypatch.setattr(readiness, "is_monkey_patched", lambda: True)
    waits = readiness.Readiness(None, 0, [], poll_s=0)
    monkeypatch.setattr(waits, "_ask", lambda _: iter(()))
    assert [type(step) for step in waits.wait(60)] == [Receive]
