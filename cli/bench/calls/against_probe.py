"""The client of `shmcache bench against`. It runs by its path in either release, so it uses public API only.

Its arguments are an instance's URL and, to measure pipelines, the Unix socket of its Redis port; then "full"
to fill the cache first, "large" and the server's pids, or its TCP URL. If the first URL is a TCP one, the
router's pid follows.
It prints a line of JSON that describes it, then answers each input line
"CALL SECONDS" with the median nanoseconds of one such call.
The workloads that it shares with `bench cache` come from this directory tree, so both releases run the same.
"""

import asyncio
import functools
import json
import os
import resource
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from itertools import chain, count, cycle, repeat
from pathlib import Path
from types import ModuleType
from typing import Any

import shmcache

KEYS = [f"key:{number:012}" for number in range(500)]
VALUE = bytes(64)
ROUTER_CPU = ", router's CPU time"
SERVER_CPU = ", server's CPU time"
ORDERS = [{"item": key, "count": 2} for key in KEYS]
SIGNED = "memoize hit, signed dataclass", "memoize hit, signed Pydantic model"
FIRST_HIT = "import and first hit, CPU time of a new process"
FIRST_HIT_PROGRAM = """
import sys
from shmcache import Cache

@Cache(sys.argv[1], when_down="raise").memoize(3600)
def square(number):
    return number * number

square(7)
sys.exit(square.cache_info().misses)
"""


@functools.cache
def shared(module: str) -> Any:
    """A module of these benchmarks. `shmcache.cli.bench` would have that of the measured release."""
    sys.modules.setdefault("bench", ModuleType("bench")).__path__ = [str(Path(__file__).parents[1])]
    return import_module(f"bench.{module}")


def price(key: str) -> float:
    return len(key) / 2


def total(order: dict[str, Any]) -> float:
    return float(price(order["item"]) * order["count"])


def discounted(rate: int) -> Callable[[str], float]:
    return lambda key: price(key) / rate


def member_batches(client: Any) -> dict[str, Callable[[], Any]]:
    """Small members of large collections. A write has them all, so that the time is mostly the engine's."""
    kept, pairs = [f"kept:{key}" for key in KEYS], dict.fromkeys(KEYS, 1)
    client.hset("hash", mapping=dict.fromkeys(kept, 1))
    client.sadd("set", *kept)
    client.zadd("zset", dict.fromkeys(kept, 1))

    def in_turn(*calls: Callable[[], Any]) -> Callable[[], Any]:
        return lambda: (call() for call in calls)

    return {
        "HGET": lambda: map(client.hget, repeat("hash"), kept),
        "SISMEMBER": lambda: map(client.sismember, repeat("set"), kept),
        "ZSCORE": lambda: map(client.zscore, repeat("zset"), kept),
        "HSET and HDEL": in_turn(
            lambda: client.hset("hash", mapping=pairs), lambda: client.hdel("hash", *KEYS)
        ),
        "SADD and SREM": in_turn(lambda: client.sadd("set", *KEYS), lambda: client.srem("set", *KEYS)),
        "ZADD and ZREM": in_turn(lambda: client.zadd("zset", pairs), lambda: client.zrem("zset", *KEYS)),
    }


def cache_reads(url: str) -> dict[str, Callable[[], Any]]:
    cache, numbers = shmcache.Cache(url, when_down="raise"), count()
    memoized, missing = cache.memoize(3600)(price), cache.memoize(1, key="price:{key}")(price)
    tagged = cache.memoize(1, key="tagged:{key}", tags=["{key}"])(price)
    cache.set_many({key: key for key in KEYS})
    return {
        "Cache.get": lambda: map(cache.get, KEYS),
        "Cache.get miss": lambda: map(cache.get, range(len(KEYS))),
        "memoize hit": lambda: map(memoized, KEYS),
        "memoize miss": lambda: map(missing, [str(next(numbers)) for _ in KEYS]),
        "memoize miss, new tag": lambda: map(tagged, [str(next(numbers)) for _ in KEYS]),
    }


def batches(url: str) -> dict[str, Callable[[], Any]]:
    """Each batch is one call per key. `map` loops in C, so the loop hardly counts."""
    client = shmcache.connect(url)
    found: dict[str, Callable[[], Any]] = {
        "SET": lambda: map(client.set, KEYS, repeat(VALUE)),
        "GET": lambda: map(client.get, KEYS),
    }
    if hasattr(shmcache, "Cache"):
        cache = shmcache.Cache(url, when_down="raise")
        of_dict, closure = cache.memoize(3600)(total), cache.memoize(3600)(discounted(2))
        found["Cache.set"] = lambda: map(cache.set, KEYS, KEYS)
        found |= cache_reads(url)
        found["memoize hit, dict"] = lambda: map(of_dict, ORDERS)
        found["memoize hit, closure"] = lambda: map(closure, KEYS)
        models, signed = shared("cache.models"), shmcache.Cache(url, when_down="raise", pickle=[VALUE])
        found["memoize hit, one int"] = partial(map, cache.memoize(3600)(models.square), range(len(KEYS)))
        for name, function in zip(SIGNED, (models.user, models.order), strict=True):
            found[name] = partial(map, signed.memoize(3600)(function), range(len(KEYS)))
    return found | member_batches(client)


def single_calls(
    url: str, found: dict[str, Callable[[], Any]], directory: str
) -> dict[str, Callable[[], Any]]:
    """Slow or paused calls, which are timed one by one. Each entry prepares its call and returns it."""
    idle = shared("common.samples").AFTER_IDLE

    def one_of(batch: Callable[[], Any]) -> Callable[[], Any]:
        return chain.from_iterable(iter(batch, None)).__next__

    def first_hit() -> Callable[[], Any]:
        command = [sys.executable, "-c", FIRST_HIT_PROGRAM, url]
        # An installation without cached bytecode would take over twice as long.
        variables = os.environ | {"PYTHONPYCACHEPREFIX": directory, "PYTHONDONTWRITEBYTECODE": ""}
        # This process stores the bytecode and the result. The others fail if they miss.
        subprocess.call(command, env=variables)
        return partial(subprocess.check_call, command, env=variables)

    @functools.cache
    def django() -> dict[str, Callable[[], Any]]:
        module = shared("cache.django_site")
        site, backend = module.Site(directory), import_module("shmcache.django").Cache(url, {"TIMEOUT": 3600})
        return {"whole request": site.request_with(backend), "aset": partial(module.aset, backend)}

    paused = "Cache.get", "memoize hit", "memoize miss", "memoize hit, one int", *SIGNED
    calls: dict[str, Callable[[], Any]] = {name + idle: partial(one_of, found[name]) for name in paused}
    calls[FIRST_HIT] = first_hit
    # Django is set up last, because `memoize` adds a configured Django's state to its keys.
    for work in ("whole request", "aset") if find_spec("django") and find_spec("shmcache.django") else ():
        calls[f"Django, {work}"] = calls[f"Django, {work}{idle}"] = partial(lambda one: django()[one], work)
    return {name: functools.cache(prepare) for name, prepare in calls.items()}


def pipeline_batches(url: str, path: str, full_or_tcp: str = "", *_pids: str) -> dict[str, Callable[[], Any]]:
    """Each batch is one or two commands per key. The port's requests are encoded beforehand."""
    client, port = shmcache.connect(url), socket.socket(socket.AF_UNIX)
    port.connect(path)
    loop, awaited = asyncio.new_event_loop(), shmcache.aio.connect(url)

    def by_client(commands: list[list[str]], client: Any = client) -> Any:
        pipe = client.pipeline()
        for command in commands:
            pipe.execute_command(*command)
        return pipe.execute()

    async def by_asyncio(commands: list[list[str]]) -> None:
        await by_client(commands, awaited)

    further: dict[str, Any] = {"asyncio": lambda commands: loop.run_until_complete(by_asyncio(commands))}
    if full_or_tcp.startswith("tcp:"):
        further["tcp"] = partial(by_client, client=shmcache.connect(full_or_tcp))

    def by_port(request: bytes) -> None:
        port.sendall(request)
        replies = b"\n"
        while not replies.endswith(b"+PONG\r\n"):
            replies += port.recv(1 << 16) or b"\n-closed"
            if b"\n-" in replies:
                raise RuntimeError(replies)

    def encoded(commands: list[list[str]]) -> bytes:
        words = ["".join(f"${len(word)}\r\n{word}\r\n" for word in one) for one in commands]
        return "".join(f"*{len(one)}\r\n{text}" for one, text in zip(commands, words, strict=True)).encode()

    def for_keys(*lines: str) -> list[list[str]]:
        return [line.format(key).split() for key in KEYS for line in lines]

    if full_or_tcp == "large":
        large = shared("calls.large_commands")
        for commands in large.fill():
            by_port(encoded([*commands, ["PING"]]))
        rows = large.rows(len(KEYS)).items()
        turns = {name: cycle([[encoded([*one, ["PING"]])] for one in pipelines]) for name, pipelines in rows}
        return {
            name + SERVER_CPU: partial(lambda one: map(by_port, next(one)), turns[name]) for name in turns
        }
    if full_or_tcp == "full":
        sets = encoded([*for_keys("SET ########{} " + "v" * 300), ["PING"]])
        new_keys = (sets.replace(b"########", b"%08d" % number) for number in count())
        while client.info()["evicted_keys"] <= client.dbsize() // 2:
            by_port(next(new_keys))
        return {"SET (port)": lambda: map(by_port, [next(new_keys)])}
    jobs = [*for_keys("HSET job:{} state new", "LPUSH jobs {}"), ["DEL", "jobs"]]
    mixed = [one if at % 10 else ["SET", one[1], "value"] for at, one in enumerate(for_keys("GET {}"))]
    found: dict[str, Callable[[], Any]] = {}
    for name, pipelines in {
        "SET": [for_keys("SET {} value")],
        "GET": [for_keys("GET {}")],
        "GET and 10 % SET": [mixed],
        "GET and 10 % SET, 20 at a time": [mixed[at : at + 20] for at in range(0, len(mixed), 20)],
        "ZINCRBY": [for_keys("ZINCRBY scores:{} 1 member")],
        "LPUSH and LTRIM": [for_keys("LPUSH log:{} line", "LTRIM log:{} 0 9")],
        "HSET and LPUSH": [jobs],
        "HSET and LPUSH, 10 jobs at a time": [jobs[at : at + 20] for at in range(0, len(jobs), 20)],
    }.items():
        found[f"{name} (port)"] = partial(map, by_port, [encoded([*one, ["PING"]]) for one in pipelines])
        found[f"{name} (shm)"] = partial(map, by_client, pipelines)
        if name.startswith("GET"):
            found |= {f"{name} ({way})": partial(map, run, pipelines) for way, run in further.items()}
    scripts = encoded([*for_keys("EVAL return(redis.call('SET',KEYS[1],'value')) 1 {}"), ["PING"]])
    found["EVAL (port)"] = partial(map, by_port, [scripts])
    names = [f"{key}:{number}" for key in KEYS for number in range(10)]
    pairs = [word for name in names for word in (name, "1")]
    in_database = [["SELECT", "1"], ["MSET", *pairs]]
    by_port(encoded([["HSET", "hash", "kept", "1", *pairs], ["ZADD", "zset", "1", "kept"], ["PING"]]))
    for name, commands in {
        "HSET that overwrites": [["HSET", "hash", *pairs]],
        "HDEL and HSET": [["HDEL", "hash", *names], ["HSET", "hash", *pairs]],
        "ZADD and ZREM": [["ZADD", "zset", *pairs[::-1]], ["ZREM", "zset", *names]],
        "MSET and FLUSHDB": [*in_database, ["FLUSHDB"]],
        "SWAPDB": [*in_database, *[["SWAPDB", "1", "2"]] * 4],
    }.items():
        request = encoded([*commands, ["SELECT", "0"], ["PING"]])
        found[f"{name}, 5,000 elements (port)"] = partial(map, by_port, [request])
    return found


def tcp_batches(url: str) -> dict[str, Callable[[], Any]]:
    """A round trip is slow, so these have fewer keys."""
    del KEYS[50:]
    loop, client, awaited = asyncio.new_event_loop(), shmcache.connect(url), shmcache.aio.connect(url)

    async def each(call: Callable[..., Any], *arguments: bytes) -> None:
        for key in KEYS:
            await call(key, *arguments)

    def pipeline(written: range) -> None:
        pipe = client.pipeline()
        for at, key in enumerate(KEYS):
            pipe.execute_command(*(("SET", key, VALUE) if at in written else ("GET", key)))
        pipe.execute()

    found: dict[str, Callable[[], Any]] = {
        "SET": lambda: map(client.set, KEYS, repeat(VALUE)),
        "GET": lambda: map(client.get, KEYS),
        "SET, asyncio": lambda: map(loop.run_until_complete, [each(awaited.set, VALUE)]),
        "GET, asyncio": lambda: map(loop.run_until_complete, [each(awaited.get)]),
        "GET, pipeline": lambda: map(pipeline, [range(0)]),
        "GET and 10 % SET, pipeline": lambda: map(pipeline, [range(0, len(KEYS), 10)]),
    }
    found |= cache_reads(url) if hasattr(shmcache, "Cache") else {}
    return found | {name + ROUTER_CPU: found[name] for name in ("SET", "GET")}


def server_cpu_ns() -> int:
    """The CPU time of the processes in the arguments, by the clock ids of clock_getcpuclockid(3)."""
    return sum(time.clock_gettime_ns(~int(pid) << 3 | 2) for pid in sys.argv[2:] if pid.isdigit())


def median_ns(batch: Callable[[], Any], seconds: float, clock: Callable[[], int]) -> float:
    until, times = time.monotonic() + seconds, list[int]()
    while not times or time.monotonic() < until:
        calls, begun = batch(), clock()
        deque(calls, 0)
        times.append(clock() - begun)
    return statistics.median(times) / len(KEYS)


def children_cpu_ns() -> int:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return round((usage.ru_utime + usage.ru_stime) * 1e9)


def single_median_ns(name: str, call: Callable[[], Any], seconds: float) -> float:
    samples = shared("common.samples")
    idle_s = samples.IDLE_S if name.endswith(samples.AFTER_IDLE) else 0
    clock = children_cpu_ns if name == FIRST_HIT else time.perf_counter_ns
    return float(statistics.median(samples.samples_ns(call, seconds, idle_s, clock)))


def main(directory: str) -> None:
    if sys.argv[1].startswith("tcp:"):
        found = tcp_batches(sys.argv[1])
    else:
        found = pipeline_batches(*sys.argv[1:]) if sys.argv[2:] else batches(sys.argv[1])
    for batch in [*found.values()] * 3:
        deque(batch(), 0)
    singles = single_calls(sys.argv[1], found, directory) if SIGNED[0] in found else {}
    about = {"calls": [*found, *singles], "package": shmcache.__path__[0], "python": sys.version.split()[0]}
    print(json.dumps(about), flush=True)
    for line in sys.stdin:
        call, _, seconds = line.rpartition(" ")
        if call in singles:
            print(single_median_ns(call, singles[call](), float(seconds)), flush=True)
            continue
        clock = server_cpu_ns if call.endswith((ROUTER_CPU, SERVER_CPU)) else time.perf_counter_ns
        print(median_ns(found[call], float(seconds), clock), flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(temporary)
