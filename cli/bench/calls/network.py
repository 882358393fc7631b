"""A local client's round trips and pipelines, against redis-py."""

import time
from collections.abc import Callable
from typing import Any

import numpy as np

import shmcache

from ..common import temporary
from ..common.launcher import PeerMissing
from ..common.peers import redis_server
from ..common.region import VALUE, key_of
from ..common.results import Row, missing
from ..common.timing import Percentiles, clock_overhead_ns, percentiles, single_calls

BATCH = 100
SECONDS = 2.0
BLOCKS = 5


def run(keys: int) -> list[Row]:
    """One client process; `keys` round trips each."""
    with temporary.instance(memory=256 << 20) as name:
        return _pipelines(name, max(1, keys // BLOCKS))


def _interleaved(calls: list[Callable[[], Any]], per_block: int) -> list[Percentiles]:
    """Blocks of each call in turns, so that all see the same machine."""
    rounds = [[single_calls(call, [()] * per_block) for call in calls] for _ in range(BLOCKS)]
    overhead = clock_overhead_ns()
    return [percentiles(np.concatenate(blocks), overhead) for blocks in zip(*rounds, strict=True)]


def _per_second(pipeline: Callable[[], Any], command: str) -> float:
    keys = [key_of(n) for n in range(BATCH)]
    done, started = 0, time.perf_counter()
    while (elapsed := time.perf_counter() - started) < SECONDS:
        batch = pipeline()
        if command == "SET":
            for key in keys:
                batch.set(key, VALUE)
        else:
            for key in keys:
                batch.incr(key + b"n")
        batch.execute()
        done += BATCH
    return done / elapsed


def _pipelines(name: str, per_block: int) -> list[Row]:
    """SET and INCR, because a local pipeline of reads never goes to the worker."""
    rows = []
    with shmcache.connect(f"shm://{name}") as client:
        ours = {command: _per_second(client.pipeline, command) for command in ("SET", "INCR")}
    try:
        with redis_server() as server:
            redis = server.client
            rows.append(_one_by_one(name, redis, per_block))
            for command, rate in ours.items():
                theirs = _per_second(lambda: redis.pipeline(transaction=False), command)
                rows.append(Row(f"{command}, batches of {BATCH}", rate, "per s", ">= 2x", "redis-py", theirs, rate / theirs))
    except PeerMissing as reason:
        rows += [Row(f"{command}, batches of {BATCH}", rate, "per s") for command, rate in ours.items()]
        rows.append(missing("batches", "Redis", str(reason)))
    return rows


def _one_by_one(name: str, redis: Any, per_block: int) -> Row:
    """SETs of one client, each after the answer to the one before; in turns, so that both see the same machine."""
    with shmcache.connect(f"shm://{name}") as client:
        own, peer = _interleaved([lambda: client.set(b"k" * 16, VALUE), lambda: redis.set(b"k" * 16, VALUE)], per_block)
    ratio = round(peer.p50_us / own.p50_us, 1)
    return Row("Client.set, p50", own.p50_us, "us", "", "redis-py", peer.p50_us, ratio, own.p50_us, own.p99_us, own.p999_us)
