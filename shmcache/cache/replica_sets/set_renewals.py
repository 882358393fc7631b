"""Renewals with a thread for each replica set, so that a silent set does not delay those of the others."""

import os
import threading
import weakref
from collections.abc import Callable, Sequence
from typing import Any

from ...protocol.clock import real_seconds
from ...protocol.threads import exclusive, locked
from ...protocol.wire.slot_owners import SlotOwners
from ..background import Command, Renewal, Renewals
from .sets import SetName, key_of, set_of


def _end_idle_threads(by_set: dict[SetName, Renewals], pid: int, *, waits: bool) -> None:
    # The child of a fork does not have these threads.
    if pid == os.getpid():
        for renewals in list(by_set.values()):
            renewals.end_idle_thread(waits=waits)


class SetRenewals:
    """The methods of `Renewals`. Any thread can reach any set, so outdated owners lose no renewal."""

    def __init__(self, send: Callable[[Sequence[Command]], Sequence[Any]]) -> None:
        self._send = send
        self._owners: SlotOwners | None = None
        self._by_set: dict[SetName, Renewals] = {}
        self._parts: dict[Renewal, dict[SetName, Renewal]] = {}
        self._lock = threading.RLock()
        # An idle thread would keep the connections of a cache that was dropped without `close`.
        weakref.finalize(self, _end_idle_threads, self._by_set, os.getpid(), waits=False).atexit = False

    def end_idle_threads(self) -> None:
        _end_idle_threads(self._by_set, os.getpid(), waits=True)

    def add(self, renewal: Renewal) -> None:
        locked(self._lock, self._add, renewal)

    def _add(self, renewal: Renewal) -> None:
        parts = self._parts[renewal] = self._split(renewal)
        for name, part in parts.items():
            self._of(name).add(part)

    def withdraw(self, commands: Sequence[Command]) -> None:
        for name, own in self._shares(commands).items():
            self._of(name).withdraw(own)

    def remove(self, renewal: Renewal) -> None:
        parts = locked(self._lock, self._parts.pop, renewal, None) or {}
        # In all threads, so that a second call completes an interrupted one.
        for name, renewals in list(self._by_set.items()):
            renewals.remove(parts.get(name, renewal))

    @exclusive
    def follow(self, owners: SlotOwners) -> None:
        """Hand the renewals of keys that have moved to the threads of their new sets."""
        self._owners = owners
        for renewal, former in list(self._parts.items()):
            if real_seconds() >= renewal.until or (parts := self._split(renewal)) == former:
                continue
            # The new thread comes first, so that an interruption leaves no renewal without one.
            for name, part in parts.items():
                self._of(name).add(part, is_due=True)
            self._parts[renewal] = parts
            for name, part in former.items():
                self._of(name).remove(part)

    def _of(self, name: SetName) -> Renewals:
        return self._by_set.get(name) or self._by_set.setdefault(name, Renewals(self._send))

    def _shares(self, commands: Sequence[Command]) -> dict[SetName, list[Command]]:
        shares: dict[SetName, list[Command]] = {}
        for command in commands:
            shares.setdefault(set_of(self._owners, key_of(command)), []).append(command)
        return shares

    def _split(self, renewal: Renewal) -> dict[SetName, Renewal]:
        """Only a plain `Renewal` has several keys."""
        if self._owners is None:
            return {None: renewal}
        if len(shares := self._shares(renewal.due_commands())) == 1:
            return dict.fromkeys(shares, renewal)
        return {name: Renewal(own, renewal.every_s, renewal.until) for name, own in shares.items()}
