"""The monotonic clock at the other end of one connection. No I/O, no clock of its own.

A deadline that says how much time is left does not shrink while its request waits in the network. So a
request names a moment of the server's clock. The server has read that clock between a question and its
answer, which bounds the offset from both sides. With the lower bound, no request starts late.
"""

import math

from ...limits import CLIENT_CLOCK_AGE_S_MAX, CLIENT_CLOCK_DRIFT_MAX, CLIENT_OVERDUE_MS


class ServerClock:
    """All times are seconds of the own monotonic clock."""

    __slots__ = ("_learned_at", "_least", "_most", "round_trip_s", "valid_until")

    def __init__(self, theirs_us: int, asked_at: float, now: float) -> None:
        self._least, self._learned_at, self.round_trip_s = -math.inf, now, math.inf
        self.learn(theirs_us, asked_at, now)
        if self.round_trip_s > CLIENT_OVERDUE_MS / 1000:
            # The answer may have waited in the socket between two calls.
            self.valid_until = now

    def learn(self, theirs_us: int, asked_at: float, now: float) -> None:
        least, most, former = theirs_us / 1e6 - now, theirs_us / 1e6 - asked_at, self._offset(now)
        self._least, self._most = former if least <= former <= most else least, most
        self._learned_at, self.valid_until = now, now + CLIENT_CLOCK_AGE_S_MAX
        self.round_trip_s = min(self.round_trip_s, now - asked_at)

    def _offset(self, now: float) -> float:
        return self._least - (now - self._learned_at) * CLIENT_CLOCK_DRIFT_MAX

    def ahead_us(self, now: float) -> int:
        """By how much the server's clock is ahead, at least."""
        return math.floor(self._offset(now) * 1e6)

    def error_s(self, now: float) -> float:
        """About how much too early a deadline may end."""
        return self._most - self._offset(now)
