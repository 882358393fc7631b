"""The source's side of full syncs and slot moves: a shard stream (`_engine.ShardStream`) as numbered slices.

Threads read, compress and checksum the slices. The relay's main thread only queues requests and sends
replies. A copy belongs to one thread at a time: it has at most one job in progress.
"""

import secrets
import threading
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from shmcache._engine import Busy, EngineError, LogTailer, Overtaken, ShardStream, StreamFrame, slice_checksum
from shmcache.errors import ResponseError, ShmcacheError
from shmcache.limits import (
    COPIES_BYTES_MAX,
    COPY_BYTES_MAX,
    COPY_IDLE_S_MAX,
    COPY_PRESSED_IDLE_S_MAX,
    SLICE_BYTES,
    SLICE_BYTES_MAX,
    SLICE_BYTES_MIN,
    SLICE_COMPRESSED_BYTES_MAX,
    SLICES_IN_FLIGHT,
)
from shmcache.protocol.wire.slot_owners import bitmap_of
from shmcache.protocol.zstd_frames import zstd

from .context import Context
from .effects import Answer, Caller, Future
from .messages import GetSlice, GetSyncSlice, encode
from .pieces import piece
from .shipping import OwnLogs

HISTORY_CHANGED: Final = "the replication history has changed: repeat the handshake"


def _attempt(job: Callable[[], object]) -> object:
    try:
        return job()
    except (ShmcacheError, EngineError) as error:
        # Its traceback would keep records in a reference cycle.
        return error.with_traceback(None)


class CopyPool:
    """What the copies of one relay share: threads, and COPIES_BYTES_MAX of memory."""

    def __init__(
        self, context: Context, *, compress: bool = False, libraries: tuple[Path, Path] | None = None
    ) -> None:
        self.context, self.compress, self.libraries = context, compress, libraries
        self.jobs: dict[Copy, tuple[Future[object], Caller | None]] = {}
        self._held: dict[Copy, int] = {}
        self._lock = threading.Lock()
        self.is_short = False
        """A copy was refused memory."""

    def advance(self, history: int) -> None:
        """Reply with what the threads have read, unless this instance has begun its own sync meanwhile."""
        for copy, (future, caller) in list(self.jobs.items()):
            if future.is_done:
                del self.jobs[copy]
                is_current = copy.history in (None, history)
                copy.finish(
                    caller, future.result if is_current else ResponseError("STRANGER", HISTORY_CHANGED)
                )

    @property
    def slice_bytes(self) -> int:
        """Slices shrink as copies are added, so that replicas that stall leave room for the others."""
        share = COPIES_BYTES_MAX // 2 // (SLICES_IN_FLIGHT + 1) // max(1, len(self._held))
        return min(SLICE_BYTES_MAX, max(SLICE_BYTES_MIN, share))

    def reserve(self, copy: "Copy", size: int) -> bool:
        """As `hold`, if there is room. The largest holder does not count, so that any value can be sent."""
        with self._lock:
            sizes = (self._held | {copy: size}).values()
            if sum(sizes) - max(sizes) > COPIES_BYTES_MAX:
                self.is_short = True
                return False
            self._held[copy] = size
            return True

    def hold(self, copy: "Copy", size: int) -> None:
        with self._lock:
            self._held[copy] = size
            if not size:
                del self._held[copy]


class Copy:
    """A full sync of one shard for one replica."""

    def __init__(self, logs: OwnLogs, pool: CopyPool, shard: int, call: GetSyncSlice | None = None) -> None:
        """A partial sync has the entries of some slots, and the log of all slots from an earlier position."""
        self._logs, self._pool, self.shard = logs, pool, shard
        self._options: dict[str, Any] = {"flushes": call.flushes, "slots": call.slots} if call else {}
        self._options["libraries"] = pool.libraries
        self._start, self.history = (call.position, call.history) if call else (None, None)
        self._run = secrets.randbits(48)
        """In each slice, so that the receiver never mixes those of two copies."""
        self._tailer: LogTailer | None = None
        self._stream: ShardStream | None = None
        self._next = self._next_value_bytes = 0
        self._kept: dict[int, dict[str, Any]] = {}
        """The slices that may not have arrived, by number."""
        self._requests: dict[int, tuple[GetSlice, Caller]] = {}
        self.is_closed = self.done = False
        self.error: Exception | None = None
        self.permille = 0
        self.used_at = pool.context.now

    # --- in the main thread -------------------------------------------------------------------------
    def request(self, call: GetSlice, caller: Caller) -> None:
        """Replies in order, with the result or the error of `slice`. A repeated request replaces its twin."""
        self.used_at = self._pool.context.now
        if len(self._requests) > 2 * SLICES_IN_FLIGHT:
            raise ResponseError("BUSY", f"too many requests for slices of shard {self.shard}")
        self._requests[call.number] = call, caller
        self._continue()

    def finish(self, caller: Caller | None, result: object) -> None:
        """A job has ended."""
        self.used_at = self._pool.context.now
        if caller is not None:
            self._pool.context.emit(Answer(caller, result))
        if isinstance(result, Exception) and getattr(result, "code", "") not in ("BUSY", "DONE"):
            self.error, self.is_closed = self.error or result, True
        self._continue()

    def close(self) -> None:
        """Frees the slices and the tailer, as soon as no thread uses them."""
        self.is_closed = True
        self._continue()

    def _continue(self) -> None:
        if self in self._pool.jobs:
            return
        if self._requests:
            call, caller = self._requests.pop(next(iter(self._requests)))
            job = partial(self.slice, call.number, call.from_, call.next, call.most)
            if self.is_closed:
                self.finish(caller, ResponseError("GONE", f"the copy of shard {self.shard} has ended"))
            elif self._is_idle() and call.number >= self._next:
                self.finish(caller, _attempt(job))
            else:
                self._work(job, caller)
        elif self.is_closed:
            self._kept.clear()
            self._close_stream()
            self._note_memory()

    def _is_idle(self) -> bool:
        """Whether the next slice costs less than waking a thread."""
        return self.done

    def _work(self, job: Callable[[], object], caller: Caller | None) -> None:
        self._pool.jobs[self] = self._pool.context.run(partial(_attempt, job)), caller

    # --- in the thread that has the job -------------------------------------------------------------
    def slice(self, number: int, start: int = 0, first: int = 0, most: int = SLICE_BYTES) -> dict[str, Any]:
        """Answers a `GetSlice`.

        Raises ResponseError: GONE after a log overrun, BUSY to be asked again, and DONE for a slice that
        follows the last or has arrived.
        """
        self._kept = {kept: found for kept, found in self._kept.items() if kept >= first}
        try:
            if number >= self._next + SLICES_IN_FLIGHT:
                raise ResponseError("GONE", f"slice {number} of shard {self.shard} was requested too early")
            while self._next <= number:
                self._add_slice(most)
        finally:
            self._note_memory()
        if number not in self._kept:
            # The request comes late, over an earlier connection.
            raise ResponseError("DONE", f"slice {number} of shard {self.shard} is no longer available")
        found = self._kept[number]
        # A slice may exceed its size by a bucket or a transaction.
        piece_bytes = 2 * max(SLICE_BYTES, min(most, SLICE_BYTES_MAX))
        part = dict(encode(piece(memoryview(found["records"]), start, piece_bytes)))
        return found | part | {"bytes": len(part["records"]), "checksum": slice_checksum(part["records"])}

    def _add_slice(self, most: int) -> None:
        if self.done:
            raise ResponseError("DONE", "this full sync is already complete")
        size = min(max(most, SLICE_BYTES_MIN), self._pool.slice_bytes)
        needed = self._kept_bytes + size + max(size, self._next_value_bytes)
        if self._kept and needed > COPY_BYTES_MAX:
            raise ResponseError("BUSY", "earlier slices are not acknowledged yet")
        if not self._pool.reserve(self, needed):
            raise ResponseError("BUSY", "other copies hold all memory for slices")
        found: dict[str, Any] = self._read(size) | {"run": self._run, "permille": self.permille}
        self.done = found["done"]
        if self.done:
            self._close_stream()
        if self._pool.compress and 0 < len(records := found["records"]) <= SLICE_COMPRESSED_BYTES_MAX:
            packed = zstd.compress(records, level=1)
            if len(packed) < len(records):
                found |= {"records": packed, "uncompressed": len(records)}
        self._kept[self._next] = found
        self._kept.pop(self._next - SLICES_IN_FLIGHT, None)
        self._next += 1

    def _read(self, size: int) -> dict[str, Any]:
        unserved = self._logs.unserved()
        frame = self._frame(size)
        found = {"records": frame.records, "done": frame.is_walked, "last_stamp": frame.last_stamp}
        if unserved := unserved | self._logs.unserved():
            # A slot move may have been importing or dropping their keys.
            found["unserved"] = bitmap_of(unserved)
        return found | {"position": frame.position, "head": frame.head}

    def _frame(self, size: int, *, is_log_only: bool = False) -> StreamFrame:
        """Raises ResponseError."""
        try:
            if self._stream is None:
                self._tailer = self._logs.tailer(self.shard, "copy", self._start)
                self._stream = ShardStream(self._logs.reader, self.shard, self._tailer, **self._options)
            read = self._stream.read_log if is_log_only else self._stream.read
            frame = read(size, self._logs.whole)
        except Busy:
            raise ResponseError("BUSY", f"shard {self.shard} is in the middle of a write or repair") from None
        except Overtaken:
            if self._stream is None:
                reason = f"the log of shard {self.shard} no longer has position {self._start}"
            else:
                reason = f"log overrun: writes to shard {self.shard} outran its full sync"
            raise ResponseError("GONE", reason) from None
        self.permille, self._next_value_bytes = frame.permille, frame.next_value_bytes
        return frame

    @property
    def _kept_bytes(self) -> int:
        return sum(len(found["records"]) for found in self._kept.values())

    def _note_memory(self) -> None:
        # The stream has a buffer for one slice.
        self._pool.hold(self, self._kept_bytes + (self._pool.slice_bytes if self._stream else 0))

    def _close_stream(self) -> None:
        if self._tailer is not None:
            self._tailer.close()
        self._stream = self._tailer = None


class Copies:
    """The full syncs that a relay serves, by replica and shard."""

    def __init__(self, logs: OwnLogs, pool: CopyPool) -> None:
        self._logs, self.pool = logs, pool
        self._copies: dict[tuple[str, int], tuple[int, Copy]] = {}
        """With the token by which the replica tells one from the next."""

    def request(self, caller: Caller, call: GetSyncSlice, history: int) -> bool:
        """Returns whether a copy began: slice 0 with a new token begins one. Raises ResponseError."""
        known, copy = self._copies.get((call.replica, call.shard), (None, None))
        is_new = known != call.copy
        if copy is None or is_new:
            if call.number != 0:
                raise ResponseError("GONE", "no such full sync is in progress")
            if copy is not None:
                copy.close()
            copy = Copy(self._logs, self.pool, call.shard, replace(call, history=history))
            self._copies[call.replica, call.shard] = call.copy, copy
        copy.request(call, caller)
        return is_new

    def unfinished(self) -> list[str]:
        """The replica of each copy that has more to read."""
        return [
            replica for (replica, _), (_, copy) in self._copies.items() if not (copy.done or copy.is_closed)
        ]

    def permille(self, replica: str, shard: int) -> int:
        """Of a shard whose sync has begun. A finished copy may be forgotten already."""
        return self._copies[replica, shard][1].permille if (replica, shard) in self._copies else 1000

    def forget(self, replica: str) -> None:
        for key in [key for key in self._copies if key[0] == replica]:
            self._copies.pop(key)[1].close()

    def review(self, now: float) -> None:
        """End the copies whose replicas have stopped asking; sooner if others wait for their memory."""
        is_short, self.pool.is_short = self.pool.is_short, False
        for key, (_, copy) in list(self._copies.items()):
            idle_s = now - copy.used_at
            if idle_s > (COPY_PRESSED_IDLE_S_MAX if is_short else COPY_IDLE_S_MAX):
                copy.close()
            if idle_s > COPY_IDLE_S_MAX:
                del self._copies[key]
