"""Keeps the data directory's ancestry and role current. A failed or hung disk blocks no role change."""

from dataclasses import replace

from shmcache.limits import PERSISTENCE_RETRY_MS, ROLE_CHANGE_WAIT_S

from ..context import Context
from ..effects import Future, Persist
from ..state import State
from .ancestry import Stored, pack

_HANGS = "the disk does not respond"


class RoleFile:
    def __init__(self, context: Context, state: State, at_start: Stored | None) -> None:
        """`at_start`: None if the instance has no such file."""
        self._context, self._state, self._stored = context, state, at_start
        self._write: Future[None] | None = None
        self._is_owed, self._retry_at, self._late_at = True, 0.0, 0.0
        self.error = ""

    @property
    def is_settled(self) -> bool:
        """Whether the current role is fsynced, or the disk has refused it."""
        self.update()
        return self._write is None

    def update(self, *, is_last: bool = False) -> None:
        if self._stored is None:
            return
        if self._write is not None and self._write.is_done:
            error, self._write = str(self._write.result or ""), None
            if error and self.error in ("", _HANGS):
                self._context.log.error(
                    "cannot store the role: a reboot would restore an earlier one", reason=error
                )
            self.error, self._is_owed = error, bool(error)
            self._retry_at = self._context.now + PERSISTENCE_RETRY_MS / 1000
        elif self._write is not None and self._context.now >= self._late_at:
            self.error = self.error or _HANGS
        state, former = self._state, self._stored
        ancestry, upstream = state.ancestry, None if state.is_primary else state.upstream
        if state.is_syncing:
            # The files still have the former data, and their replacement is decided.
            ancestry = replace(ancestry, terms=former.ancestry.terms, source=0, is_forced=True)
        epoch = ancestry.terms[-1].epoch if ancestry.terms else 1
        stored = Stored(ancestry, former.place, epoch, upstream, state.configured, has_relay=True)
        is_due = stored != former or (self._is_owed and (is_last or self._context.now >= self._retry_at))
        if is_due and (self._write is None or is_last):
            self._stored, self._write, self._is_owed = stored, Future(), False
            self._late_at = self._context.now + ROLE_CHANGE_WAIT_S
            self._context.emit(Persist(pack(stored), self._write))
