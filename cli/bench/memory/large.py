"""Longest single operation on one large collection of each type: none may stall its shard, and neither may its deletion."""

import random
import time
from collections.abc import Callable
from typing import Any, Final

import numpy as np

from shmcache.protocol.wire.codec import encode_commands

from ..common.region import engine
from ..common.results import Row
from ..common.timing import clock_overhead_ns, percentiles

BATCH = 100
CALLS = 2_000
"""Of each operation, at random places."""
TARGET_MS = 5.0


def _name(number: int) -> bytes:
    return b"m%09d" % number


_ADD: Final[dict[str, Callable[[int], tuple[Any, ...]]]] = {
    "hash": lambda n: (b"HSET", b"c", _name(n), b"v"),
    "set": lambda n: (b"SADD", b"c", _name(n)),
    "sorted set": lambda n: (b"ZADD", b"c", n, _name(n)),
    "list": lambda n: (b"RPUSH", b"c", _name(n)),
}
_OPERATIONS: Final[dict[str, list[Any]]] = {
    "hash": [lambda n: ("HSET", "c", _name(n), "w"), lambda n: ("HGET", "c", _name(n)), lambda n: ("HDEL", "c", _name(n)), lambda n: ("HSCAN", "c", 0, "COUNT", 100)],
    "set": [lambda n: ("SISMEMBER", "c", _name(n)), lambda n: ("SREM", "c", _name(n)), lambda n: ("SPOP", "c"), lambda n: ("SRANDMEMBER", "c", 10)],
    "sorted set": [
        lambda n: ("ZADD", "c", n / 2, _name(n)),
        lambda n: ("ZRANK", "c", _name(n)),
        lambda n: ("ZRANGE", "c", n // 2, n // 2 + 100),
        lambda n: ("ZRANGEBYSCORE", "c", n, "+inf", "LIMIT", 0, 100),
        lambda n: ("ZREM", "c", _name(n)),
        lambda n: ("ZPOPMIN", "c"),
    ],
    "list": [lambda n: ("LPUSH", "c", "x"), lambda n: ("LINDEX", "c", n // 2), lambda n: ("LRANGE", "c", n // 2, n // 2 + 100), lambda n: ("LPOP", "c"), lambda n: ("RPOP", "c")],
}


def run(keys: int) -> list[Row]:
    """`keys` elements of 10 bytes, in the engine without a socket; the housekeeping between the calls counts as well."""
    return [_measure(kind, keys) for kind in _ADD]


def _measure(kind: str, elements: int) -> Row:
    clock, chance = time.perf_counter_ns, random.Random(1)
    with engine(elements * 160 + (64 << 20)) as (owner, _, _):
        for start in range(0, elements, BATCH):
            owner.execute(encode_commands([_ADD[kind](n) for n in range(start, min(elements, start + BATCH))]))
            if not start % (100 * BATCH):
                owner.tick()
        samples = []
        for operation in _OPERATIONS[kind]:
            for _ in range(CALLS):
                words = operation(chance.randrange(elements))
                before = clock()
                owner.command(*words)
                samples.append(clock() - before)
        before = clock()
        owner.command("DEL", "c")
        deletion = clock() - before
        slices = []
        more = True
        while more:
            before = clock()
            more = owner.tick()
            slices.append(clock() - before)
    found = percentiles(np.array(samples), clock_overhead_ns())
    note = f"DEL {deletion / 1e6:.2f} ms, then freed in slices of up to {max(slices) / 1e6:.1f} ms"
    return Row(f"{kind} of {elements:,}, longest operation", found.max_us / 1000, "ms", f"<= {TARGET_MS:g}", p50_us=found.p50_us, p99_us=found.p99_us, p999_us=found.p999_us, note=note)
