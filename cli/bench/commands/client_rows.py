"""The rows `client`: multi-key and asyncio calls of the Python client, and of redis-py over a Unix socket."""

import asyncio
import dataclasses
import itertools
import time
from collections.abc import Callable
from typing import Any, Final

from ..common.contest import OURS, Sample, Server, alternate, compare
from ..common.region import VALUE, key_of
from ..common.results import Row
from ..common.timing import percentiles

CALLS: Final = {
    "mset": ("mset of 10", ">= 4x"),
    "delete": ("delete of 3", ">= 4x"),
    "pipeline": ("pipeline of 10 SETs", ">= 4x"),
    "script": ("script on 10 keys", ">= 2x"),
    "asyncio": ("asyncio Cache.set", ">= 4x"),
}
"""Name -> title, target."""
_SCRIPT: Final = "for _, key in ipairs(KEYS) do redis.call('set', key, ARGV[1]) end"
_BATCHES: Final = [
    dict.fromkeys(map(key_of, range(first, first + 10)), VALUE) for first in range(0, 1000, 10)
]
"""Many, so that the keys fall on the shards in every way."""


def _call(client: Any, name: str) -> Callable[[dict[bytes, bytes]], object]:
    def pipeline(batch: dict[bytes, bytes]) -> None:
        queued = client.pipeline(transaction=False)
        for key in batch:
            queued.set(key, VALUE)
        queued.execute()

    if name == "script":
        sha = client.script_load(_SCRIPT)
        return lambda batch: client.evalsha(sha, len(batch), *batch, VALUE)
    if name == "delete":
        return lambda batch: client.delete(*itertools.islice(batch, 3))
    return pipeline if name == "pipeline" else client.mset


def _sample(times_ns: list[int], cpu_us: float) -> Sample:
    found = percentiles(times_ns)
    return Sample(found.p50_us, cpu_us / found.count, found.p99_us)


def _blocking(server: Server, name: str, seconds: float) -> Sample:
    import redis

    import shmcache

    connect: Any = shmcache.connect if server.name == OURS else redis.Redis.from_url
    with connect(server.url) as client:
        call, clock, cpu_us = _call(client, name), time.perf_counter_ns, 0.0
        times: list[int] = []
        client.mset(_BATCHES[0])
        call(_BATCHES[0])
        until = clock() + seconds * 1e9
        while not times or clock() < until:
            if name == "delete":
                client.mset({key: VALUE for batch in _BATCHES for key in itertools.islice(batch, 3)})
            meter = server.cpu_meter()
            for batch in _BATCHES if name == "delete" else itertools.cycle(_BATCHES):
                began = clock()
                call(batch)
                times.append(clock() - began)
                if began >= until:
                    break
            cpu_us += meter()
    return _sample(times, cpu_us)


async def _awaited(server: Server, seconds: float) -> Sample:
    import redis.asyncio

    import shmcache.aio

    ours = server.name == OURS
    cache: Any = (
        shmcache.aio.Cache(server.url, when_down="raise")
        if ours
        else redis.asyncio.Redis.from_url(server.url)
    )
    keys = [key.decode() for batch in _BATCHES for key in batch]
    async with cache:
        for key in keys[:10]:
            await cache.set(key, VALUE)
        clock, times, meter = time.perf_counter_ns, [], server.cpu_meter()
        until = clock() + seconds * 1e9
        for key in itertools.cycle(keys):
            began = clock()
            await cache.set(key, VALUE)
            times.append(clock() - began)
            if began >= until:
                break
        return _sample(times, meter())


def client(among: list[Server], name: str, seconds: float, rounds: int) -> list[Row]:
    def measure(server: Server) -> Sample:
        return (
            asyncio.run(_awaited(server, seconds)) if name == "asyncio" else _blocking(server, name, seconds)
        )

    title, target = CALLS[name]
    rows = compare(title, "us", target, alternate(among, rounds, measure))
    return [dataclasses.replace(row, peer=row.peer and f"redis-py, {row.peer}") for row in rows]
