"""The measurements of `shmcache bench cache`."""

import contextlib
import functools
import importlib
import os
import secrets
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np

import shmcache

from ..common import temporary
from ..common.launcher import PeerMissing, free_port
from ..common.peers import redis_server
from ..common.results import Row, missing
from ..common.samples import Call
from ..common.turns import Calls, busy_and_idle, in_turns
from . import in_process, large_values, memoized, near
from .crowds import GetOrCompute, at_once, stampede, succession
from .models import TEXT

OURS, DISKCACHE, DOGPILE, DJANGO = "shmcache", "diskcache", "dogpile.cache, Redis", "Django, Redis"
DOGPILE_LOCK_S = 2
"""Its lock outlives a killed loader by this time, and must be longer than any load."""


def _load(*_: object) -> str:
    return TEXT


class _Peers:
    """Those that are installed."""

    def __init__(self, running: contextlib.ExitStack) -> None:
        self.absent: list[Row] = []
        self.computes: dict[str, GetOrCompute] = {}
        self.decorators: dict[str, memoized.Decorator] = {}
        self.redis_url = ""
        self.redis: Any = None
        self.disk: Any = None
        self.folder = running.enter_context(tempfile.TemporaryDirectory())
        with self.optional(DISKCACHE):
            self.disk = running.enter_context(importlib.import_module("diskcache").Cache(self.folder))
            self.decorators[DISKCACHE] = self.disk.memoize(expire=memoized.TTL_S)
        with self.optional("warp_cache"):
            self.decorators["warp_cache"] = running.enter_context(memoized.warp_cache())
        with self.optional("Redis"):
            server = running.enter_context(redis_server())
            self.redis, self.redis_url = server.client, f"unix://{server.path}"
            self.decorators["Redis, pickle"] = functools.partial(memoized.with_redis, self.redis)
            with self.optional(DOGPILE):
                self.computes[DOGPILE] = self.dogpile(60)
            with self.optional(DJANGO):
                backend = importlib.import_module("django.core.cache.backends.redis").RedisCache
                self.computes[DJANGO] = backend(self.redis_url, {}).get_or_set

    def dogpile(self, lock_s: int) -> Any:
        arguments = {"url": self.redis_url, "distributed_lock": True, "thread_local_lock": False, "lock_timeout": lock_s}
        region = importlib.import_module("dogpile.cache").make_region()
        return region.configure("dogpile.cache.redis", arguments=arguments).get_or_create

    @contextlib.contextmanager
    def optional(self, name: str) -> Iterator[None]:
        try:
            yield
        except (ImportError, PeerMissing) as reason:
            self.absent.append(missing("all", name, str(reason)))


def _compared(work: str, unit: str, target: str, ours: float, theirs: dict[str, float], note: str = "") -> list[Row]:
    rows = [Row(work, ours, unit, target, peer, value, round(value / ours, 3), note=note) for peer, value in theirs.items()]
    return rows or [Row(work, ours, unit, target)]


def run(chosen: list[str], seconds: float, processes: int, megabytes: float = 100) -> list[Row]:
    with contextlib.ExitStack() as running:
        peers, tcp = _Peers(running), f"tcp://127.0.0.1:{free_port()}"
        rows = _start(peers, min(processes, 200)) if "start" in chosen else []
        name = running.enter_context(temporary.instance(memory=256 << 20, listen=tcp))
        local = running.enter_context(shmcache.Cache(f"shm://{name}", when_down="raise", timeout=30))
        if "crowd" in chosen:
            rows += _crowd(local, peers, processes)
        if "killed" in chosen:
            rows += _killed(local, shmcache.Cache(tcp, when_down="raise"), peers)
        if "hit" in chosen:
            rows += _hits(local, peers, seconds)
        if "model" in chosen:
            with shmcache.Cache(f"shm://{name}", when_down="raise", pickle=[secrets.token_bytes(32)]) as signed:
                rows += memoized.objects(signed, peers.decorators, seconds)
        if "write" in chosen:
            rows += _writes(local, peers.redis, seconds)
        if "limits" in chosen:
            with peers.optional("limits"):
                from . import rate_limits

                rows += rate_limits.run(f"shm://{name}", peers.redis_url, seconds)
        if "view" in chosen:
            rows += _view(local, peers, seconds)
        if "near" in chosen:
            rows += near.run(tcp, local.client, seconds)
        if "memory" in chosen:
            rows += in_process.run(f"shm://{name}", seconds)
        if "large" in chosen:
            with _unstarted() as url:
                rows += large_values.run(url, peers.disk, peers.redis, seconds, megabytes)
        if "django" in chosen:
            # It comes last, because `memoize` adds a configured Django's state to its keys.
            with peers.optional("Django"):
                from . import django_rows

                rows += django_rows.run(f"shm://{name}", peers.redis_url, peers.folder, seconds)
        return rows + peers.absent


@contextlib.contextmanager
def _unstarted() -> Iterator[str]:
    """The address of an instance that does not run, and is gone afterwards, with its log."""
    name, before = f"bench-start-{os.getpid()}", dict(os.environ)
    with tempfile.TemporaryDirectory() as folder:
        os.environ["XDG_STATE_HOME"] = folder
        try:
            yield f"shm://{name}"
        finally:
            stop = [sys.executable, "-m", "shmcache.cli", "stop", "--name", name, "--purge"]
            subprocess.run(stop, capture_output=True, check=False)
            del os.environ["XDG_STATE_HOME"]
            os.environ.update(before)


def _seconds_of(program: str) -> float:
    timed = f"import time; began = time.monotonic(); {program}; print(time.monotonic() - began)"
    return float(subprocess.check_output([sys.executable, "-c", timed]))


def _start(peers: _Peers, processes: int) -> list[Row]:
    theirs = {}
    if peers.disk is not None:
        theirs[DISKCACHE] = _seconds_of(f"import diskcache; diskcache.Cache({str(Path(peers.folder, 'new'))!r}).get('k')")
    with _unstarted() as url:
        ours = _seconds_of(f"import shmcache; shmcache.Cache({url!r}, start=True, when_down='raise').get('k')")
    with _unstarted() as url:
        cache = shmcache.Cache(url, start=True, timeout=30)
        # Each instance gives the number 1 once.
        instances = at_once(processes, lambda _: cache.incr("n")).count(1)
    rows = _compared("import, auto-start and first get", "s", "<= 1", ours, theirs)
    return [*rows, Row(f"{processes} processes auto-start at once", instances, "instances", "1")]


def _crowd(cache: shmcache.Cache, peers: _Peers, processes: int) -> list[Row]:
    work, (loads, last_s) = f"stampede of {processes:,} processes", stampede(cache.get_or_compute, processes)
    theirs = {peer: stampede(compute, processes) for peer, compute in peers.computes.items()}
    rows = _compared(work, "loads", "1", loads, {peer: found[0] for peer, found in theirs.items()})
    times = {peer: found[1] * 1000 for peer, found in theirs.items()}
    return rows + _compared("stampede: end of load to last reply", "ms", "<= 100", last_s * 1000, times)


def _killed(local: shmcache.Cache, remote: shmcache.Cache, peers: _Peers) -> list[Row]:
    theirs = {DOGPILE: succession(peers.dogpile(DOGPILE_LOCK_S), "killed") * 1000} if DOGPILE in peers.computes else {}
    rows = []
    for cache, way, target in ((local, "local", "<= 50"), (remote, "over TCP", "<= 1000")):
        ours = succession(cache.get_or_compute, way) * 1000
        rows += _compared(f"takeover from a killed loader, {way}", "ms", target, ours, theirs, f"dogpile.cache has lock_timeout {DOGPILE_LOCK_S} s")
    return rows


def _hits(cache: shmcache.Cache, peers: _Peers, seconds: float) -> list[Row]:
    partial = functools.partial
    theirs: Calls = {peer: partial(compute, "hit", _load) for peer, compute in peers.computes.items()}
    rows = in_turns("get_or_compute, hit", "<= 1", {OURS: partial(cache.get_or_compute, "hit", _load, 600), **theirs}, seconds)
    return rows + memoized.small_results(cache, peers.decorators, seconds)


def _lock_once(client: Any) -> None:
    with client.lock("lock", 30):
        pass


def _writes(cache: shmcache.Cache, redis: Any, seconds: float) -> list[Row]:
    calls: dict[str, tuple[Call, Call]] = {
        "set with a TTL": (lambda: cache.set("set", TEXT, 600), lambda: redis.set("set", TEXT, 600)),
        # The peer is spared its EXPIRE.
        "incr with a TTL": (lambda: cache.incr("count", ttl=600), lambda: redis.incr("count")),
        "lock and unlock": (lambda: _lock_once(cache), lambda: _lock_once(redis)),
    }
    names = [OURS] if redis is None else [OURS, "redis-py"]
    return [row for work, pair in calls.items() for row in busy_and_idle(work, ">= 1x", dict(zip(names, pair, strict=False)), seconds)]


def _view(cache: shmcache.Cache, peers: _Peers, seconds: float) -> list[Row]:
    array = np.arange(10_000_000 // 8)
    cache.set("array", array)
    calls: Calls = {OURS: functools.partial(cache.view, "array"), "Cache.get": functools.partial(cache.get, "array")}
    if peers.redis is not None:
        peers.redis.set("array", array.tobytes())
        calls["redis-py, frombuffer"] = lambda: np.frombuffer(peers.redis.get("array"), array.dtype)
    return in_turns("zero-copy view of a 10 MB array", "<= 2", calls, seconds)
