"""SLOWLOG: the latest commands that took long. No I/O.

Workers note them, by the time of their own execution. They do not know whose they are: this process remembers who was in the messages that took long.
What needs no worker is noted here, if everything is to be noted (threshold 0).
"""

import time
from collections import deque
from typing import Any, Final, NamedTuple

from ...._engine import slow_words
from ....limits import RESP_SLOWLOG_ENTRIES_MAX, RESP_SLOWLOG_SENDERS_MAX
from ...common.administration import newest

_CLOCK_US: Final = 100_000
"""By how much the clock may have stepped between two looks at it."""


class _Message(NamedTuple):
    """One that took long."""

    request: int
    from_us: int
    to_us: int
    senders: list[tuple[int, str, bytes]]
    """Address and name of who sent the commands before this number."""


class SlowLog:
    """Of one gateway process."""

    def __init__(self) -> None:
        self.threshold_us = 10_000
        """Negative: nothing is noted."""
        self._own: deque[list[Any]] = deque(maxlen=128)
        self._messages: deque[_Message] = deque(maxlen=RESP_SLOWLOG_SENDERS_MAX)
        self._last_us = 0

    @property
    def length_max(self) -> int:
        return self._own.maxlen or 0

    @length_max.setter
    def length_max(self, most: int) -> None:
        self._own = deque(self._own, maxlen=min(most, RESP_SLOWLOG_ENTRIES_MAX))

    def note(self, seconds: float, args: list[Any], peer: str, name: bytes) -> None:
        """Remember a command that this process has carried out, if it took long enough."""
        took_us = int(seconds * 1e6)
        if 0 <= self.threshold_us <= took_us:
            # As the workers number theirs: the time, but never twice the same.
            self._last_us = max(self._last_us + 1, time.time_ns() // 1000)
            self._own.append([self._last_us, self._last_us // 1_000_000, took_us, slow_words(args), peer.encode(), name])

    def note_message(self, seconds: float, request: int, items: list[tuple[int, str, bytes]], ago: float = 0.0) -> None:
        """A message to a worker, answered so long `ago`, took long: numbers of commands in it, and address and name of their clients."""
        now_us, end = time.time_ns() // 1000 - int(ago * 1e6), 0
        senders = []
        for count, peer, name in items:
            end += count
            senders.append((end, peer, name))
        self._messages.append(_Message(request, now_us - int(seconds * 1e6) - _CLOCK_US, now_us + _CLOCK_US, senders))

    def newest(self, told: list[list[Any]], most: int = -1) -> list[list[Any]]:
        """With what the workers have told: [us, duration, request, place in it, words]. -1: all."""
        found = list(self._own)
        for at_us, took_us, request, place, words in told:
            peer, name = self._sender(at_us, request, place)
            found.append([at_us, at_us // 1_000_000, took_us, words, peer.encode(), name])
        return newest(found, most, self.length_max)

    def _sender(self, at_us: int, request: int, place: int) -> tuple[str, bytes]:
        """Other processes number their messages in the same way, but at other times."""
        for message in self._messages:
            if message.request == request and message.from_us <= at_us <= message.to_us:
                return next(((peer, name) for end, peer, name in message.senders if place < end), ("", b""))
        return "", b""

    def clear(self) -> None:
        self._own.clear()
