"""Renewals with a thread for each replica set, so that a silent set does not delay those of the others."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from ..errors import Unavailable
from ..protocol.slot_owners import SlotOwners
from .background import Command, Renewal, Renewals
from .sets import SetName, key_of, set_of


class SetRenewals:
    """The methods of `Renewals`. A renewal with keys of several sets is in the thread of each."""

    def __init__(self, send: Callable[[Sequence[Command]], Sequence[Any]]) -> None:
        self._send = send
        self.owners: SlotOwners | None = None
        """From the cache's latest call. The client that sends renewals may not be connected yet."""
        self._by_set: dict[SetName, Renewals] = {}

    def add(self, renewal: Renewal) -> None:
        for renewals in self._of(renewal.due_commands):
            renewals.add(renewal)

    def withdraw(self, commands: Sequence[Command]) -> None:
        for renewals in self._of(lambda: commands):
            renewals.withdraw(commands)

    def remove(self, renewal: Renewal) -> None:
        for renewals in list(self._by_set.values()):
            renewals.remove(renewal)

    def _of(self, commands: Callable[[], Sequence[Command]]) -> list[Renewals]:
        owners = self.owners
        names = {None} if owners is None else {set_of(owners, key_of(command)) for command in commands()}
        return [
            self._by_set.get(name) or self._by_set.setdefault(name, Renewals(partial(self._send_to, name)))
            for name in names
        ]

    def _send_to(self, name: SetName, commands: Sequence[Command]) -> Sequence[Any]:
        if name is None:
            return self._send(commands)
        owners = self.owners
        is_own = [set_of(owners, key_of(command)) == name for command in commands]
        results = iter(self._send([command for command, own in zip(commands, is_own, strict=True) if own]))
        return [next(results) if own else Unavailable("the key is in another replica set") for own in is_own]
