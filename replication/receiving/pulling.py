"""The receiver's side of full syncs and slot moves: it requests slices, and prepares them for the workers.

    request -> pieces (window.py) -> a thread verifies, decompresses and cuts the slice -> `take`, in order

A slice that fails its checksum is requested again. Times are monotonic seconds.
"""

import time
from collections.abc import Callable
from functools import partial
from math import exp
from typing import Any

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

from ..frames import decompressed
from ..wires import Wires
from .applying import Steps
from .patience import Questions
from .window import Window

_MALFORMED = (ProtocolError, EngineError, KeyError, TypeError, ValueError)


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


class Puller:
    """The slices of all shards of one source. They have connections of their own."""

    def __init__(
        self,
        call: str,
        wires: Wires,
        cut: Callable[[bytes | memoryview], Steps],
        take: Callable[[int, dict[str, Any]], None],
        refused: Callable[[int, Exception], None],
        slice_bytes_max: int = SLICE_BYTES_MAX,
    ) -> None:
        """`take(shard, slice)` gets the reply's fields, with `steps` and `size` in place of `records`.
        `is_large` marks a slice with a large value: request no more of its shard until it is applied.

        `refused(shard, error)` gets the errors that asking again does not cure. `cut` runs in a thread.
        """
        self._call, self._wires, self._cut, self._take, self._refused = call, wires, cut, take, refused
        self._slice_bytes_max = slice_bytes_max
        self._questions, self._pace = Questions(), Pace()
        self._windows: dict[int, Window] = {}
        self._postponed: list[tuple[Window, int]] = []
        self._retry_at = 0.0

    @property
    def is_active(self) -> bool:
        return bool(self._windows)

    @property
    def copies_max(self) -> int:
        return FAST_COPIES_MAX if self._pace.is_fast else COPIES_MAX

    def calm_until(self, now: float) -> float:
        """Until then only a reply or an applied slice makes a request due; 0 without copies."""
        if not self._windows:
            return 0.0
        return self._retry_at if self._postponed else now + LINK_LOOK_MS / 1000

    def request(
        self, shard: int, window: Window, ahead: int, now: float, arguments: Callable[[], dict[str, Any]]
    ) -> list[int]:
        """Request what is due of the next `ahead` slices, and return their numbers."""
        self._windows[shard] = window
        numbers = window.wants(now, self._questions.lost_after_s(now), ahead)
        for number in numbers:
            requests = SLICES_IN_FLIGHT * min(len(self._windows), FAST_COPIES_MAX)
            most = min(self._slice_bytes_max, self._pace.slice_bytes(requests))
            fields = {"shard": shard, "number": number, "from": window.start(number), "next": window.next}
            # Connections that shared a slow link would all be late with their first reply.
            lane = shard if self._pace.is_fast else 0
            request_id = self._wires.ask_slice(lane, self._call, arguments() | fields | {"most": most})
            self._questions.asked(request_id, self._call, now, shard, number)
        return numbers

    def review(self, now: float) -> bool:
        """Reconnect if the replies have stopped. False if that has not helped."""
        while self._postponed and now >= self._retry_at:
            window, number = self._postponed.pop()
            window.again(number)
        if not self._questions.are_overdue(now):
            return True
        self._pace = Pace()
        self._wires.close_slices()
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
        self._pace = Pace()
        self._questions.forget()
        self._wires.close_slices()

    def damaged(self) -> None:
        """A reply was unreadable. The connection works, and the request will be repeated."""
        self._questions.heard()
        self._pace.slow_down()

    def answer(self, request_id: int, result: Any) -> bool:
        """Returns whether the reply was to one of these requests."""
        now = time.monotonic()
        call, shard, number = self._questions.answered(request_id, now)
        if not call:
            return False
        window = self._windows[shard]
        code = result.code if isinstance(result, ResponseError) else ""
        if code == "BUSY":
            self._postponed.append((window, number))
            self._retry_at = now + SLICE_RETRY_MS / 1000
        elif not isinstance(result, Exception):
            try:
                self._pace.note(len(result.get("records", b"")), now)
                self._collect(shard, window, number, dict(result))
            except (*_MALFORMED, AttributeError) as error:
                self._refused(shard, ProtocolError(f"malformed slice: {error!r}"))
        # No slice follows the last one, which may still be on its way.
        elif code != "DONE":
            self._refused(shard, result)
        return True

    def _collect(self, shard: int, window: Window, number: int, result: dict[str, Any]) -> None:
        if "checksum" in result and (result["bytes"] < result["size"] or "records" not in result):
            # A piece is verified here, so that only it has to be sent again.
            if not _is_intact(result):
                return self._ask_again(window, number)
            result["records"] = bytes(result["records"])
            del result["checksum"]
        if not window.belongs(result):
            return self._refused(shard, ResponseError("GONE", "the source has begun this copy again"))
        if (pieces := window.collect(number, result)) is not None:
            done = partial(self._prepared, shard, window, number)
            self._wires.offload(partial(self._prepare, result, pieces), done)

    def _prepare(self, result: dict[str, Any], pieces: list[Any]) -> dict[str, Any] | Exception | None:
        """Runs in a thread. None if the slice is corrupt."""
        try:
            if "checksum" in result and not _is_intact(result):
                return None
            records = pieces[0] if len(pieces) == 1 else b"".join(pieces)
            pieces.clear()
            del result["records"]
            if "uncompressed" in result:
                records = decompressed(records, result["uncompressed"])
            is_large = len(records) > 2 * SLICE_BYTES_MAX
            return result | {"steps": self._cut(records), "size": len(records), "is_large": is_large}
        except _MALFORMED as error:
            return ProtocolError(f"the source has sent corrupt records: {error}")

    def _prepared(self, shard: int, window: Window, number: int, found: Any) -> None:
        if self._windows.get(shard) is not window:
            return
        if found is None:
            return self._ask_again(window, number)
        if isinstance(found, Exception):
            return self._refused(shard, found)
        try:
            for ready in window.offer(number, found):
                if self._windows.get(shard) is window:
                    self._take(shard, ready)
        except _MALFORMED as error:
            self._refused(shard, ProtocolError(f"malformed slice: {error!r}"))

    def _ask_again(self, window: Window, number: int) -> None:
        self._pace.slow_down()
        window.again(number)


def _is_intact(result: dict[str, Any]) -> bool:
    records = result.get("records")
    return records is not None and (len(records), slice_checksum(records)) == (
        result["bytes"],
        result["checksum"],
    )
