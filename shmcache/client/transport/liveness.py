"""Whether a link that owes a reply is alive. No I/O, no clock of its own.

Silence leads to a ping, and more silence makes the link suspect. It is given up only if a new link answers
first, so a stopped server loses no connection. Moving bytes count as life.
"""

import math
from typing import Any, Final

from ...limits import (
    CLIENT_BUFFERED_BACKOFF_MAX,
    CLIENT_BUFFERED_BACKOFF_S,
    CLIENT_BUFFERED_BYTES_PER_S,
    CLIENT_BUFFERED_S_MAX,
    CLIENT_PING_AFTER_S,
    CLIENT_PING_ROUND_TRIPS,
    CLIENT_PING_WAIT_S,
)
from .dialing import Peer

_UPLOAD_BYTES_MIN: Final = 4096
_ROUND_TRIP_S_MAX: Final = 2.0
"""A longer one is that of an answer which was read late."""


def _at_least(seconds: float, peer: Peer[Any]) -> float:
    round_trip_s = min(peer.clock.round_trip_s, _ROUND_TRIP_S_MAX) if peer.clock else 0
    return max(seconds, CLIENT_PING_ROUND_TRIPS * round_trip_s)


class Liveness:
    __slots__ = ("_pinged", "_received", "_replaced", "is_suspect", "silent_since", "suspect_at")

    def __init__(self) -> None:
        self.suspect_at = math.inf
        """Valid once the link has been pinged."""
        self._replaced = -math.inf, 1
        """When a suspect link was last replaced, and how much slower a proxy is assumed to be since then."""
        self.restart(math.inf)

    def _slowdown(self) -> int:
        return self._replaced[1] if self.silent_since < self._replaced[0] + CLIENT_BUFFERED_BACKOFF_S else 1

    def back_off(self, peer: Peer[Any], now: float) -> None:
        """The replaced link may only have been slow, and then its request needs more time on the next one."""
        # Only a link that was silent from its start shows that the last allowance was too short.
        was_too_short = self.silent_since < self._replaced[0] + _at_least(CLIENT_PING_AFTER_S, peer)
        slowdown = 4 * self._slowdown() if was_too_short else max(4, self._slowdown())
        self._replaced = now, min(slowdown, CLIENT_BUFFERED_BACKOFF_MAX)

    def restart(self, silent_since: float) -> None:
        self.silent_since, self.is_suspect = silent_since, False
        self._pinged: tuple[float, int, int] | None = None
        """When the ping's answer is late, and the bytes acknowledged before it and at the last progress."""
        self._received: int | None = None
        """As of the latest check during this silence."""

    def needs_ping(self, peer: Peer[Any], now: float) -> bool:
        """It also updates `is_suspect`."""
        if self.silent_since == math.inf:
            return False
        traffic = peer.link.traffic()
        received, acked, has_unsent = traffic or (0, 0, False)
        if self._received not in (None, received):
            self.restart(now)
        self._received = received
        if now < self.silent_since + _at_least(CLIENT_PING_AFTER_S, peer):
            return False
        if self._pinged is None:
            self.suspect_at = now + _at_least(CLIENT_PING_WAIT_S, peer)
            self._pinged = self.suspect_at, acked, acked
            return True
        late_at, acked_before, progress = self._pinged
        # A proxy acknowledges small and later requests even if it has lost the server.
        is_uploading = has_unsent and peer.link.largest_owed >= max(_UPLOAD_BYTES_MIN, acked - acked_before)
        if acked != progress and is_uploading:
            self.suspect_at = now + _at_least(CLIENT_PING_WAIT_S, peer)
            self._pinged, self.is_suspect = (self.suspect_at, acked_before, acked), False
            return False
        if traffic is None:
            # Without byte counts, a large reply that is still arriving looks like silence.
            self.suspect_at = late_at + CLIENT_BUFFERED_S_MAX * self._slowdown()
        elif acked != acked_before or has_unsent:
            # A large request may be leaving a proxy's buffer, ahead of the ping.
            buffered_s = peer.link.largest_owed / CLIENT_BUFFERED_BYTES_PER_S
            self.suspect_at = late_at + min(buffered_s, CLIENT_BUFFERED_S_MAX) * self._slowdown()
        self.is_suspect = now >= self.suspect_at
        return False

    def due_at(self, peer: Peer[Any], now: float) -> float:
        if self._pinged is None:
            return self.silent_since + _at_least(CLIENT_PING_AFTER_S, peer)
        return now + CLIENT_PING_AFTER_S if self.is_suspect else self.suspect_at
