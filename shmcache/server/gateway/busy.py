"""BUSY, as Redis answers while a script runs for longer than `busy-reply-threshold`.

A script that may not run for so long (`--script-time`) is ended before any client is told.
"""

import asyncio
import contextlib
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ...errors import ResponseError, ShmcacheError
from ...limits import RESP_REVIEW_MS
from ...protocol.subcommands import SUBCOMMANDS, full_name
from ..common import running_script
from .rows import Row

if TYPE_CHECKING:
    from .gateway import Gateway

OPTIONS: Final = ("busy-reply-threshold", "lua-time-limit")
"""Two names of one option, in ms; 0: no client is told."""
_LOOKS_PER_THRESHOLD: Final = 10
_BUSY: Final = "Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
_ALLOWED: Final = frozenset(
    f"{name}|{part.name}" for name, parts in SUBCOMMANDS.items() for part in parts.values() if "allow_busy" in part.flags
)


class Busy:
    def __init__(self, gateway: "Gateway") -> None:
        self._gateway = gateway
        self.threshold_ms = 5_000
        self.is_on = False
        self._looked_at = 0.0

    def note_late_frames(self) -> None:
        """Under load, the port reports some 20 times a second, and a look lists a directory."""
        if (now := time.monotonic()) >= self._looked_at + self.threshold_ms / 1000 / _LOOKS_PER_THRESHOLD:
            self._looked_at = now
            self.look()

    def look(self) -> None:
        """A worker tells of a long script by a file."""
        gateway, since = self._gateway, time.monotonic() - self.threshold_ms / 1000
        found = running_script.find(Path(gateway.settings.folder), gateway.instance) if self.threshold_ms else []
        if (is_on := any(one.since <= since for one in found)) != self.is_on:
            self.is_on = is_on
            gateway.refresh()

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Around a script that Python has sent. The port reports its own late frames."""

        timer: asyncio.TimerHandle

        def review() -> None:
            nonlocal timer
            timer = self._gateway.loop.call_later(RESP_REVIEW_MS / 1000, review)
            self.look()

        timer = self._gateway.loop.call_later(RESP_REVIEW_MS / 1000, review)
        try:
            yield
        finally:
            timer.cancel()


def refusal(gateway: "Gateway", row: Row, args: list[Any]) -> ShmcacheError | None:
    if gateway.busy.is_on:
        gateway.busy.look()
    if not gateway.busy.is_on or "allow_busy" in row.flags or full_name(row.name, args) in _ALLOWED:
        return None
    return ResponseError("BUSY", _BUSY)


def discarded(reason: str) -> ResponseError:
    return ResponseError("EXECABORT", f"Transaction discarded because of: {reason}")
