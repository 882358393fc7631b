"""The steps of one snapshot, from its first block to its manifest. `snapshot_job.py` runs them in threads.

Each shard's file is a shard stream (`engine/shm/src/stream.rs`). A shard that has been walked goes on with
its log until all have, and all files end at one consistent cut (`protocol/shm/rounds.py`). So a snapshot has
a cross-shard transaction completely or not at all.

A step yields True if the next one can follow at once, and False if it waits for something.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from .._engine import Busy, LogFrame, LogTailer, Overtaken, Reader, ShardStream, StreamFrame
from ..limits import SNAPSHOT_BLOCK_BYTES, SNAPSHOT_LARGE_VALUE_BYTES
from ..protocol.shm.rounds import Rounds
from .snapshots import Manifest, Purpose, ShardWriter, SnapshotWriter

Steps = Iterator[bool]


@dataclass(slots=True)
class _Shard:
    """The thread that copies it owns it until `is_walked`, and then the thread that finishes."""

    number: int
    tailer: LogTailer
    stream: ShardStream
    writer: ShardWriter
    permille: int = 0
    next_value_bytes: int = 0
    is_walked: bool = False


class Walk:
    """Steps raise OSError, and EngineError if a log or a region cannot be read."""

    def __init__(
        self,
        snapshot: SnapshotWriter,
        reader: Reader,
        shards: int,
        open_tailer: Callable[[int], LogTailer],
        fields: dict[str, Any],
        libraries: tuple[Path, Path] | None = None,
    ) -> None:
        """`open_tailer` starts at the end of a shard's log. `fields` go into the manifest.

        `libraries`: as for `ShardStream`.
        """
        self._snapshot, self._reader, self._open_tailer, self._fields = snapshot, reader, open_tailer, fields
        self.shards, self.number, self._libraries = shards, snapshot.number, libraries
        self.purpose = Purpose.BACKUP
        """It may change until `publish`."""
        self._shards: list[_Shard | None] = [None] * shards
        self._weights = [1 + reader.shard_info(shard)["used_bytes"] for shard in range(shards)]
        self._large_value = threading.Lock()
        """Only one thread at a time holds a large value in memory."""
        self.synced_files = 0
        self._written: Manifest | None = None
        self.manifest: Manifest | None = None
        """Once the snapshot is published."""

    def copy(self, number: int) -> Steps:
        """Walk one shard, a block at a time. Several shards may be copied at once."""
        with contextlib.ExitStack() as failed:
            tailer = failed.enter_context(contextlib.closing(self._open_tailer(number)))
            stream = ShardStream(self._reader, number, tailer, flushes=True, libraries=self._libraries)
            shard = self._shards[number] = _Shard(number, tailer, stream, self._snapshot.shard(number))
            failed.pop_all()
        while shard.permille < 1000:
            if shard.next_value_bytes <= SNAPSHOT_LARGE_VALUE_BYTES:
                goes_on = self._write(shard, stream.read) is not None
            elif goes_on := self._large_value.acquire(blocking=False):
                try:
                    goes_on = self._write(shard, stream.read) is not None
                finally:
                    self._large_value.release()
            else:
                self._write(shard, stream.read_log)
            yield goes_on
        shard.is_walked = True

    def _write(self, shard: _Shard, read: Callable[[int], StreamFrame]) -> int | None:
        """Returns how much log is left, or None if the shard cannot be read just now."""
        with _naming_overruns(shard.number), contextlib.suppress(Busy):
            frame = read(SNAPSHOT_BLOCK_BYTES)
            shard.writer.write(frame.records, frame.last_stamp)
            shard.permille, shard.next_value_bytes = frame.permille, frame.next_value_bytes
            return frame.head - frame.position
        return None

    def finish(self) -> Steps:
        """Follow the logs of the walked shards until all are walked, then end and sync all files."""
        while len(shards := [shard for shard in self._shards if shard and shard.is_walked]) < self.shards:
            yield any([self._write(shard, shard.stream.read_log) for shard in shards])
        yield from self._read_to_a_cut(shards)
        for shard in shards:
            # Writers must not wait for the fsyncs.
            shard.tailer.pace(0)
        infos = [self._reader.shard_info(shard.number) for shard in shards]
        files = []
        for shard, info in zip(shards, infos, strict=True):
            files.append(shard.writer.finish(shard.tailer.position, info["last_stamp"], info["keys"]))
            self.synced_files += 1
            yield True
        began_ms, ended_ms = self._snapshot.began_ms, time.time_ns() // 1_000_000
        self._written = Manifest(
            number=self.number, began_ms=began_ms, ended_ms=ended_ms, shards=tuple(files), **self._fields
        )

    def _read_to_a_cut(self, shards: list[_Shard]) -> Steps:
        def read(number: int, until: int) -> LogFrame | None:
            shard = shards[number]
            with _naming_overruns(number), contextlib.suppress(Busy):
                if frame := shard.tailer.poll_frame(SNAPSHOT_BLOCK_BYTES, self._reader, number, until=until):
                    shard.writer.write(frame.records, frame.last_stamp)
                return frame
            return None

        stamp = max(shard.writer.last_stamp for shard in shards)
        rounds = Rounds(self._reader, [shard.tailer for shard in shards], read, is_whole=False, stamp=stamp)
        while rounds.lacking:
            yield bool(rounds.step())

    def publish(self) -> None:
        """After `finish`: make it the newest snapshot."""
        assert self._written is not None
        self._written = replace(self._written, purpose=self.purpose)
        self._snapshot.finish(self._written)
        self.manifest = self._written

    @property
    def shard(self) -> int:
        """The first shard that is not walked yet; -1 if all are."""
        return next((number for number, each in enumerate(self._shards) if not (each and each.is_walked)), -1)

    @property
    def walked_bytes(self) -> int:
        """Before compression."""
        return sum(shard.writer.raw_bytes for shard in self._shards if shard)

    @property
    def file_bytes(self) -> int:
        return sum(shard.writer.file_bytes for shard in self._shards if shard)

    @property
    def permille(self) -> int:
        done = sum(shard.permille * self._weights[shard.number] for shard in self._shards if shard)
        return int(done // sum(self._weights))

    def close(self) -> None:
        """When no step runs any more. Removes the snapshot unless it was published."""
        for shard in filter(None, self._shards):
            shard.tailer.close()
            shard.writer.close()
        if self.manifest is None:
            self._snapshot.abandon()


@contextlib.contextmanager
def _naming_overruns(shard: int) -> Iterator[None]:
    try:
        yield
    except Overtaken:
        raise Overtaken(f"log overrun: writes to shard {shard} outran the snapshot") from None
