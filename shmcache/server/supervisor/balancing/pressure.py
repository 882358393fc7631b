"""How much a shard would gain from more memory, measured from the counters in its header. No I/O."""

import math
from collections.abc import Mapping
from typing import Any, Final

from ....limits import BALANCE_MEMORY_S

_NEW_KEYS_PER_REFAULT: Final = 16
"""Under density other new keys count a little, too: a shard has no ghosts until it has evicted."""


class Pressure:
    """The fraction of a shard's keys that is replaced in a second, as a moving average.

    New keys are counted instead of evictions, which come in bursts and also follow from a lowered limit.
    """

    def __init__(self) -> None:
        self.value = self.events = 0.0
        self.lacks_memory = False
        """Whether the shard has evicted keys or refused writes between the last two readings."""
        self._last: Mapping[str, Any] | None = None
        self._read_at = self._seconds = self._new_keys = self._refaults = 0.0
        self._evicted_at = -math.inf

    def update(self, header: Mapping[str, Any], now: float) -> None:
        """`header`: of `_engine.region_info`."""
        last, seconds = self._last, now - self._read_at
        self._last, self._read_at = header, now
        if last is None:
            return
        evicted, keys, refaults, refused = (
            header[name] - last[name] for name in ("evicted", "keys", "refaults", "out_of_memory")
        )
        if header["parts"]:
            # Large collections grow without new keys, so the growth is converted from bytes.
            keys = (header["used_bytes"] - last["used_bytes"]) * last["keys"] / max(1, last["used_bytes"])
        decay = math.exp(-seconds / BALANCE_MEMORY_S)
        self._seconds = self._seconds * decay + seconds
        self._new_keys = max(0.0, self._new_keys * decay + evicted + keys)
        self._refaults = self._refaults * decay + max(0, refaults)
        self._evicted_at = now if evicted > 0 else self._evicted_at
        self.lacks_memory = evicted > 0 or refused > 0
        self.events = self._new_keys
        if header["policy"] == "allkeys-density":
            self.events = self._refaults + self._new_keys / _NEW_KEYS_PER_REFAULT
        self.value = self.events / self._seconds / max(1, header["keys"])
        if header["policy"].endswith("-lru") and header["eviction_age_ms"]:
            # Keys in constant use are never replaced, so the others stay shorter than the average says.
            self.value = max(self.value, 1 / (header["eviction_age_ms"] / 1000 + now - self._evicted_at))
        if refused > 0 and not evictable_bytes(header):
            self.value = self.events = math.inf


def evictable_bytes(header: Mapping[str, Any]) -> int:
    """An estimate, which takes keys with a TTL to be of average size."""
    if header["policy"] == "noeviction":
        return 0
    eligible = header["expires" if header["policy"].startswith("volatile-") else "keys"]
    unneeded_bytes = max(0, header["used_bytes"] - header["spared_bytes"])
    return int(unneeded_bytes * min(1, eligible / max(1, header["keys"])))
