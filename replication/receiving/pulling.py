"""The receiver's side of full syncs and slot moves: it requests slices, and prepares them for the workers.

    request -> pieces (window.py) -> a thread verifies, decompresses and cuts the slice -> `take`, in order

A slice that fails its checksum is requested again. Times are monotonic seconds.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from math import exp
from typing import NamedTuple

from shmcache._engine import EngineError, slice_checksum
from shmcache.errors import ProtocolError, ResponseError
from shmcache.limits import (
    COPIES_MAX,
    FAST_COPIES_MAX,
    FAST_LINK_BYTES_PER_S,
    LINK_LOOK_MS,
    SLICE_BYTES,
    SLICE_BYTES_MAX,
    SLICE_RETRY_MS,
    SLICES_AHEAD_S,
    SLICES_IN_FLIGHT,
)

from ..context import Remote
from ..effects import Disconnect, Future
from ..frames import decompressed
from ..messages import GetSlice, Slice, decode
from .applying import Applier, Steps
from .patience import Questions
from .window import Window


class Prepared[S: Slice](NamedTuple):
    reply: S
    """Without its records."""
    steps: Steps
    size: int
    done: bool
    is_large: bool
    """It has a large value: request no more of its shard until it is applied."""


class Pace:
    """Measures the link. Requests cover SLICES_AHEAD_S of it, so that no reply seems lost on a slow one."""

    def __init__(self) -> None:
        self._recent_bytes = self._noted_at = 0.0

    def note(self, size: int, now: float) -> None:
        self._recent_bytes = self._recent_bytes * exp((self._noted_at - now) / SLICES_AHEAD_S) + size
        self._noted_at = now

    def slow_down(self) -> None:
        """A small slice has a better chance on a link that corrupts or loses replies."""
        self._recent_bytes /= 2

    @property
    def is_fast(self) -> bool:
        return self._recent_bytes >= FAST_LINK_BYTES_PER_S * SLICES_AHEAD_S

    def slice_bytes(self, requests: int) -> int:
        return max(SLICE_BYTES, int(self._recent_bytes) // requests)


class Puller[S: Slice]:
    """The slices of all shards of one source. They have connections of their own."""

    def __init__(
        self,
        remote: Remote,
        kind: type[S],
        applier: Applier,
        slice_bytes_max: int,
        moving: bytes | None = None,
    ) -> None:
        self._remote, self._context, self._kind = remote, remote.context, kind
        self._applier, self._slice_bytes_max, self._moving = applier, slice_bytes_max, moving
        self._jobs: dict[Future[Prepared[S] | Exception | None], tuple[int, Window, int]] = {}
        """With shard, window and number."""
        self._questions, self._pace = Questions(), Pace()
        self._windows: dict[int, Window] = {}
        self._postponed: list[tuple[Window, int]] = []
        self._retry_at = 0.0

    @property
    def copies_max(self) -> int:
        return FAST_COPIES_MAX if self._pace.is_fast else COPIES_MAX

    def calm_until(self, now: float) -> float:
        """Until then only a reply or an applied slice makes a request due."""
        return self._retry_at if self._postponed else now + LINK_LOOK_MS / 1000

    def request(self, call: GetSlice, window: Window, ahead: int, now: float) -> list[int]:
        """Request what is due of the next `ahead` slices, and return their numbers."""
        self._windows[shard := call.shard] = window
        numbers = window.wants(now, self._questions.lost_after_s(now), ahead)
        for number in numbers:
            requests = SLICES_IN_FLIGHT * min(len(self._windows), FAST_COPIES_MAX)
            most = min(self._slice_bytes_max, self._pace.slice_bytes(requests))
            call = replace(call, number=number, from_=window.start(number), next=window.next, most=most)
            # Connections that shared a slow link would all be late with their first reply.
            lane = shard if self._pace.is_fast else 0
            self._questions.asked(self._remote.send(call, lane), call.CALL, now, shard, number)
        return numbers

    def review(self, now: float) -> bool:
        """Reconnect if the replies have stopped. False if that has not helped."""
        while self._postponed and now >= self._retry_at:
            window, number = self._postponed.pop()
            window.again(number)
        if not self._questions.are_overdue(now):
            return True
        self._pace = Pace()
        self._context.emit(Disconnect(self._remote.peer, only_slices=True))
        for window in self._windows.values():
            window.all_again()
        return self._questions.give_up()

    def excuse(self, seconds: float) -> None:
        """This process did not run for so long."""
        self._questions.excuse(seconds)

    def cancel(self, shard: int) -> None:
        """Ignore what is still to come of this shard's copy."""
        self._questions.cancel(shard)
        if self._windows.pop(shard, None) is not None and not self._windows:
            self._questions.forget()

    def close(self) -> None:
        """Cancel all copies, and disconnect."""
        self._windows.clear()
        self._postponed.clear()
        self._jobs.clear()
        self._pace = Pace()
        self._questions.forget()
        self._context.emit(Disconnect(self._remote.peer, only_slices=True))

    def damaged(self) -> None:
        """A reply was unreadable. The connection works, and the request will be repeated."""
        self._questions.heard()
        self._pace.slow_down()

    def answer(self, request_id: int, result: object) -> bool:
        """Returns whether the reply was to one of these requests."""
        now = self._context.now
        call, shard, number = self._questions.answered(request_id, now)
        if not call:
            return False
        window, reply = self._windows[shard], decode(self._kind, result)
        if not isinstance(reply, Exception) and not window.belongs(reply):
            reply = ResponseError("GONE", "the source has begun this copy again")
        if not isinstance(reply, Exception):
            self._pace.note(len(reply.records or b""), now)
            self._collect(shard, window, number, reply)
        elif (code := getattr(reply, "code", "")) == "BUSY":
            self._postponed.append((window, number))
            self._retry_at = now + SLICE_RETRY_MS / 1000
        # No slice follows the last one, which may still be on its way.
        elif code != "DONE":
            self._jobs[failed := Future[Prepared[S] | Exception | None]()] = shard, window, number
            failed.resolve(reply)
        return True

    def take(self) -> Iterator[tuple[int, Prepared[S] | Exception]]:
        """The next slices of each shard, and the errors that asking again does not cure."""
        for job in [job for job in self._jobs if job.is_done]:
            shard, window, number = self._jobs.pop(job)
            if (found := job.result) is None:
                self._ask_again(window, number)
                continue
            for ready in [found] if isinstance(found, Exception) else window.offer(number, found):
                if self._windows.get(shard) is window:
                    yield shard, ready

    def _collect(self, shard: int, window: Window, number: int, reply: S) -> None:
        if reply.records is None or reply.bytes_ != reply.size:
            # A piece is verified here, so that only it has to be sent again.
            if reply.records is None or not _is_intact(reply, reply.records):
                return self._ask_again(window, number)
            reply = replace(reply, records=bytes(reply.records), checksum=None)
        if (pieces := window.collect(number, reply)) is not None:
            job = self._context.run(partial(self._prepare, replace(reply, records=None), pieces))
            self._jobs[job] = shard, window, number

    def _prepare(self, reply: S, pieces: list[bytes | memoryview]) -> Prepared[S] | Exception | None:
        """Runs in a thread. None if the slice fails its checksum."""
        records = pieces[0] if len(pieces) == 1 else b"".join(pieces)
        pieces.clear()
        if not _is_intact(reply, records):
            return None
        try:
            if reply.uncompressed is not None:
                records = decompressed(records, reply.uncompressed)
            steps = self._applier.cut(records, self._moving)
        except (ProtocolError, EngineError) as error:
            return ProtocolError(f"the source has sent corrupt records: {error}")
        return Prepared(reply, steps, len(records), reply.done, len(records) > 2 * SLICE_BYTES_MAX)

    def _ask_again(self, window: Window, number: int) -> None:
        self._pace.slow_down()
        window.again(number)


def _is_intact(reply: Slice, records: bytes | memoryview) -> bool:
    return reply.checksum is None or (len(records), slice_checksum(records)) == (reply.bytes_, reply.checksum)
