"""The slices of one full copy at the replica: which to ask for, and in what order they count. Pure decisions, no I/O, no clock of its own.

    wants(now, patience)   ->  the numbers to ask for now, again where an answer has not come
    collect(number, reply) ->  the pieces of a slice, once all are here
    offer(number, slice)   ->  the slices to apply now, in order

No slice may be left out: what a copy does not bring is deleted at its end. So they are numbered, an answer that was lost is asked for again (the upstream
keeps as many as may be on their way), and one that overtook another waits.
"""

import secrets
from typing import Any

from shmcache.limits import SLICES_IN_FLIGHT

from ..messages import Slice
from ..pieces import Pieces


class Window:
    """One copy of one shard. `token` tells it from an earlier one."""

    def __init__(self) -> None:
        self.token = secrets.randbits(48)
        self.next = 0
        """Number of the first slice that is not here."""
        self.has_begun = False
        self._last: int | None = None
        """Number of the slice that ends the copy, once it is known."""
        self._asked_at: dict[int, float] = {}
        self._come: dict[int, Any] = {}
        self._pieces: dict[int, Pieces] = {}
        self._collected: set[int] = set()
        """Slices between `collect` and `offer`."""
        self._run: int | None = None

    def wants(self, now: float, patience_s: float, ahead: int = SLICES_IN_FLIGHT) -> list[int]:
        """Numbers to ask for, in order, of the next `ahead`; what was asked for less than `patience_s` ago is waited for."""
        self.has_begun = True
        end = self.next + ahead if self._last is None else self._last + 1
        due = [
            number
            for number in range(self.next, end)
            if self._lacks(number) and now - self._asked_at.get(number, -patience_s) >= patience_s
        ]
        self._asked_at |= dict.fromkeys(due, now)
        return due

    def again(self, number: int) -> None:
        """The upstream could not read that slice just now, or it was corrupt."""
        self._collected.discard(number)
        self._asked_at.pop(number, None)

    def start(self, number: int) -> int:
        """From where on a slice is to be asked for: a large one comes in pieces."""
        return self._pieces[number].size if number in self._pieces else 0

    def all_again(self) -> None:
        """Nothing that was asked for will be answered any more: the connection is another one."""
        self._asked_at.clear()

    def _lacks(self, number: int) -> bool:
        return self.next <= number < self.next + SLICES_IN_FLIGHT and number not in self._come and number not in self._collected

    def belongs(self, result: Slice) -> bool:
        """False if the upstream forgot this copy, and a repeated request for slice 0 began another. Their slices do not fit together."""
        if self._run is None:
            self._run = result.run
        return result.run == self._run

    def collect(self, number: int, result: Slice) -> list[bytes | memoryview] | None:
        """Take a reply in. After it has returned the pieces, the caller calls `offer` or `again`."""
        if not self._lacks(number):
            return None
        pieces = self._pieces.setdefault(number, Pieces()).collect(result)
        if pieces is None:
            self._asked_at.pop(number, None)
        else:
            del self._pieces[number]
            self._collected.add(number)
        return pieces

    def offer(self, number: int, result: Any) -> list[Any]:
        """Take a whole slice in."""
        self._collected.discard(number)
        if not self._lacks(number):
            return []
        self._come[number] = result
        if result.done:
            self._last = number
        ready = []
        while self.next in self._come:
            ready.append(self._come.pop(self.next))
            self._asked_at.pop(self.next, None)
            self.next += 1
        return ready
