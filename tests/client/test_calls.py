"""The native path of commands, pipelines and transactions, and what it leaves to `exchange`."""

import asyncio
import os
import signal
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

import shmcache
from shmcache import _engine
from shmcache.client import core
from shmcache.client.requests import execution
from shmcache.errors import CommandFailed, NotEnoughReplicas, NotReplicated, WrongType
from shmcache.limits import CLIENT_CALLS_PER_TURN_MAX
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.signals import suspend


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=2, memory="64MB") as running:
        yield running


@pytest.fixture
def cache(instance: RunningInstance) -> Iterator[shmcache.Client]:
    with shmcache.connect(instance.url, timeout=10) as client:
        client.flushall()
        for number in range(20):
            # A line to each worker.
            client.set(f"warm{number}", 1)
        yield client


def native(cache: shmcache.Client, *args: object) -> object:
    """By the native way alone."""
    return cache._call(args, 5.0)


def test_one_call_does_what_is_usual(cache: shmcache.Client) -> None:
    """Results as the methods give them, for keys and values of every plain type."""
    assert native(cache, "SET", "k", 1.5) is True
    assert native(cache, "GET", "k") == b"1.5"
    assert native(cache, "INCRBY", 7, 2**40) == 2**40
    assert native(cache, "GET", "7") == str(2**40).encode()
    assert native(cache, "EXPIRE", b"k", 100) is True
    assert native(cache, "PERSIST", "nothing") is False
    assert native(cache, "ZADD", "z", 0.1, "m") == 1
    assert native(cache, "ZINCRBY", "z", 1, "m") == 1.1
    assert native(cache, "TYPE", "z") == b"zset"
    assert native(cache, "RPOP", "nothing") is None
    assert native(cache, "RPUSH", "l", *range(100)) == 100
    assert native(cache, "LPOP", "l", 3) == [b"0", b"1", b"2"]


@pytest.mark.parametrize("args", [("SET", "k", True), ("SET", "k", memoryview(b"v")), ("INFO",), ("EVAL", "return 1", 0, {"db": 1}), ("NOSUCH", "k"), ("SET", "k", 2**70)])
def test_what_is_not_usual_takes_the_long_way(cache: shmcache.Client, args: tuple[object, ...]) -> None:
    with pytest.raises(_engine.Detour) as raised:
        native(cache, *args)
    assert raised.value.args == (), "nothing was sent"


def test_errors_do_not_tell_of_the_way(cache: shmcache.Client) -> None:
    cache.rpush("l", 1)
    for call, error in ((lambda: cache.incr("l"), WrongType), (lambda: cache.execute_command("SET", "k"), CommandFailed)):
        with pytest.raises(error) as raised:
            call()
        assert raised.value.__context__ is None


def test_other_threads_run_while_one_waits(instance: RunningInstance, cache: shmcache.Client) -> None:
    """Also others that ask the same worker, each by a line of its own."""
    pid = instance.worker_pid(0)
    found: list[object] = []
    threads = [threading.Thread(target=lambda: found.append(cache.incr("{warm1}n"))) for _ in range(3)]
    other = instance.worker_pid(1)
    for stopped in (pid, other):
        suspend(stopped)
    try:
        for thread in threads:
            thread.start()
        time.sleep(0.1)
        assert found == []
    finally:
        for stopped in (pid, other):
            os.kill(stopped, signal.SIGCONT)
    for thread in threads:
        thread.join()
    assert sorted(found) == [1, 2, 3]


class Interrupted(Exception):
    pass


def test_a_signal_ends_the_wait_and_nobody_gets_its_answer(instance: RunningInstance, cache: shmcache.Client) -> None:
    def interrupt(*_: object) -> None:
        raise Interrupted

    former = signal.signal(signal.SIGALRM, interrupt)
    workers = [instance.worker_pid(shard) for shard in (0, 1)]
    for pid in workers:
        suspend(pid)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.02)
        with pytest.raises(Interrupted):
            cache.incr("n")
    finally:
        signal.signal(signal.SIGALRM, former)
        for pid in workers:
            os.kill(pid, signal.SIGCONT)
    wait_until(lambda: cache.get("n") == b"1", 5, "the first was sent")
    assert [cache.incr("n"), cache.incrby("n", 10)] == [2, 12]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("after", [0.02, 0.2], ids=["in the native call", "behind it"])
def test_what_a_dead_worker_had_not_taken_is_done_once(instance: RunningInstance, cache: shmcache.Client, after: float) -> None:
    """Its successor is asked, by whoever waits at that moment."""
    shard = instance.snapshot().slots[2 * _engine.key_slot("n")]
    suspend(instance.worker_pid(shard))
    found: list[object] = []
    asking = threading.Thread(target=lambda: found.append(cache.incr("n")))
    asking.start()
    time.sleep(after)
    generation = instance.kill_worker(shard)
    asking.join()
    assert found == [1]
    instance.wait_healed(shard, generation)
    assert cache.incr("n") == 2


def keys_of(instance: RunningInstance) -> tuple[str, str]:
    """A key of each shard."""
    slots = instance.snapshot().slots
    found = {slots[2 * _engine.key_slot(f"k{number}")]: f"k{number}" for number in range(20)}
    return found[0], found[1]


def forbid_planning(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only frames that the dispatcher has sent may be continued in Python."""

    def forbid(owner: object, name: str) -> None:
        plan = getattr(owner, name)

        def forbidden(*args: Any, **options: Any) -> Any:
            # A backend of an earlier test may still be retrying its writes to a missing instance.
            assert threading.current_thread().name == "shmcache repair", "a command was planned in Python"
            return plan(*args, **options)

        monkeypatch.setattr(owner, name, forbidden)

    forbid(core.ClientCore, "_steps")
    forbid(execution, "own_batch_steps")


@pytest.mark.parametrize(("db", "decode"), [(0, False), (0, True), (3, False), (3, True)])
def test_several_keys_need_no_planning_in_python(
    instance: RunningInstance, cache: shmcache.Client, monkeypatch: pytest.MonkeyPatch, db: int, decode: bool
) -> None:
    low, high = keys_of(instance)
    text = str if decode else str.encode
    with shmcache.connect(instance.url, db=db, decode_responses=decode) as client:
        for number in range(20):
            client.set(f"warm{number}", 1)
        forbid_planning(monkeypatch)
        assert client.mset({low: 1, high: 2}) is True
        assert client.eval("return {redis.call('GET', KEYS[2]), -300}", 2, low, high) == [text("2"), -300]
        assert client.pipeline().incr(high).incr(low).get(high).execute() == [3, 2, text("3")]
        assert client.pipeline(transaction=True).incr(high).incr(low).execute() == [4, 3]
        assert client.pipeline().incr(high).rename(high, low).incr(high).incr(low).execute() == [5, True, 1, 6]
        assert client.with_options(ack=0).delete(low, high, "missing") == 2
        assert client.rpush(high, "x") == 1
        assert client.lmpop(2, low, high, direction="LEFT") == [text(high), [text("x")]]


def test_request_options_reach_the_worker(cache: shmcache.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    forbid_planning(monkeypatch)
    strict = cache.with_options(ack=1, ack_timeout=0.01)
    with pytest.raises((NotReplicated, NotEnoughReplicas)):
        strict.set("k", 1)
    with pytest.raises((NotReplicated, NotEnoughReplicas)):
        strict.pipeline().set("k", 1).set("other", 1).execute()
    assert cache.set("k", 1) is True


def test_an_error_in_one_wave_repeats_and_skips_nothing(instance: RunningInstance, cache: shmcache.Client) -> None:
    low, high = keys_of(instance)
    pipe = cache.pipeline()
    for _ in range(10):
        pipe.incr(low).incr(high)
    results = pipe.lpush(low, 1).rename(high, low).incr(low).execute(raise_on_error=False)
    assert results[:20] == [number // 2 + 1 for number in range(20)]
    assert type(results[20]) is WrongType
    assert results[21:] == [True, 11]


def test_a_script_that_is_repeated_keeps_its_place(instance: RunningInstance, cache: shmcache.Client) -> None:
    """Its undeclared key is in a lower shard, so its first worker may refuse it."""
    low, high = keys_of(instance)
    script = "redis.call('SET', ARGV[1], 1) return redis.call('RPUSH', KEYS[1], 'second')"
    pipe = cache.pipeline().rpush(high, "first").eval(script, 1, high, low).rpush(high, "third")
    assert pipe.execute() == [1, 2, 3]
    assert cache.lrange(high, 0, -1) == [b"first", b"second", b"third"]


def test_tasks_get_their_own_replies(
    instance: RunningInstance, cache: shmcache.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They share the lines, also after one of them was cancelled while it waited."""
    low, high = keys_of(instance)

    async def count(client: Any, key: str) -> list[Any]:
        return [(await client.incr(key), await client.pipeline().echo(key).incr(high).execute()) for _ in range(20)]

    async def main() -> None:
        async with shmcache.aio.connect(instance.url) as client:
            await client.pipeline().set(low, 0).set(high, 0).execute()
            forbid_planning(monkeypatch)
            cache.execute_command("LEASE", "held", "other", 60_000)
            waiter = asyncio.ensure_future(client.execute_command("LEASE", "held", "me", 60_000, "WAIT", 3_000))
            await asyncio.sleep(0)
            waiter.cancel()
            keys = [f"task{number}" for number in range(8)]
            for key, found in zip(keys, await asyncio.gather(*(count(client, key) for key in keys)), strict=True):
                assert [(own, echo) for own, (echo, _) in found] == [(n + 1, key.encode()) for n in range(20)]
            assert await client.get(high) == b"160"

    asyncio.run(main())


def test_calls_that_never_wait_still_yield_to_the_loop(instance: RunningInstance) -> None:
    async def main() -> None:
        async with shmcache.aio.connect(instance.url) as client:
            await client.set("k", 1)
            client._call = lambda *_: True
            turns: list[None] = []
            asyncio.get_running_loop().call_soon(turns.append, None)
            for _ in range(CLIENT_CALLS_PER_TURN_MAX):
                await client.set("k", 1)
            assert turns

    asyncio.run(main())


def test_a_pipeline_keeps_its_order_over_a_stalled_shard(instance: RunningInstance, cache: shmcache.Client) -> None:
    """The coordinator refuses the cross-shard command meanwhile, and the client repeats it."""
    low, high = keys_of(instance)
    cache.rpush(high, "moved")
    pipe = cache.pipeline().rpush(low, "first").lmove(high, low, "LEFT", "RIGHT").rpush(low, "last")
    pid = instance.worker_pid(1)
    resume = threading.Timer(0.4, os.kill, (pid, signal.SIGCONT))
    suspend(pid)
    resume.start()
    try:
        assert pipe.execute() == [1, b"moved", 3]
    finally:
        resume.join()
    assert cache.lrange(low, 0, -1) == [b"first", b"moved", b"last"]
