"""Requests for a higher memory limit. The supervisor takes one at a time from each worker."""

from collections import deque
from dataclasses import dataclass
from functools import partial
from typing import Final

from ... import _engine
from ...limits import BORROW_S_MAX
from .limit import Done, Limit

_SILENT: Final = "the supervisor does not answer"


@dataclass(eq=False, slots=True)
class _Request:
    needed_bytes: int
    wanted_bytes: int
    done: Done


class Borrower:
    def __init__(self, owner: _engine.Owner, limit: Limit) -> None:
        self._owner, self._limit = owner, limit
        self.requests: deque[_Request] = deque()
        """The supervisor may have the first."""

    @property
    def can_borrow(self) -> bool:
        return self._limit.can_borrow

    def borrow(self, needed_bytes: int, wanted_bytes: int, done: Done) -> None:
        """Raise the limit to `needed_bytes`, and from free memory to `wanted_bytes`."""
        self.requests.append(_Request(needed_bytes, wanted_bytes, done))
        self.review()

    def review(self) -> None:
        """Send the next request, or give up on the supervisor. To be called often."""
        while self.requests and not self._owner.awaits_pages():
            request, limit_bytes = self.requests[0], self._owner.memory[1]
            if limit_bytes >= (request.needed_bytes or request.wanted_bytes):
                self.requests.popleft().done("")
            elif not self.can_borrow or self._limit.is_overdue:
                self.requests.popleft().done(_SILENT)
            elif self._limit.is_borrowing:
                return
            else:
                answered = partial(self._answered, request)
                self._limit.borrow(request.needed_bytes, request.wanted_bytes, BORROW_S_MAX, answered)

    def _answered(self, asked: _Request, refusal: str) -> None:
        """A refusal also holds for the requests that need as much."""
        answered = [
            each
            for each in self.requests
            if each is asked or (refusal and each.needed_bytes >= asked.needed_bytes > 0)
        ]
        self.requests = deque(each for each in self.requests if each not in answered)
        for request in answered:
            request.done(refusal)
