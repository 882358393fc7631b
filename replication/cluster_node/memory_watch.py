"""Whether a node has lately refused writes with OOM."""

from collections.abc import Iterable
from math import inf

from shmcache.limits import OOM_POLL_S, OOM_REPORTED_S
from shmcache.protocol.attach import header_of
from shmcache.protocol.shm.names import region_name


class MemoryWatch:
    def __init__(self, instance: str) -> None:
        self._instance = instance
        self._refusals: dict[int, int] = {}
        """By shard: its counter at the latest reading."""
        self._read_at = self._refused_at = -inf

    def lacks_memory(self, shards: Iterable[int], now: float) -> bool:
        """`now`: monotonic seconds."""
        if now - self._read_at >= OOM_POLL_S:
            self._read_at = now
            for shard in shards:
                self._read(shard, now)
        return now - self._refused_at < OOM_REPORTED_S

    def _read(self, shard: int, now: float) -> None:
        # A worker may be replacing its region.
        if header := header_of(region_name(self._instance, shard, "data")):
            count = header["out_of_memory"]
            if count > self._refusals.get(shard, count):
                self._refused_at = now
            self._refusals[shard] = count
