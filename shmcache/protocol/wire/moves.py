"""Slot moves as etcd, agents and relays exchange them (docs/internals/slot-moves.md). No I/O."""

import json
from dataclasses import dataclass, replace
from typing import Final, Literal, Self

from ...limits import FAILED_MOVES_KEPT, RECOVERY_VERSIONS
from .membership import Record, canonical

CANCELLED: Final = "cancelled"
"""The error of a move that an operator has ended."""


@dataclass(frozen=True, kw_only=True)
class Move(Record):
    id: str = ""
    source: str = ""
    target: str = ""
    slots: str = ""
    """Such as `0-31,64-95`."""
    attempt: str = ""
    """The target's primary writes a new one before each copy, so that no earlier copy can be committed."""
    attempts: int = 0
    error: str = ""
    """Why the move has failed, or in the queue its latest attempt."""


@dataclass(frozen=True)
class Moves:
    """The value of the key `moves`. It is one key, so that a compare-and-swap excludes overlapping moves."""

    queue: tuple[Move, ...] = ()
    failed: tuple[Move, ...] = ()
    """The latest ones. A move that is in neither list is complete."""
    version: int = 0
    text: str = ""
    """Exactly as in etcd, for comparisons."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Raises KeyError, TypeError, ValueError."""
        if not text:
            return cls()
        found = json.loads(text)
        queue, failed = (tuple(map(Move.from_json, found[name])) for name in ("queue", "failed"))
        return cls(queue, failed, int(found["version"]), text)

    def successor(self, queue: tuple[Move, ...], failed: tuple[Move, ...] = ()) -> Self:
        """The next value, with this queue and these further failures."""
        lists = {"queue": queue, "failed": (*self.failed, *failed)[-FAILED_MOVES_KEPT:]}
        value = {name: [move.to_json() for move in moves] for name, moves in lists.items()}
        return self.parse(canonical(value | {"version": self.version + 1}))

    def ended(self, move: Move, error: str = "") -> Self:
        """The next value, without this move."""
        queue = tuple(other for other in self.queue if other.id != move.id)
        return self.successor(queue, (replace(move, error=error),) if error else ())

    def changed(self, move: Move) -> Self:
        """The next value, with this move in the place of the one that has its id."""
        return self.successor(tuple(move if other.id == move.id else other for other in self.queue))

    @property
    def restores(self) -> int:
        """How often nodes have found that etcd had lost data."""
        return self.version // RECOVERY_VERSIONS

    def restored(self) -> Self:
        """The value for an etcd that has lost data. All moves fail: some of them may have run already."""
        failed = tuple(replace(move, error="etcd has lost data") for move in self.queue)
        return replace(self, version=(self.restores + 1) * RECOVERY_VERSIONS).successor((), failed)

    def running_at(self, name: str) -> Move | None:
        """A set takes part in one move at a time. A move runs once it is the first of both its sets."""
        busy: set[str] = set()
        for move in self.queue:
            if name in (move.source, move.target):
                return move if busy.isdisjoint((move.source, move.target)) else None
            busy.update((move.source, move.target))
        return None


@dataclass(frozen=True, kw_only=True)
class MoveProgress(Record):
    """What the agent of a primary must not forget."""

    epoch: int = 0
    """Of its set. `doubt` and `empty` begin again with each."""
    attempt: str = ""
    """The latest one that it has begun. It begins none twice."""
    doubt: str = ""
    """The slots of a cutover that it has sent, until it knows the outcome."""
    empty: str = "0"
    """The slots of other sets that are known to have no keys here, as a hexadecimal mask."""
    settles_us: int = 0
    """Until when it does not trust etcd, which may have lost data."""


@dataclass(frozen=True, kw_only=True)
class MoveOrders(Record):
    """What the agent of a primary wants of its relay."""

    serial: int = 0
    """Grows whenever another field changes."""
    step: Literal["", "receive", "send", "block", "drop"] = ""
    """`receive`: delete the slots' keys, then copy them from the peer. `send`: answer the peer. `block`: as
    `send`, and the slots are no longer served, so their copy can end. `drop`: delete the slots' keys."""
    attempt: str = ""
    slots: str = ""
    peer: str = ""
    """The router of the other set's primary."""


@dataclass(frozen=True, kw_only=True)
class MoveReport(Record):
    """How far the relay has come with its `MoveOrders`."""

    serial: int = 0
    phase: Literal["", "copying", "close", "complete", "interrupted", "failed"] = ""
    """`close`: the target has almost caught up. `complete`: the target and its standby have every write, or
    the keys are dropped. `interrupted`: another attempt may succeed. `failed`: none will."""
    error: str = ""
    obstacle: str = ""
    """Why the copy cannot become durable at present. The move fails if that lasts."""
    target_state: str = ""
    """When a copy is complete: the text of the target's `SetState`, whose standby has it."""
    lap_ms: int = 0
    """When a copy is close: the target has caught up with the source within this time."""
    permille: int = 0
    """Of the source's index that has been copied."""
    copied_keys: int = 0
    copied_bytes: int = 0


@dataclass(frozen=True, kw_only=True)
class SaveReport(Record):
    """Whether a node of the target has a move's copy on its disk and in its archive."""

    is_saved: bool = False
    trouble: str = ""
