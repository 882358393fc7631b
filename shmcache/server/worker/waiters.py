"""Requests that wait for a lease or a lock. The engine has their queues and says which is due (docs/internals/leases.md)."""

from collections.abc import Callable
from itertools import count

from ... import _engine
from ...limits import WAITERS_BYTES_MAX, WAITERS_MAX, WAITERS_PER_TURN
from .listener import Message


class Waiters:
    """The parked requests of one worker."""

    def __init__(self, owner: _engine.Owner, superseded: Callable[[Message, Message], None]) -> None:
        """`superseded(old, new)`: a request has taken the place of an earlier one of its holder."""
        self._owner, self._superseded = owner, superseded
        self._tickets = count(1)
        self._bytes = 0
        self.parked: dict[int, Message] = {}
        """By ticket."""

    def execute(self, message: Message, batch: bytes, flags: int, ticket: int = 0) -> bytes | _engine.Suspended | None:
        """The reply to the message's batch, or the batch if it waits for room; None if it is parked. `ticket`: the one that it has waited under."""
        if type(message[0]) is int and _engine.is_park(batch):
            return _engine.park(self._owner, message[0], message[-2], message[-1][: -len(batch)], batch)
        if not ticket and len(self.parked) < WAITERS_MAX and self._bytes + len(message[-1]) <= WAITERS_BYTES_MAX:
            ticket = next(self._tickets)
        outcome = self._owner.execute_for(batch, flags, message[0] if type(message[0]) is int else 0, ticket)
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
