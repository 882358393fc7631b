"""Hits and misses of memoized functions, beside the other caches that processes can share."""

import contextlib
import functools
import itertools
import os
import pickle
from collections.abc import Callable, Iterator
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import shmcache

from ..common.results import Row
from ..common.turns import Calls, busy_and_idle, in_turns
from .models import order, sql_rows, square, text, user

TTL_S: Final = 600
Function = Callable[..., Any]
Decorator = Callable[[Function], Function]


def with_redis(redis: Any, function: Function) -> Function:
    """The least that an application can do: it has no stampede protection, signature or fingerprint."""

    def call(*args: object) -> Any:
        key = f"{function.__name__}:{args}"
        if (data := redis.get(key)) is not None:
            return pickle.loads(data)
        redis.set(key, pickle.dumps(value := function(*args), 5), ex=TTL_S)
        return value

    return call


@contextlib.contextmanager
def warp_cache() -> Iterator[Decorator]:
    """It names its files after the function, and never deletes them. Raises ImportError."""
    decorate = import_module("warp_cache").cache(backend="shared", ttl=TTL_S, max_value_size=1 << 16)
    module = f"bench{os.getpid()}"

    def decorate_renamed(function: Function) -> Any:
        renamed = functools.wraps(function)(partial(function))
        renamed.__module__ = module
        return decorate(renamed)

    try:
        yield decorate_renamed
    finally:
        for path in Path("/dev/shm").glob(f"warp_cache_{module}_*"):
            path.unlink()


def _hits(decorators: dict[str, Decorator], function: Function, *args: object) -> Calls:
    calls: Calls = {name: partial(decorate(function), *args) for name, decorate in decorators.items()}
    for name, call in calls.items():
        assert call() == call() == function(*args), name
    return calls


def _beside_warp_cache(cache: shmcache.Cache, peers: dict[str, Decorator], function: Function) -> Calls:
    fastest = {name: decorate for name, decorate in peers.items() if name == "warp_cache"}
    return _hits({"shmcache": cache.memoize(TTL_S), **fastest}, function, 7)


def small_results(cache: shmcache.Cache, peers: dict[str, Decorator], seconds: float) -> list[Row]:
    decorators: dict[str, Decorator] = {"shmcache": cache.memoize(TTL_S), **peers}
    hits = _hits({**decorators, "functools.lru_cache": functools.lru_cache}, text, "A-7", 3)
    misses: Calls = {
        name: map(decorate(text), itertools.repeat("new"), itertools.count()).__next__
        for name, decorate in decorators.items()
    }
    of_int = _beside_warp_cache(cache, peers, square)
    return [
        *busy_and_idle("memoize, hit with one int", "", of_int, seconds, ">= 0.27x warp_cache"),
        *busy_and_idle("memoize, hit with two arguments", ">= 1x Redis", hits, seconds),
        *busy_and_idle("memoize, miss", ">= 0.8x Redis", misses, seconds, ">= 2x Redis"),
    ]


def objects(cache: shmcache.Cache, peers: dict[str, Decorator], seconds: float) -> list[Row]:
    """`cache` is new, and verifies the signatures of pickles, as it does in production."""
    cases: list[tuple[str, Function, int, str, str]] = [
        ("a Pydantic model", order, 7, ">= 0.85x warp_cache", ">= 5x"),
        ("200 SQL rows", sql_rows, 200, "", ">= 20x"),
    ]
    calls = _beside_warp_cache(cache, peers, user)
    rows = busy_and_idle("memoize, hit of a dataclass", "", calls, seconds, ">= 0.65x warp_cache")
    for what, function, argument, busy_target, target in cases:
        calls = _hits({"shmcache": cache.memoize(TTL_S), **peers}, function, argument)
        rows += busy_and_idle(f"memoize, hit of {what}", ">= 1x Redis", calls, seconds, busy_target)
        calls |= _hits({"shmcache": cache.memoize(TTL_S, copy=False)}, function, argument)
        rows += in_turns(f"memoize(copy=False), hit of {what}", target, calls, seconds)
    assert cache.stats()["loads"] == len(cases) + 1, "only hits are measured"
    return rows
