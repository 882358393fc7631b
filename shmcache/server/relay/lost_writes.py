"""Writes that the new primary lacks: counted, and saved if there is a directory for them."""

import contextlib
import json
import os
import time
from collections import deque
from collections.abc import Iterator
from itertools import chain, count
from pathlib import Path
from typing import Literal

from ..._engine import MARK_KEY, LogRecord, Overtaken, decode_records
from ...limits import LOST_TAIL_BYTES_MAX
from ...replication.effects import SaveLost
from ...replication.shipping import OwnLogs

_MOVE_EVENTS = ("imported", "dropping", "dropped")
"""A slot move repeats what a failover has lost of these."""
_CHUNK_BYTES = 64 << 10


class _LostRecords:
    def __init__(self, logs: OwnLogs, lost: SaveLost) -> None:
        self._logs, self._lost = logs, lost
        self.count = self.missed_bytes = 0

    def __iter__(self) -> Iterator[tuple[int, LogRecord]]:
        positions = self._lost.positions
        for shard in positions or range(self._logs.shards):
            for data in self._chunks(shard, positions[shard]) if positions else self._tail(shard):
                for record in decode_records(data):
                    is_write = record.key != MARK_KEY and record.event not in _MOVE_EVENTS
                    if is_write and (positions or record.stamp > self._lost.stamp):
                        self.count += 1
                        yield shard, record

    def _chunks(self, shard: int, position: int | Literal["oldest"]) -> Iterator[bytes]:
        try:
            tailer = self._logs.tailer(shard, "lost", position)
        except Overtaken:
            tailer = self._logs.tailer(shard, "lost", "oldest")
            self.missed_bytes += tailer.position - int(position)
        try:
            while data := tailer.poll(_CHUNK_BYTES):
                yield data
        except Overtaken:
            self.missed_bytes += tailer.resume_at_oldest()
        finally:
            tailer.close()

    def _tail(self, shard: int) -> deque[bytes]:
        """A replica's log is not ordered by stamp, so all of its newest part is searched."""
        chunks, size, skipped = deque[bytes](), 0, 0
        for data in self._chunks(shard, "oldest"):
            chunks.append(data)
            size += len(data)
            while len(chunks) > 1 and size - skipped > LOST_TAIL_BYTES_MAX // self._logs.shards:
                skipped += len(chunks.popleft())
        if skipped and any(record.stamp > self._lost.stamp for record in decode_records(chunks[0])):
            self.missed_bytes += skipped
        return chunks


def save_lost(logs: OwnLogs, lost: SaveLost, folder: str, instance: str) -> tuple[int, int, Path | None]:
    """Returns the number of records, the bytes of older ones that it could not read, and the file.

    A full disk costs the file, not the rejoin.
    """
    found = _LostRecords(logs, lost)
    records = iter(found)
    first = next(records, None)
    path = _write(Path(folder), instance, chain([first], records)) if first and folder else None
    deque(records, maxlen=0)
    return found.count, found.missed_bytes, path


def _write(folder: Path, instance: str, records: Iterator[tuple[int, LogRecord]]) -> Path | None:
    """One JSON object a line, with keys and values as latin-1 text."""
    stem = f"{instance}.lost.{time.strftime('%Y%m%dT%H%M%S')}"
    paths = (folder / f"{stem}{f'_{number}' if number else ''}.jsonl" for number in count())
    path = next(one for one in paths if not os.path.lexists(one))
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.touch(mode=0o600)
        with path.open("w") as file:
            for shard, record in records:
                fields = ({"shard": shard} | record._asdict()).items()
                file.write(json.dumps({k: v.decode("latin-1") if isinstance(v, bytes) else v for k, v in fields}) + "\n")
    except OSError:
        with contextlib.suppress(OSError):
            path.unlink()
        return None
    return path
