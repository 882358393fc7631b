"""A client's forwarded writes that its replica does not have yet. No I/O.

A replica's router holds the reply to a forwarded request until the replica has all that the primary had
logged by then. During a sync, or near the client's timeout, it replies earlier, with a stamp. Such a write is
*late*, and the client reads its hash slots from the primary. Any reply without a stamp shows that all writes
before its request have arrived.

Threads share these records without a lock: each change is one assignment of a time on the monotonic clock.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from ..._engine import EXACT_KEYSPACE
from ...protocol.commands import READ_ONLY, TABLE, Args, has_arity, keys_in, scan_cursor, slots_of_keys
from ...protocol.scripts import RUN_SCRIPTS

_ANY_SLOT: Final = -1
_OF_ANY_KEY: Final = frozenset(
    {name for name, spec in TABLE.items() if "all_shards" in spec.flags} - {"INFO", "SCAN"}
    | {"SORT_RO", "SWAPDB", *RUN_SCRIPTS}
)


def _slots(commands: Iterable[Args]) -> Iterator[int]:
    for args in commands:
        # A scan that has begun stays where it is.
        if args[0] in _OF_ANY_KEY or scan_cursor(args) == 0 or tuple(args) == ("INFO", EXACT_KEYSPACE):
            yield _ANY_SLOT
        elif args[0] in TABLE and has_arity(TABLE[args[0]], args):
            yield from slots_of_keys(keys_in(args))


class LateWrites:
    def __init__(self, on_pending: Callable[["LateWrites"], None] = lambda _: None) -> None:
        """`on_pending` is called when `is_pending` has become true."""
        self._on_pending = on_pending
        self._written_at: dict[int, float] = {}
        """By slot, so it has at most 16,385 entries."""
        self.latest_at, self._arrived_at = -1.0, 0.0

    @property
    def is_pending(self) -> bool:
        return self.latest_at >= self._arrived_at

    def note_reply(self, commands: Iterable[Args], sent_at: float, *, is_late: bool) -> None:
        if is_late:
            self._add(_slots(args for args in commands if args[0] not in READ_ONLY))
        else:
            self.note_arrival(sent_at)

    def note_arrival(self, moment: float) -> None:
        """The replica has all writes that were answered before this moment."""
        self._arrived_at = max(self._arrived_at, moment)

    def add_all_slots(self) -> None:
        self._add([_ANY_SLOT])

    def _add(self, slots: Iterable[int]) -> None:
        now, was_pending = time.monotonic(), self.is_pending
        if written := dict.fromkeys(slots, now):
            self._written_at.update(written)
            self.latest_at = max(self.latest_at, now)
            if not was_pending:
                self._on_pending(self)

    def concern(self, commands: Iterable[Args], *, in_all_slots: bool = False) -> bool:
        """Whether one of these reads might miss a late write at the replica."""
        if not self.is_pending:
            return False
        written_at, since = self._written_at.get, self._arrived_at
        in_all_slots |= written_at(_ANY_SLOT, -1.0) >= since
        return any(
            in_all_slots or slot == _ANY_SLOT or written_at(slot, -1.0) >= since for slot in _slots(commands)
        )
