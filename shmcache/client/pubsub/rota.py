"""Idle asyncio subscribers take turns at checking their hubs, so that many cost no more than one."""

import asyncio
import weakref
from collections.abc import Hashable
from typing import Protocol

from ...limits import CHANNEL_CHECK_S


class Member(Protocol):
    def _check_now(self, rota: Rota, *, is_doubtful: bool = False) -> bool:
        """End its rest. False if no task waits for its messages, so that the check has to wait too."""


class Rota:
    """Subscribers of one client and event loop that know the same hubs and slot owners.

    A member rests once it has checked all its topics since its last message: a queue that has been empty
    has dropped nothing. One member checks every CHANNEL_CHECK_S. If it gets no answer, all check at once.
    """

    def __init__(self, view: Hashable, session: object) -> None:
        self.view = view
        self.loop, self._session = asyncio.get_running_loop(), session
        """The view has their ids, which stay unique while these references exist."""
        self._resting: weakref.WeakKeyDictionary[Member, None] = weakref.WeakKeyDictionary()
        """In the order of their turns."""
        self._turn: weakref.ref[Member] | None = None
        """The member whose answer is due."""
        self._is_ticking = False

    def rest(self, member: Member) -> None:
        self._resting[member] = None
        self._end_turn(member)
        if not self._is_ticking:
            self.loop.call_later(CHANNEL_CHECK_S, self._tick)
            self._is_ticking = True

    def _end_turn(self, member: Member) -> None:
        if self._turn is not None and self._turn() is member:
            self._turn = None

    def leave(self, member: Member) -> None:
        self._resting.pop(member, None)
        self._end_turn(member)

    def wake_all(self, *, is_doubtful: bool = False) -> None:
        self._turn = None
        while self._resting:
            self._resting.popitem()[0]._check_now(self, is_doubtful=is_doubtful)

    def _tick(self) -> None:
        if self._turn is not None:
            self.wake_all(is_doubtful=True)
        while self._resting and self._turn is None:
            del self._resting[member := next(iter(self._resting))]
            if member._check_now(self):
                self._turn = weakref.ref(member)
        self._is_ticking = self._turn is not None
        if self._is_ticking:
            self.loop.call_later(CHANNEL_CHECK_S, self._tick)


_rotas: weakref.WeakValueDictionary[Hashable, Rota] = weakref.WeakValueDictionary()


def rota_for(view: Hashable, session: object) -> Rota:
    return _rotas.get(view) or _rotas.setdefault(view, Rota(view, session))
