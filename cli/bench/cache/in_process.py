"""The rows `memory`: the start of a `memory://` cache, and its calls against those of `shm://`."""

import json
import statistics
import subprocess
import sys
from functools import partial

import shmcache

from ..common.region import VALUE, key_of
from ..common.results import Row
from ..common.turns import ROUNDS, Calls, in_turns

_STARTS = """
import time

began = time.perf_counter()
from shmcache import Cache
times = [time.perf_counter() - began]
for _ in range(11):
    began = time.perf_counter()
    with Cache("memory://", when_down="raise") as cache:
        cache.set("k", 1)
        times.append(time.perf_counter() - began)
print([seconds * 1000 for seconds in times])
"""
"""Prints the milliseconds of the import, and of each new cache with its first call."""


def _starts() -> list[Row]:
    runs = [json.loads(subprocess.check_output([sys.executable, "-c", _STARTS])) for _ in range(ROUNDS)]
    imported, first, *further = map(statistics.median, zip(*runs, strict=True))
    note = f"after `from shmcache import Cache`, which took {imported:.0f} ms"
    return [
        Row("memory://: first Cache and its first call", first, "ms", "<= 50", note=note),
        Row("memory://: each further Cache and its first call", statistics.median(further), "ms", "<= 5"),
    ]


def run(url: str, seconds: float) -> list[Row]:
    rows, key = _starts(), key_of(0)
    with shmcache.connect("memory://") as ours, shmcache.connect(url) as shared:
        clients = {"memory://": ours, "shm://": shared}
        sets: Calls = {name: partial(client.set, key, VALUE) for name, client in clients.items()}
        rows += in_turns("memory://: SET", ">= 1x", sets, seconds)
        gets: Calls = {name: partial(client.get, key) for name, client in clients.items()}
        return rows + in_turns("memory://: GET", ">= 1x", gets, seconds)
