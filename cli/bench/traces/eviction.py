"""Miss ratios of a trace: on the engine in this process, on models, and on Redis and Memcached."""

import statistics
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from shmcache._engine import MIN_MEMORY_BYTES, CommandError

from ..common.launcher import PeerMissing
from ..common.region import DENSITY, VALUE, engine
from ..common.results import Row, missing
from . import eviction_models, eviction_peers
from .capacity import memory_for_entries
from .replay import key_of
from .trace import Trace

_MODEL: Final = "density model"
_S3_FIFO: Final = "S3-FIFO model"
_OVERHEAD_BYTES: Final = 48
"""Of an entry, with its key."""
_TICK_EVERY: Final = 1000
_LOG_BYTES: Final = 1 << 20
_MIXED_BYTES: Final = (64, 8192)
TITLES: Final = {
    "keys": "Equal numbers of keys",
    "sizes": "Mixed value sizes, equal memory",
    "peers": "Values of 64 bytes, equal memory",
}
_TARGETS: Final = {
    ("keys", _S3_FIFO): "<= 1",
    ("sizes", "allkeys-lru"): "<= 0.87",
    ("peers", "Redis"): "<= 0.85",
}
"""For the misses of `allkeys-density` against those of another cache, at `_TARGET_PERCENT`."""
_TARGET_PERCENT: Final = 10


@dataclass(frozen=True, slots=True)
class Point:
    """One replay."""

    comparison: str
    trace: str
    percent: float
    cache: str
    miss_ratio: float
    keys: int
    """How many the full cache held."""
    memory_bytes: int | None


def replay(policy: str, memory_bytes: int, keys: Sequence[bytes], sizes: Sequence[int]) -> tuple[int, int]:
    """GET each key, and SET it after a miss. Returns the misses, and the mean number of keys when full."""
    filler = bytes(max(sizes))
    misses, held = 0, []
    with engine(memory_bytes, policy=policy, log_bytes=_LOG_BYTES) as (owner, reader, _):
        get, command = reader.get, owner.command
        for start in range(0, len(keys), _TICK_EVERY):
            end = start + _TICK_EVERY
            for key, size in zip(keys[start:end], sizes[start:end], strict=True):
                if get(key) is None:
                    misses += 1
                    try:
                        command(b"SET", key, filler[:size])
                    except CommandError as error:
                        if error.code != "OOM":
                            raise
            while owner.tick():
                pass
            stats = owner.stats()
            if stats["evicted"]:
                held.append(stats["keys"])
    return misses, round(statistics.mean(held or [stats["keys"]]))


def _memory_holding(capacity: int, value_bytes: int, policy: str) -> int:
    """The limit at which a full shard holds so many keys, besides the policy's ghosts and the reserve."""
    estimate = memory_for_entries(capacity, value_bytes)
    flood = [key_of(number) for number in range(2 * capacity)]
    _, held = replay(policy, estimate, flood, [value_bytes] * len(flood))
    return max(MIN_MEMORY_BYTES, estimate * capacity // held)


class Replays:
    """The comparisons for one trace. `skipped` has a row for each replay that was not possible."""

    def __init__(self, name: str, trace: Trace, policies: Sequence[str]) -> None:
        self._name, self._policies = name, policies
        _, first, numbers = np.unique(trace.ids, return_index=True, return_inverse=True)
        self._unique = len(first)
        self._numbers: list[int] = numbers.tolist()
        self._keys: list[bytes] = np.array([key_of(n) for n in range(self._unique)], object)[numbers].tolist()
        sizes = trace.sizes
        if sizes is None:
            low, high = np.log(_MIXED_BYTES)
            exponents = np.random.default_rng(0).uniform(low, high, self._unique)
            sizes = np.exp(exponents).astype(np.int64)[numbers]
        self._sizes = sizes
        self._total_bytes = int(sizes[first].sum()) + self._unique * _OVERHEAD_BYTES
        self.skipped: list[Row] = []

    def keys(self, percent: float, with_models: bool) -> Iterator[Point]:
        """Values grow beyond 64 bytes where the engine's smallest limit would hold too many keys."""
        capacity = int(self._unique * percent / 100)
        if capacity < eviction_models.CAPACITY_MIN:
            self._skip("keys", percent, f"fewer than {eviction_models.CAPACITY_MIN} keys")
            return
        value_bytes = max(len(VALUE), MIN_MEMORY_BYTES // capacity)
        sizes = [value_bytes] * len(self._keys)
        points = [
            self._engine("keys", percent, policy, _memory_holding(capacity, value_bytes, policy), sizes)
            for policy in self._policies
        ]
        yield from points
        if with_models:
            held = max(points[0].keys, eviction_models.CAPACITY_MIN)
            misses = {
                "LRU model": eviction_models.lru(self._numbers, held),
                _S3_FIFO: eviction_models.s3_fifo(self._numbers, held),
            }
            if points[0].cache == DENSITY:
                # Ghosts of 2 bytes take 1/32 of the limit, and there are at most four for each key.
                ghosts = min(4 * held, (points[0].memory_bytes or 0) // 64)
                misses[_MODEL] = eviction_models.density(self._numbers, held, ghosts)
            for model, count in misses.items():
                yield self._point("keys", percent, model, count, held, None)

    def sizes(self, percent: float) -> Iterator[Point]:
        memory_bytes = int(self._total_bytes * percent / 100)
        if memory_bytes < MIN_MEMORY_BYTES:
            self._skip("sizes", percent, "less than the smallest memory limit")
            return
        sizes = self._sizes.tolist()
        for policy in self._policies:
            yield self._engine("sizes", percent, policy, memory_bytes, sizes)

    def peers(self, percent: float) -> Iterator[Point]:
        """The limit is a whole number of MB, as Memcached requires."""
        total_bytes = self._unique * (len(VALUE) + _OVERHEAD_BYTES)
        memory_bytes = max(MIN_MEMORY_BYTES, round(total_bytes * percent / 100 / 2**20) << 20)
        if memory_bytes >= total_bytes:
            self._skip("peers", percent, "all keys fit")
            return
        yield self._engine("peers", percent, self._policies[0], memory_bytes, [len(VALUE)] * len(self._keys))
        for peer, run in (("Redis", eviction_peers.redis), ("Memcached", eviction_peers.memcached)):
            try:
                yield self._point("peers", percent, peer, *run(self._keys, VALUE, memory_bytes), memory_bytes)
            except PeerMissing as reason:
                self.skipped.append(missing(_place(self._name, percent), peer, str(reason)))

    def _engine(
        self, comparison: str, percent: float, policy: str, memory_bytes: int, sizes: Sequence[int]
    ) -> Point:
        misses, held = replay(policy, memory_bytes, self._keys, sizes)
        return self._point(comparison, percent, policy, misses, held, memory_bytes)

    def _point(
        self, comparison: str, percent: float, cache: str, misses: int, held: int, memory_bytes: int | None
    ) -> Point:
        return Point(comparison, self._name, percent, cache, misses / len(self._keys), held, memory_bytes)

    def _skip(self, comparison: str, percent: float, reason: str) -> None:
        note = f"{TITLES[comparison]}: {reason}"
        self.skipped.append(Row(_place(self._name, percent), None, "", note=note))


def _place(trace: str, percent: float) -> str:
    return f"{trace}, {percent:g} %"


def rows(points: Sequence[Point], subject: str) -> list[Row]:
    """A row for each replay, then the ratios of the policy `subject` to the others, over all traces."""
    found = []
    ours = {
        (one.comparison, one.percent, one.trace): one.miss_ratio for one in points if one.cache == subject
    }
    pairs: dict[tuple[str, float, str], list[tuple[float, float]]] = {}
    for one in points:
        note = f"{one.keys:,} keys" + (f" in {one.memory_bytes / 2**20:.2f} MB" if one.memory_bytes else "")
        work = f"{_place(one.trace, one.percent)}: {one.cache}"
        found.append(Row(work, one.miss_ratio, "miss ratio", note=note, group=TITLES[one.comparison]))
        if one.cache != subject:
            pair = ours[one.comparison, one.percent, one.trace], one.miss_ratio
            pairs.setdefault((one.comparison, one.percent, one.cache), []).append(pair)
    group = f"Misses of {subject} against others, mean of the traces"
    for (comparison, percent, cache), both in pairs.items():
        own, other = (statistics.mean(column) for column in zip(*both, strict=True))
        results = [(own / other, "ratio", _TARGETS.get((comparison, cache), ""))]
        if cache == _MODEL:
            largest = max(abs(one - model) for one, model in both)
            results = [(abs(own - other), "difference", "<= 0.005"), (largest, "on one trace", "<= 0.01")]
        work = _place(TITLES[comparison], percent)
        has_target = subject == DENSITY and percent == _TARGET_PERCENT
        note = f"{own:.4f} against {other:.4f}, {len(both)} trace(s)"
        for value, unit, target in results:
            found.append(Row(work, value, unit, target if has_target else "", cache, note=note, group=group))
    return found
