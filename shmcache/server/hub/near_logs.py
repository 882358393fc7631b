"""The instance's logs and data, as the hub reads them for near caches."""

import time
from collections.abc import Iterator

from ..._engine import MAX_ENVELOPE_BYTES, Busy, CommandError, WatchedKeys, read_envelope
from ...limits import NEAR_AGE_MS_MAX
from ...protocol.attach import open_reader, open_tailer
from ...protocol.shm.directory import Directory


class LostTrack(Exception):
    """Any key may have changed."""


class NearLogs:
    """Reads the logs from now on. All methods may raise EngineError, the constructor also ShmcacheError."""

    def __init__(self, directory: Directory) -> None:
        self._directory, self._version = directory, directory.version
        snapshot = directory.snapshot()
        self.watched = WatchedKeys()
        self._reader = open_reader(snapshot)
        self._tailers = [open_tailer(record.log_name, "near", None) for record in snapshot.shards]

    def changes(self) -> Iterator[tuple[bytes, int]]:
        """All changes of the watched keys up to now, each with the unix ms until which the value stays. Raises LostTrack."""
        if self._directory.version != self._version:
            # A new worker may have new regions, or have dropped damaged entries without a record.
            raise LostTrack("the instance's processes have changed")
        for tailer in self._tailers:
            if (changes := self.watched.changes(tailer)) is None:
                raise LostTrack("a flush")
            yield from changes

    def is_applied(self) -> bool:
        """Whether the data show all records that were read. A worker logs a write before it applies it."""
        return all(self._reader.applied_position(shard) >= log.position for shard, log in enumerate(self._tailers))

    def check(self, name: bytes, stamp: int) -> tuple[int, set[bytes]] | None:
        """If the key has this stamp and its tags stand: the unix ms at which a copy ends, and the keys it depends on."""
        read, now_ms = self._reader.command, time.time_ns() // 1_000_000
        try:
            envelope = read_envelope(read("GETRANGE", name, 0, MAX_ENVELOPE_BYTES))
            tags = dict(envelope[0][2]) if envelope else {}
            if read("UNCOUNTED", name, "KEYSTAMP") != stamp:
                return None
            if any(read("GETRANGE", tag, 0, len(generation)) != generation for tag, generation in tags.items()):
                return None
            keys = {name, *tags}
            life_ms = min([NEAR_AGE_MS_MAX, *(left for key in keys if (left := read("PTTL", key)) != -1)])
        except (Busy, CommandError):
            return None
        return now_ms + life_ms, keys

    def close(self) -> None:
        for tailer in self._tailers:
            tailer.close()
