"""Whether a node's disk lets it take writes. A replica finds out from the records that it applies."""

import contextlib

from shmcache.errors import InstanceNotFound
from shmcache.limits import DISK_STALL_S
from shmcache.protocol.shm.persistence import PersistenceRegion, Row, State, Word


class DiskWatch:
    def __init__(self, instance: str) -> None:
        self._instance = instance
        self._region: PersistenceRegion | None = None
        self._awaited: dict[int, int] = {}
        """Where the logs ended at `_since`."""
        self._since = 0.0

    def error(self, heads: dict[int, int], now: float) -> str:
        """Why writes fail; empty if they do not. `heads`: the ends of the logs. `now`: monotonic seconds."""
        if self._region is None:
            # CONFIG SET can start an append-only file at any time.
            with contextlib.suppress(InstanceNotFound):
                self._region = PersistenceRegion.open(self._instance)
        if (region := self._region) is None:
            return ""
        is_synced = all(region.row(shard, Row.DURABLE) >= end for shard, end in self._awaited.items())
        if is_synced or not region.word(Word.ALWAYS):
            self._awaited, self._since = heads, now
        if region.word(Word.REFUSES) and region.trouble:
            return region.trouble
        if now - self._since < DISK_STALL_S:
            return ""
        if region.state == State.BASING:
            return "writes wait for the snapshot that restarts the append-only file"
        return region.trouble or f"the append-only file has not been synced for over {DISK_STALL_S:g} s"
