"""The source's side of a full sync: one shard as numbered slices."""

import time
from typing import Any

from shmcache._engine import Busy, LogFrame, LogTailer, Overtaken
from shmcache.errors import ResponseError
from shmcache.limits import (
    FRAME_BYTES_MAX,
    SLICE_BYTES_MAX,
    SLICE_PART_BYTES_MAX,
    SLICES_IN_FLIGHT,
    SLICES_KEPT_BYTES_MAX,
)
from shmcache.protocol.wire.slot_owners import bitmap_of

from .pieces import piece
from .shipping import OwnLogs
from .siblings import PartialSync


class Copy:
    """A full copy of one shard for one replica: parts of the index, each followed by the log that had been
    written when it was read; slices of several parts.

    What makes it right, at whatever speed either side goes: a part has every effect up to `applied`, a
    position that was read before
    the part was. The log follows up to there, and the next part is read only when the data have all of the
    log that was sent. So a replica that
    applies everything in this order never applies a part after a log record that the part does not know:
    nothing that was deleted comes
    back. Records that the part has already are older or equal by stamp, and change nothing.
    """

    def __init__(
        self, logs: OwnLogs, shard: int, token: int, *, flushes: bool, partial: PartialSync | None = None
    ) -> None:
        """`flushes`: also what the shard remembers of flushes, for those that remember it too (two-way
        peers). Others mark and sweep."""
        self._logs, self.shard, self.token, self._flushes = logs, shard, token, flushes
        self._slots = partial.slots if partial else None
        self._start = partial.position if partial else None
        """A partial sync has the entries of some slots, and the log of all from an earlier position."""
        self._next = 0
        self._kept: dict[int, dict[str, Any]] = {}
        """The latest slices by number: an answer may get lost."""
        self._cursor = 0
        self.done = self._is_walked = False
        self._tailer: LogTailer | None = None
        self.used_at = time.monotonic()

    def slice(self, number: int, start: int | None = None, first: int = 0) -> dict[str, Any]:
        """A slice by its number, also once more; from the byte `start` of its records on (`pieces.piece`).
        `first`: all before that one have come.

        Raises ResponseError: GONE if writes overtook it, BUSY to ask again, DONE after the last and for one
        that has arrived.
        """
        self.used_at = time.monotonic()
        for taken in [kept for kept in self._kept if kept < first]:
            del self._kept[taken]
        if number >= self._next + SLICES_IN_FLIGHT:
            raise ResponseError("GONE", f"slice {number} of shard {self.shard} was requested too early")
        while self._next <= number:
            if self.done:
                raise ResponseError("DONE", "this full sync is already complete")
            if (
                start is not None
                and sum(len(kept["records"]) for kept in self._kept.values()) > SLICES_KEPT_BYTES_MAX
            ):
                raise ResponseError("BUSY", "earlier slices are not acknowledged yet")
            self._kept[self._next] = self._read()
            self._next += 1
            self._kept.pop(self._next - 1 - SLICES_IN_FLIGHT, None)
        if number not in self._kept:
            # The replica has it: this request comes late, over an earlier connection.
            raise ResponseError("DONE", f"slice {number} of shard {self.shard} is no longer available")
        found = self._kept[number]
        return found | piece(found["records"], start)

    def _open(self) -> LogTailer:
        if self._tailer is None:
            # From the log's end before the first slice is read.
            try:
                self._tailer = self._logs.tailer(self.shard, "copy", self._start)
            except Overtaken:
                raise ResponseError(
                    "GONE", f"the log of shard {self.shard} no longer has position {self._start}"
                ) from None
        return self._tailer

    def _read(self) -> dict[str, Any]:
        """Several parts: each message costs both relays as much as reading a part does."""
        tailer, unserved = self._open(), self._logs.unserved()
        records: list[bytes] = []
        last_stamp = read_bytes = 0
        while not self._is_walked and read_bytes < SLICE_BYTES_MAX:
            try:
                entries, log = self._read_part()
            except ResponseError as error:
                if error.code != "BUSY" or not records:
                    raise
                break
            read_bytes += max(len(entries), SLICE_PART_BYTES_MAX) + sum(len(frame.records) for frame in log)
            records += [entries, *(frame.records for frame in log)]
            last_stamp = max([last_stamp, *(frame.last_stamp for frame in log)])
        # The entries may include writes up to the end of the log.
        ends: dict[str, Any] = {"position": tailer.position, "head": tailer.position + tailer.lag_bytes}
        if unserved := unserved | self._logs.unserved():
            # A slot move may have been importing or dropping their keys.
            ends["unserved"] = bitmap_of(unserved)
        self.done = self._is_walked
        if self.done:
            self.close()
        return {
            "records": records[0] if len(records) == 1 else b"".join(records),
            "done": self.done,
            "last_stamp": last_stamp,
            **ends,
        }

    def _read_part(self) -> tuple[bytes, list[LogFrame]]:
        """Entries of some buckets, and the log that had been written when they were read. Raises
        ResponseError."""
        assert self._tailer is not None
        self._logs.yield_core()
        try:
            cursor, applied, records = self._logs.reader.sync_slice(
                self.shard, self._cursor, SLICE_PART_BYTES_MAX, slots=self._slots
            )
        except Busy:
            raise ResponseError("BUSY", f"shard {self.shard} is being repaired") from None
        if applied < self._tailer.position:
            # The owner is between a log record and its effect (or was killed there): the slice may lack it.
            raise ResponseError("BUSY", f"shard {self.shard} is in the middle of a write")
        if self._flushes and self._cursor == 0:
            # The log may not have them any more. In front: it costs less to drop everything first.
            records = self._logs.reader.flush_records(self.shard) + records
        log = self._read_log(applied)
        self._cursor, self._is_walked = cursor, cursor == 0
        return records, log

    def _read_log(self, end: int) -> list[LogFrame]:
        """Up to that position, or to a large value that is being changed. Raises ResponseError."""
        assert self._tailer is not None
        log = []
        try:
            while self._tailer.position < end:
                most = min(FRAME_BYTES_MAX, end - self._tailer.position)
                frame = self._logs.frame(self._tailer, self.shard, most)
                if frame is None:
                    break
                log.append(frame)
        except Overtaken:
            raise ResponseError(
                "GONE", f"log overrun: writes to shard {self.shard} outran its full sync"
            ) from None
        return log

    def close(self) -> None:
        """No further slice is read."""
        if self._tailer is not None:
            self._tailer.close()
            self._tailer = None
