"""The client of `shmcache bench against`. It runs by its path in either release, so it uses public API only.

Its argument is an instance's URL. It prints a line of JSON that describes it, then answers each input line
"CALL SECONDS" with the median nanoseconds of one such call.
"""

import json
import statistics
import sys
import time
from collections import deque
from collections.abc import Callable
from itertools import repeat
from typing import Any

import shmcache

KEYS = [f"key:{number:012}" for number in range(500)]
VALUE = bytes(64)
ORDERS = [{"item": key, "count": 2} for key in KEYS]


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


def batches(url: str) -> dict[str, Callable[[], Any]]:
    """Each batch is one call per key. `map` loops in C, so the loop hardly counts."""
    client = shmcache.connect(url)
    found: dict[str, Callable[[], Any]] = {
        "SET": lambda: map(client.set, KEYS, repeat(VALUE)),
        "GET": lambda: map(client.get, KEYS),
    }
    if hasattr(shmcache, "Cache"):
        cache = shmcache.Cache(url, when_down="raise")
        memoized, of_dict = cache.memoize(3600)(price), cache.memoize(3600)(total)
        closure = cache.memoize(3600)(discounted(2))
        found["Cache.set"] = lambda: map(cache.set, KEYS, KEYS)
        found["Cache.get"] = lambda: map(cache.get, KEYS)
        found["memoize hit"] = lambda: map(memoized, KEYS)
        found["memoize hit, dict"] = lambda: map(of_dict, ORDERS)
        found["memoize hit, closure"] = lambda: map(closure, KEYS)
    return found | member_batches(client)


def median_ns(batch: Callable[[], Any], seconds: float) -> float:
    clock, times = time.perf_counter_ns, list[int]()
    until = clock() + seconds * 1e9
    while not times or clock() < until:
        calls, begun = batch(), clock()
        deque(calls, 0)
        times.append(clock() - begun)
    return statistics.median(times) / len(KEYS)


def main() -> None:
    found = batches(sys.argv[1])
    for batch in [*found.values()] * 3:
        deque(batch(), 0)
    about = {"calls": list(found), "package": shmcache.__path__[0], "python": sys.version.split()[0]}
    print(json.dumps(about), flush=True)
    for line in sys.stdin:
        call, _, seconds = line.rpartition(" ")
        print(median_ns(found[call], float(seconds)), flush=True)


if __name__ == "__main__":
    main()
