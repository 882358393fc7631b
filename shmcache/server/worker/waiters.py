"""Requests that wait for a lease or a lock. The engine has their queues and says which is due (docs/internals/leases.md)."""

from collections.abc import Callable
from itertools import count
from typing import TypeVar

from ... import _engine
from ...limits import WAITERS_BYTES_MAX, WAITERS_MAX, WAITERS_PER_TURN
from .listener import Message

_T = TypeVar("_T")


class Waiters:
    """The parked requests of one worker."""

    def __init__(self, owner: _engine.Owner, superseded: Callable[[Message, Message], None]) -> None:
        """`superseded(old, new)`: a request has taken the place of an earlier one of its holder."""
        self._owner, self._superseded = owner, superseded
        self._tickets = count(1)
        self._bytes = 0
        self.parked: dict[int, Message] = {}
        """By ticket."""

    def execute(self, message: Message, run: Callable[[int], int | _T], ticket: int = 0) -> _T | None:
        """The result of `run(ticket)`; None if that is a number, which parks the message. `ticket`: the one that it has waited under."""
        if not ticket and len(self.parked) < WAITERS_MAX and self._bytes + len(message[-1]) <= WAITERS_BYTES_MAX:
            ticket = next(self._tickets)
        outcome = run(ticket)
        if not isinstance(outcome, int):
            return outcome
        self.parked[ticket] = message
        self._bytes += len(message[-1])
        if outcome:
            self._superseded(self._take(outcome), message)
        return None

    def wake(self, answer: Callable[[Message, int], None]) -> None:
        """Give requests that are due to `answer`, which refuses them or calls `execute` with their ticket."""
        for _ in range(WAITERS_PER_TURN):
            ticket = self._owner.next_waiter()
            if ticket is None:
                return
            answer(self._take(ticket), ticket)
            if ticket not in self.parked:
                self._owner.end_wait(ticket)

    def take_all(self) -> list[Message]:
        """End all waits; the caller answers the requests."""
        for ticket in self.parked:
            self._owner.end_wait(ticket)
        return [self._take(ticket) for ticket in list(self.parked)]

    def _take(self, ticket: int) -> Message:
        message = self.parked.pop(ticket)
        self._bytes -= len(message[-1])
        return message
