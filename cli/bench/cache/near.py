"""Hits of the near cache against reads by tcp, and how soon a write of another client is seen."""

import time
from functools import partial

import shmcache
from shmcache.errors import Unavailable

from ..common.results import Row
from ..common.timing import percentiles
from ..common.turns import Calls, in_turns

VALUES = {"str of 100 bytes": "x" * 100, "dict of 3 fields": {"id": 7, "name": "Ada", "admin": False}}
WRITES = 50
WARM_S_MAX = 50


def _warm(cache: shmcache.Cache, key: str) -> None:
    until = time.monotonic() + WARM_S_MAX
    while time.monotonic() < until:
        before = cache.stats()["near_hits"]
        cache.get(key)
        if cache.stats()["near_hits"] > before:
            return
    raise Unavailable(f"the near cache did not hold the key within {WARM_S_MAX} s")


def _lag(cache: shmcache.Cache, writer: shmcache.Client, key: str) -> Row:
    samples = []
    for number in range(WRITES):
        _warm(cache, key)
        writer.set(key, number)
        began = time.perf_counter_ns()
        while cache.get(key) != number:
            time.sleep(0.0001)
        samples.append(time.perf_counter_ns() - began)
    found = percentiles(samples)
    return Row("near cache: invalidation delay", found.p50_us / 1000, "ms", p50_us=found.p50_us, p99_us=found.p99_us)


def run(tcp: str, writer: shmcache.Client, seconds: float) -> list[Row]:
    rows = []
    with shmcache.Cache(tcp, near=100) as near, shmcache.Cache(tcp) as far:
        for kind, value in VALUES.items():
            far.set("near", value)
            _warm(near, "near")
            calls: Calls = {"shmcache": partial(near.get, "near"), "near=0, loopback": partial(far.get, "near")}
            rows += in_turns(f"near cache: get, {kind}", "<= 0.3" if isinstance(value, str) else "", calls, seconds)
        return [*rows, _lag(near, writer, "near")]
