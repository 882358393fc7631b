"""Large values, beside diskcache and Redis with pickle: `get`, `set`, and memoized views."""

import contextlib
import pickle
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any, Final, Literal

import numpy as np
import psutil

import shmcache

from ..common.results import Row, missing
from ..common.turns import Calls, in_turns

_REDIS: Final = "Redis, pickle"
_HOLDERS: Final = 8
_TABLES: Final[dict[str, Callable[[dict[str, Any]], Any]]] = {
    "dict of arrays": dict,
    "pandas frame": lambda columns: import_module("pandas").DataFrame(columns),
    "polars frame": lambda columns: import_module("polars").DataFrame(columns),
    "Arrow table": lambda columns: import_module("pyarrow").table(columns),
}


def _table(kind: str, megabytes: float, floats: int = 8, times: int = 2) -> Any:
    rows, chance = int(megabytes * 1e6) // 8 // (floats + times), np.random.default_rng(0)
    columns: dict[str, Any] = {f"x{number}": chance.random(rows) for number in range(floats)}
    columns |= {f"t{number}": np.arange(rows).astype("datetime64[ns]") for number in range(times)}
    return _TABLES[kind](columns)


def _memoized(
    cache: shmcache.Cache, view: Literal[True, "private"] = "private"
) -> Callable[[str, float], Any]:
    return cache.memoize(view=view, version=1)(_table)


def run(url: str, disk: Any, redis: Any, seconds: float, megabytes: float) -> list[Row]:
    """`url` is auto-started. `megabytes` is the size of the memoized values; the others are in proportion."""
    try:
        for make in _TABLES.values():
            make({})
    except ImportError as reason:
        return [missing("large values", str(reason.name), str(reason))]
    new_cache = partial(shmcache.Cache, url, start=True, when_down="raise", timeout=60)
    with new_cache() as cache, new_cache(pickle=[b"a key for this benchmark"]) as signed:
        copies = partial(_copies, disk=disk, redis=redis, seconds=seconds)
        dicts = [{"id": n, "name": f"user {n}", "price": n * 1.5, "active": True} for n in range(200)]
        array, size = np.random.default_rng(0).random(int(megabytes * 10_000)), megabytes * 0.48
        rows = copies("200 small dicts", dicts, cache)
        rows += copies(f"array of {array.nbytes / 1e6:g} MB", array, cache)
        for kind in _TABLES:
            rows += copies(f"{kind} of {size:g} MB", _table(kind, size, 6, 0), cache)
        rows += copies(f"signed pandas frame of {size:g} MB", _table("pandas frame", size, 6, 0), signed)
        for kind in list(_TABLES)[:3]:
            cache.clear()
            rows += _hits(kind, megabytes, cache, disk, redis, seconds)
            work = f"{_HOLDERS} processes hold a {kind} of {megabytes:g} MB"
            rows.append(Row(work, round(_held_copies(url, cache, kind, megabytes), 3), "copies", "< 1.2"))
    return rows


def _copies(what: str, value: Any, cache: shmcache.Cache, disk: Any, redis: Any, seconds: float) -> list[Row]:
    sets: Calls = {"shmcache": partial(cache.set, "large", value)}
    gets: Calls = {"shmcache": partial(cache.__getitem__, "large")}
    if disk is not None:
        sets["diskcache"] = partial(disk.set, "large", value)
        gets["diskcache"] = partial(disk.__getitem__, "large")
    if redis is not None:
        sets[_REDIS] = lambda: redis.set("large", pickle.dumps(value, 5))
        gets[_REDIS] = lambda: pickle.loads(redis.get("large"))
    for call in (*sets.values(), *gets.values()):
        call()
    return [*in_turns(f"set, {what}", "", sets, seconds), *in_turns(f"get, {what}", "", gets, seconds)]


def _hits(
    kind: str, megabytes: float, cache: shmcache.Cache, disk: Any, redis: Any, seconds: float
) -> list[Row]:
    hits: Calls = {"shmcache": partial(_memoized(cache), kind, megabytes)}
    hits["view=True"] = partial(_memoized(cache, True), kind, megabytes)
    if disk is not None:
        hits["diskcache"] = partial(disk.memoize()(_table), kind, megabytes)
    if redis is not None:
        redis.set("large", pickle.dumps(_table(kind, megabytes), 5))
        hits[_REDIS] = lambda: pickle.loads(redis.get("large"))
    for call in hits.values():
        call()
    return in_turns(
        f'memoize(view="private"), hit, {kind} of {megabytes:g} MB', ">= 50x diskcache", hits, seconds
    )


def _held_copies(url: str, cache: shmcache.Cache, kind: str, megabytes: float) -> float:
    """The stored value and what the holders' private memory has grown by, over the size of the data."""
    stored = sum(cache.client.strlen(key) for key in cache.client.scan_iter())
    program = [sys.executable, "-c", f"from {__name__} import hold; hold({url!r}, {kind!r}, {megabytes})"]
    with contextlib.ExitStack() as running:
        start = partial(subprocess.Popen, program, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        holders = [running.enter_context(start()) for _ in range(_HOLDERS)]
        grown = sum(int(holder.stdout.readline()) for holder in holders if holder.stdout)
    return (stored + grown) / (megabytes * 1e6)


def hold(url: str, kind: str, megabytes: float) -> None:
    """A holder's program. A tiny value first loads the libraries' code."""
    load, private = _memoized(shmcache.Cache(url, start=True, when_down="raise", timeout=60)), []
    for size in (0.001, megabytes):
        table = load(kind, size)
        for name in getattr(table, "columns", table):
            np.asarray(table[name]).max()
        memory = psutil.Process().memory_info()
        private.append(memory.rss - memory.shared)
    print(private[1] - private[0], flush=True)
    sys.stdin.read()
