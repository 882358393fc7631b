"""The keys that are used most, estimated from accesses that are drawn by chance."""

import contextlib
import time
from collections import Counter, deque
from dataclasses import dataclass, field
from typing import Any

from .._engine import split_database
from ..errors import ShmcacheError
from ..limits import HOT_KEYS_MAX
from ..protocol.shm.directory import Directory
from .samples import open_samplers

_SAMPLES_MIN = 3
"""A key that was drawn less often may be any key."""

_Key = tuple[int, int]
"""Shard and hash."""


@dataclass(slots=True)
class _Second:
    """The draws of about a second."""

    began: float
    accesses: float = 0.0
    keys: dict[_Key, list[float]] = field(default_factory=dict)
    """Accesses, writes and samples of each key."""

    def shorten(self) -> None:
        self.keys = dict(sorted(self.keys.items(), key=lambda item: -item[1][0])[:HOT_KEYS_MAX])


class HotKeys:
    """The hot keys of the last `window_s` seconds. It follows an instance that is started anew."""

    def __init__(self, instance: str, window_s: float = 10.0) -> None:
        """Raises InstanceNotFound, LayoutMismatch."""
        self._instance = instance
        self._window_s = window_s
        self._open()

    def _open(self) -> None:
        directory = Directory.open(self._instance)
        self._version, self._samplers = directory.version, open_samplers(directory)
        self._directory = directory
        self._names: dict[_Key, bytes] = {}
        self.clear()

    def clear(self) -> None:
        """Count from now on."""
        self._polled = time.monotonic()
        self._seconds = deque([_Second(self._polled)])

    def poll(self) -> list[int]:
        """Collect new samples, and keep sampling on for two seconds. Returns the shards that do not sample."""
        if self._samplers and self._directory.version != self._version:
            with contextlib.suppress(ShmcacheError):
                self._open()
        second, silent = self._seconds[-1], []
        for shard, sampler in enumerate(self._samplers):
            if (taken := sampler.draws()) is None:
                silent.append(shard)
                continue
            samples, lost = taken
            scale = 1 + lost / max(1, len(samples))
            for key_hash, is_write, weight, _ in samples:
                accesses = (weight or 1) * scale
                second.accesses += accesses
                counts = second.keys.setdefault((shard, key_hash), [0, 0, 0])
                counts[0] += accesses
                counts[1] += accesses * is_write
                counts[2] += 1
        self._polled = time.monotonic()
        if len(silent) == len(self._samplers):
            self.clear()
        elif self._polled - second.began >= 1:
            second.shorten()
            self._seconds.append(_Second(self._polled))
            while self._polled - self._seconds[1].began > self._window_s:
                self._seconds.popleft()
        return silent

    @property
    def ops_per_s(self) -> float:
        """Accesses of all keys."""
        return sum(second.accesses for second in self._seconds) / max(1e-3, self._polled - self._seconds[0].began)

    def top(self, count: int) -> list[dict[str, Any]]:
        """The hottest keys first. A sample has only a hash, so a key that is not stored has a placeholder as `name`."""
        accesses: Counter[Any] = Counter()
        for second in self._seconds:
            for key, counts in second.keys.items():
                accesses[key] += round(counts[0])
        total, rate = sum(second.accesses for second in self._seconds), self.ops_per_s
        known, self._names = self._names, {}
        rows = []
        for key, _ in accesses.most_common(count):
            found = (second.keys[key] for second in self._seconds if key in second.keys)
            own, writes, samples = map(sum, zip(*found, strict=True))
            if samples < _SAMPLES_MIN:
                continue
            shard, key_hash = key
            stored = self._samplers[shard].key(key_hash)
            database, name = None, b"(missing key %016x)" % key_hash
            if (last := known.get(key) if stored is None else stored) is not None:
                self._names[key] = last
                database, name = split_database(last)
            rows.append({
                "name": name, "database": database, "shard": shard, "missing": stored is None, "share": own / total,
                "ops_per_s": own / total * rate, "write_share": writes / own, "samples": samples,
            })  # fmt: skip
        return rows

    def close(self) -> None:
        """Unmap the shards. Sampling ends by itself."""
        self._samplers = []
        self.clear()
