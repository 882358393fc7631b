"""Loads that are under way in this process. Threads and tasks that miss one key join the first of them. No I/O."""

import math
import time
from collections import deque
from typing import Any, NamedTuple

from ...limits import REFRESHES_MAX
from ...protocol.threads import Latch
from ..failures import Failure


class Outcome(NamedTuple):
    """The result of a load."""

    value: Any = None
    valid_at: float = -math.inf
    """Other callers may take `value` if they began before this moment (monotonic): no deletion that was answered
    until then concerns it. The default says that they have to read the cache."""
    failure: Failure | None = None
    """The load's exception."""


class Flight:
    """One load. Most have no joiner, so only joiners pay for a latch."""

    def __init__(self) -> None:
        self.outcome: Outcome | None = None
        self._joiners: list[Latch] = []

    def join(self) -> Latch | None:
        """What to wait for; None if the load has ended."""
        ended = Latch()
        # In the reverse order of `end`, so that one of the two sees the other.
        self._joiners.append(ended)
        return ended if self.outcome is None else None

    def end(self, outcome: Outcome) -> None:
        self.outcome = outcome
        for ended in self._joiners:
            ended.set()


class Flights:
    def __init__(self) -> None:
        self._by_name: dict[bytes, Flight] = {}

    def enter(self, name: bytes, own: Flight) -> Flight:
        """The key's flight. The caller leads it if that is `own`."""
        return self._by_name.setdefault(name, own)

    def remove(self, name: bytes, flight: Flight) -> None:
        """If two threads race here, one more caller leads: the server's lease still lets only one load."""
        if self._by_name.get(name) is flight:
            self._by_name.pop(name, None)


class Refreshes:
    """Keys whose stale values this process is loading anew, or has just asked for."""

    def __init__(self, *, rests: bool = True) -> None:
        """`rests`: whether a key pauses after an attempt. The pause counts real time, which a test cannot move."""
        self._rests = rests
        self._claims: dict[bytes, object] = {}
        self._resting: deque[tuple[float, bytes]] = deque()

    def claim(self, name: bytes) -> bool:
        """Whether the caller is to refresh the key."""
        self._forget_rested()
        claim = object()
        return len(self._claims) < REFRESHES_MAX and self._claims.setdefault(name, claim) is claim

    def release(self, name: bytes, rest_s: float) -> None:
        if rest_s and self._rests:
            self._resting.append((time.monotonic() + rest_s, name))
        else:
            self._claims.pop(name, None)

    def _forget_rested(self) -> None:
        try:
            while self._resting[0][0] <= time.monotonic():
                self._claims.pop(self._resting.popleft()[1], None)
        except IndexError:
            return
