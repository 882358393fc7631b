"""The hit ratio that an instance would have with less or more memory, from the accesses of a sample of its keys."""

import contextlib
import time
from typing import Any, Final

from .._engine import Sampler, ShardModel
from ..errors import Unavailable
from ..limits import CURVE_KEYS_MAX, CURVE_SAMPLES_PER_S_MAX, SAMPLES_POLL_S
from ..protocol.shm.directory import Directory
from .curve_points import counts_at, model_error, points
from .samples import await_sampling, open_samplers
from .shares import nominal_bytes

_LOAD_S: Final = 0.2
"""Two ticks of a worker, at which it publishes its counters."""
_READS_MIN: Final = 500
_KEYS_MIN: Final = 100
_ERROR_MAX: Final = 0.02
_LOST_SHARE_MAX: Final = 0.05
_INDEX_BYTES_PER_KEY: Final = 14
"""Buckets, overflow buckets and marks of a full shard."""


class _Shard:
    """A sampler and the model that it feeds."""

    def __init__(self, sampler: Sampler, shards: int) -> None:
        self.sampler = sampler
        self.first = self.last = sampler.info()
        self.model = ShardModel(nominal_bytes(self.first), CURVE_KEYS_MAX // shards, _INDEX_BYTES_PER_KEY)
        while self.first["keys"] >> self.model.level > CURVE_KEYS_MAX // shards:
            self.model.halve()
        self.seen = self.lost = 0
        self._per_s_max = CURVE_SAMPLES_PER_S_MAX / shards
        self._second_began, self._taken = time.monotonic(), 0

    def fit_load(self) -> None:
        """Begin near the level that the load needs: a wider range would slow clients until its request has run out."""
        self.refresh()
        accesses = sum(self.last[name] - self.first[name] for name in ("client_hits", "client_misses", "commands"))
        excess = max(0, accesses) / (time.monotonic() - self._second_began) / self._per_s_max
        for _ in range(self.model.level, int(excess / 2).bit_length()):
            self.model.halve()

    def poll(self) -> bool:
        """False if the shard does not sample."""
        now, found = time.monotonic(), self.sampler.trace(self.model.level)
        if found is None:
            return False
        self.seen += len(found[0])
        self.lost += found[1]
        self._taken += self.model.feed(found[0], now)
        elapsed = now - self._second_began
        is_flooded = self._taken > self._per_s_max * max(1, elapsed)
        if is_flooded:
            self.model.halve()
        if is_flooded or elapsed >= 1:
            self._second_began, self._taken = now, 0
            self.model.expire(now)
            self.refresh()
        return True

    def refresh(self) -> None:
        before, self.last = self.last, self.sampler.info()
        if self.last["flush_epoch"] != before["flush_epoch"]:
            self.model.flush()
        if self.last["memory_bytes"] != before["memory_bytes"]:
            raise Unavailable("the instance's memory limit changed while the curve was measured")

    def restart_counts(self) -> None:
        self.refresh()
        self.first, self.seen, self.lost = self.last, 0, 0
        self.model.restart_counts()


class Curve:
    """A measurement under way: call `poll` every 50 ms."""

    def __init__(self, instance: str) -> None:
        """Raises InstanceNotFound, LayoutMismatch."""
        self._directory = Directory.open(instance)
        samplers = open_samplers(self._directory)
        self._shards = [_Shard(sampler, len(samplers)) for sampler in samplers]
        time.sleep(_LOAD_S)
        for shard in self._shards:
            shard.fit_load()
        self._began = time.monotonic()

    def poll(self) -> list[int]:
        """Collect new samples, and keep sampling on. Returns the shards that do not sample. Raises Unavailable."""
        if self._directory.retired:
            raise Unavailable(f"instance {self._directory.instance!r} was stopped while the curve was measured")
        return [number for number, shard in enumerate(self._shards) if not shard.poll()]

    @property
    def is_warm(self) -> bool:
        """Whether the model has seen enough keys to fill its largest size."""
        return all(shard.model.is_warm for shard in self._shards)

    def restart_counts(self) -> None:
        """End the warm-up."""
        for shard in self._shards:
            shard.restart_counts()
        self._began = time.monotonic()

    def result(self) -> dict[str, Any]:
        """Ready for JSON. Either there are `points`, or `reason` says why not."""
        for shard in self._shards:
            shard.refresh()
        models = [shard.model for shard in self._shards]
        misses = self._increase("misses") + self._increase("client_misses")
        reads = misses + self._increase("hits") + self._increase("client_hits")
        infos = [shard.last for shard in self._shards]
        error = model_error(models, reads) if reads else 0.0
        # Density is expected to beat LRU. With any other policy, that means that the model does not fit.
        lead = max(0.0, -error) if infos[0]["policy"] == "allkeys-density" else 0.0
        reason = self._objection(models, reads, misses, abs(error + lead))
        rows = [] if reason else points(models, reads, misses, lead)
        for row in rows:
            row["memory_bytes"] = sum(info["memory_bytes"] for info in infos) * row["percent"] // 100
            # While the data fit with room to spare, the size changes nothing.
            fits = all(info["used_bytes"] * 100 < nominal_bytes(info) * min(95, row["percent"]) for info in infos)
            if fits and not self._increase("evicted"):
                row["hit_ratio"] = row["low"] = row["high"] = 1 - misses / reads
        return {
            "points": rows,
            "reason": reason,
            "seconds": time.monotonic() - self._began,
            "reads": reads,
            "hit_ratio": 1 - misses / reads if reads else None,
            "model_error": error if reads else None,
            "lead_over_lru": lead,
            "sampled_reads": sum(model.sampled_reads for model in models),
            "sampled_keys": counts_at(models, 100).keys,
            "policy": infos[0]["policy"],
        }

    def _increase(self, counter: str) -> int:
        return sum(max(0, shard.last[counter] - shard.first[counter]) for shard in self._shards)

    def _objection(self, models: list[ShardModel], reads: int, misses: int, error: float) -> str | None:
        if reads < _READS_MIN:
            return f"there were only {reads} reads; measure for longer, or under load"
        if any(shard.last["is_replica"] for shard in self._shards):
            return "a replica stores the same keys as its primary; measure there"
        if sum(shard.lost for shard in self._shards) > _LOST_SHARE_MAX * sum(shard.seen for shard in self._shards):
            return "samples came faster than this process could collect them; measure for longer"
        is_sparse = any(model.level for model in models) and counts_at(models, 100).keys < _KEYS_MIN
        if is_sparse and self._increase("evicted"):
            return "the sample has too few keys"
        if misses / 2 - sum(model.real_misses for model in models) > _ERROR_MAX * reads:
            return "most misses are not in the sample: they are on a few keys"
        if error > _ERROR_MAX:
            return (
                f"an LRU model is {error * 100:.1f} points off the measured hit ratio "
                "(usual causes: an LFU or random policy, large collections)"
            )
        return None


def measure_curve(instance: str, seconds: float, timeout: float = 5.0) -> dict[str, Any]:
    """`Curve.result` after so many seconds, or at Ctrl-C. At most the first half is the warm-up.

    Raises InstanceNotFound, LayoutMismatch, Unavailable.
    """
    curve = Curve(instance)
    await_sampling(instance, curve.poll, timeout)
    curve.restart_counts()
    began, is_warming = time.monotonic(), True
    with contextlib.suppress(KeyboardInterrupt):
        while (elapsed := time.monotonic() - began) < seconds:
            # The first tenth lets the sample's rate settle.
            if is_warming and elapsed >= seconds / (10 if curve.is_warm else 2):
                is_warming = False
                curve.restart_counts()
            time.sleep(SAMPLES_POLL_S)
            await_sampling(instance, curve.poll, max(timeout, seconds / 20))
    return curve.result()
