"""Replies that wait for acknowledgements: which may go out, which have waited too long. No I/O, no clock."""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ...limits import HELD_REPLIES_MAX
from ...protocol.wire.needs import Ack, needed

_EVERYTHING: Final = (1 << 64) - 1


class Acks(NamedTuple):
    """How far the replicas have come in one log."""

    positions: Sequence[int]
    """Of those that have acknowledged anything."""
    replicas: int
    """How many count."""
    has_standby: bool = False

    def needed(self, ack: Ack) -> int:
        return needed(ack, self.replicas, self.has_standby)


def reached(ack: Ack, acks: Acks) -> int | None:
    """Position of the log up to which as many replicas as `ack` asks for have everything; None if there are not that many."""
    wanted = acks.needed(ack)
    if wanted <= 0:
        return _EVERYTHING
    if len(acks.positions) >= wanted:
        return sorted(acks.positions)[-wanted]
    # What rests on an empty log every replica has, also one that has never acknowledged anything of it.
    return 0 if acks.replicas >= wanted else None


@dataclass(frozen=True, slots=True)
class Held:
    """One reply. `position`: what replicas must have applied, and the disk; `until`: monotonic seconds; `release(k, n, is_durable)` sends it,
    acknowledged by k where n were asked for."""

    position: int
    ack: Ack
    until: float
    release: Callable[[int, int, bool], None]
    durable_until: float = 0.0
    """How long it waits for the disk, monotonic seconds; 0: it does not."""


@dataclass(slots=True)
class Holding:
    """The replies that one worker holds back."""

    _held: deque[Held] = field(default_factory=deque)

    def __len__(self) -> int:
        return len(self._held)

    @property
    def is_full(self) -> bool:
        return len(self._held) >= HELD_REPLIES_MAX

    def add(self, held: Held) -> None:
        self._held.append(held)

    def review(self, acks: Acks, now: float, durable: int = 0, *, is_broken: bool = False) -> None:
        """Release what is acknowledged and on the disk, or has waited long enough.

        `durable`: the position on the disk, which `is_broken` if that will not grow.
        """
        left: deque[Held] = deque()
        for held in self._held:
            # What rests on an empty log every replica has, also one that has never acknowledged anything of it.
            have = sum(position >= held.position for position in acks.positions) if held.position else acks.replicas
            wanted = acks.needed(held.ack)
            is_durable = not held.durable_until or durable >= held.position
            if have < wanted:
                is_over = now >= held.until
            else:
                is_over = is_durable or is_broken or now >= held.durable_until
            if is_over:
                held.release(have, wanted, is_durable)
            else:
                left.append(held)
        self._held = left
