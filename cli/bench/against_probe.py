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


def price(key: str) -> float:
    return len(key) / 2


def batches(url: str) -> dict[str, Callable[[], Any]]:
    """Each batch is one call per key. `map` loops in C, so the loop hardly counts."""
    client = shmcache.connect(url)
    found: dict[str, Callable[[], Any]] = {
        "SET": lambda: map(client.set, KEYS, repeat(VALUE)),
        "GET": lambda: map(client.get, KEYS),
    }
    if hasattr(shmcache, "Cache"):
        memoized = shmcache.Cache(url, when_down="raise").memoize(3600)(price)
        found["memoize hit"] = lambda: map(memoized, KEYS)
    return found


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
