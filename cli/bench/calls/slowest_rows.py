"""The calls that `shmcache bench slowest` times, written once for the sync and the asyncio client."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from inspect import isawaitable
from itertools import count
from typing import Any, Final

import shmcache
from shmcache import aio
from shmcache.limits import CLIENT_RETRY_DELAY_MS

from ..common import temporary
from ..common.launcher import free_port
from ..common.results import Row
from ..common.timing import clock_overhead_ns, percentiles, without_garbage_collection

TIMER_MS: Final = CLIENT_RETRY_DELAY_MS
"""The shortest timer that a client falls back on when a wake-up is lost."""
_KEYS: Final = [f"key:{number:012}" for number in range(100)]
_VALUE: Final = bytes(64)
_LARGE_VALUE: Final = bytes(200_000)
"""Several times a line's ring, so both sides also wait for room."""
_WARM_UP_CALLS: Final = 20
"""Enough to open a line to each worker."""
_PUSH_AFTER_S: Final = 0.03

Step = Callable[[int], Any]
"""Gets the number of the call. With asyncio it returns an awaitable."""


def run(worker_counts: list[int], ways: list[str], seconds: float) -> list[Row]:
    rows = []
    for workers in worker_counts:
        tcp = f"tcp://127.0.0.1:{free_port()}"
        with temporary.instance(workers=workers, memory=256 << 20, pin="false", listen=tcp) as name:
            for way in ways:
                url = tcp if way.startswith("tcp") else f"shm://{name}"
                rows += asyncio.run(_rows(url, way.endswith("asyncio"), seconds, f"{way}, {workers} workers"))
    return rows


async def _rows(url: str, is_asyncio: bool, seconds: float, setting: str) -> list[Row]:
    cache: Any = (aio.Cache if is_asyncio else shmcache.Cache)(url, when_down="raise")
    client, subscriber = cache.client, cache.client.pubsub(ignore_subscribe_messages=True)
    try:
        await _result(client.flushall())
        await _result(client.mset(dict.fromkeys(_KEYS, _VALUE)))
        await _result(subscriber.subscribe("heard"))
        rows = []
        for kind, steps in (_client_calls(client, subscriber) | _cache_calls(cache)).items():
            rows.append(_row(f"{kind} ({setting})", await _timed(steps, seconds)))
        for kind, keys in (("BLPOP", ["queue"]), ("BLPOP of 4 keys", ["a", "b", "c", "queue"])):
            woken = await _woken_pops(url, client, keys, seconds)
            rows.append(_row(f"{kind}, from the push ({setting})", woken))
        return rows
    finally:
        await _result(subscriber.close())
        await _result(cache.close())


def _key(number: int) -> str:
    return _KEYS[number % len(_KEYS)]


def _client_calls(client: Any, subscriber: Any) -> dict[str, tuple[Step, ...]]:
    def sets(keys: list[str], value: bytes, *, transaction: bool = False) -> Any:
        pipeline = client.pipeline(transaction)
        for key in keys:
            pipeline.set(key, value)
        return pipeline.execute()

    script = client.register_script("for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end")
    large_keys = [f"large:{number}" for number in range(4)]
    return {
        "GET": (lambda n: client.get(_key(n)),),
        "SET": (lambda n: client.set(_key(n), _VALUE),),
        "SET of 200 KB": (lambda n: client.set(large_keys[n % 4], _LARGE_VALUE),),
        "MGET of 10": (lambda _: client.mget(_KEYS[:10]),),
        "MSET of 10": (lambda _: client.mset(dict.fromkeys(_KEYS[:10], _VALUE)),),
        "DEL of 10": (lambda _: client.delete(*(f"missing:{key}" for key in _KEYS[:10])),),
        "PING": (lambda _: client.ping(),),
        "pipeline of 100 SETs": (lambda _: sets(_KEYS, _VALUE),),
        "pipeline of 4 SETs of 200 KB": (lambda _: sets(large_keys, _LARGE_VALUE),),
        "transaction of 10 SETs": (lambda _: sets(_KEYS[:10], _VALUE, transaction=True),),
        "script, 1 key": (lambda n: script([_key(n)], [_VALUE]),),
        "script, 4 keys": (lambda _: script(_KEYS[:4], [_VALUE]),),
        "RPUSH and BLPOP": (
            lambda n: client.rpush(f"list:{n % 8}", _VALUE),
            lambda n: client.blpop([f"list:{n % 8}"], 5),
        ),
        "PUBLISH": (lambda _: client.publish("unheard", _VALUE),),
        "PUBLISH and receive": (
            lambda _: client.publish("heard", _VALUE),
            lambda _: subscriber.get_message(timeout=5),
        ),
    }


def _cache_calls(cache: Any) -> dict[str, tuple[Step, ...]]:
    lock, semaphore, new = cache.lock("lock"), cache.semaphore("semaphore", 2), count()
    return {
        "Cache.set": (lambda n: cache.set(_key(n), _VALUE),),
        "Cache.get": (lambda n: cache.get(_key(n)),),
        "Cache.set_many of 100": (lambda _: cache.set_many(dict.fromkeys(_KEYS, _VALUE)),),
        "Cache.get_many of 100": (lambda _: cache.get_many(_KEYS),),
        "Cache.incr": (lambda n: cache.incr(f"count:{n % 8}", ttl=60),),
        "Cache miss": (lambda _: cache.get_or_compute(next(new), lambda: _VALUE),),
        "Cache miss of 10": (lambda _: cache.get_or_compute_many([next(new) for _ in range(10)], list),),
        "Cache.lock": (lambda _: lock.acquire(), lambda _: lock.release()),
        "Cache.semaphore": (lambda _: semaphore.acquire(), lambda _: semaphore.release()),
    }


async def _result(returned: Any) -> Any:
    return await returned if isawaitable(returned) else returned


async def _timed(steps: tuple[Step, ...], seconds: float) -> list[int]:
    """Nanoseconds of each call. Whether a result is awaitable is decided once, outside of the timing."""
    is_awaited = False
    for number in range(_WARM_UP_CALLS):
        for step in steps:
            is_awaited = isawaitable(returned := step(number))
            await _result(returned)
    clock, samples = time.perf_counter_ns, list[int]()
    ended = clock()
    until = ended + seconds * 1e9
    with without_garbage_collection():
        while ended < until:
            number, begun = len(samples), clock()
            for step in steps:
                returned = step(number)
                if is_awaited:
                    await returned
            ended = clock()
            samples.append(ended - begun)
    return samples


async def _woken_pops(url: str, client: Any, keys: list[str], seconds: float) -> list[int]:
    """Nanoseconds from another thread's push to the return of a BLPOP that was waiting."""
    samples: list[int] = []
    with shmcache.connect(url) as producer, ThreadPoolExecutor(1) as thread:

        def push() -> None:
            time.sleep(_PUSH_AFTER_S)
            producer.rpush("queue", time.perf_counter_ns())

        until = time.monotonic() + seconds
        while not samples or time.monotonic() < until:
            pushed = thread.submit(push)
            popped = await _result(client.blpop(keys, 30))
            ended = time.perf_counter_ns()
            pushed.result()
            samples.append(ended - int(popped[1]))
    return samples


def _row(work: str, samples_ns: list[int]) -> Row:
    times = percentiles(samples_ns, clock_overhead_ns(1000))
    slow = sum(sample >= TIMER_MS * 1e6 for sample in samples_ns)
    return Row(
        work,
        times.max_us,
        "us, slowest",
        f"< {TIMER_MS * 1000:,}",
        p50_us=times.p50_us,
        p99_us=times.p99_us,
        p999_us=times.p999_us,
        note=f"{times.count:,} calls" + (f"; {slow:,} took {TIMER_MS} ms or more" if slow else ""),
    )
