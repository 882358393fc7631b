"""How memory moves between shards: pure functions of the shards' figures (docs/internals/memory-limit.md).

Workers draw free memory themselves. Moves are for full caches and replicas.
A move lowers the limits of its givers. Takers are raised only by `raises`, from memory that no shard claims.
So no move raises the sum of the limits above the sum of the shares, and a kill leaves nothing to repair.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Final, NamedTuple

from ...._engine import MIN_MEMORY_BYTES, ROOM_DIVISOR, SHARE_MINIMUM_DIVISOR
from ....limits import (
    BALANCE_EVENTS_MIN,
    BALANCE_PRESSURE_RATIO,
    BALANCE_STEP_DIVISOR,
    BALANCE_STEPS_MAX,
    SHARE_FLOOR_DIVISOR,
)

_FULL: Final = 1 / 16
_LARGE_VICTIM_DIVISOR: Final = 8
"""Another shard's pressure evicts no key above this part of a share."""


@dataclass(frozen=True, slots=True)
class Shard:
    share_bytes: int
    limit_bytes: int
    used_bytes: int
    capacity_bytes: int
    """The largest limit that its region allows."""
    held_bytes: int = 0
    """The smallest limit that covers the pages it has taken."""
    viewed_bytes: int = 0
    evictable_bytes: int = 0
    tolerated_bytes: int = 0
    """How far its loaded data may exceed its limit without an eviction."""
    reserved_bytes: int = 0
    """The limit that a move has given it, or is giving it, and that it has not used yet."""
    draws: bool = True
    """It takes free memory from the pool, and gives it back."""
    keeps_pages: bool = False
    """It cannot return pages to the system."""
    is_reachable: bool = True
    """Its worker runs and has acknowledged all orders."""
    pressure: float = 0.0
    events: float = 0.0
    """How many events the pressure was measured from."""
    lacks_memory: bool = False
    """It has just evicted keys or refused writes."""

    @property
    def claim_bytes(self) -> int:
        return max(self.limit_bytes, self.held_bytes)

    @property
    def free(self) -> float:
        """As a fraction of the limit."""
        return max(0, self.limit_bytes - self.used_bytes) / max(1, self.limit_bytes)

    @property
    def minimum_bytes(self) -> int:
        return min(self.share_bytes, max(MIN_MEMORY_BYTES, self.share_bytes // SHARE_MINIMUM_DIVISOR))

    def spare_bytes(self, kept_bytes: float) -> int:
        """What it can give if it keeps a limit of at least `kept_bytes`."""
        pages = self.held_bytes if self.keeps_pages else 0
        floors = (self.minimum_bytes + self.viewed_bytes, self.reserved_bytes, pages)
        return max(0, self.claim_bytes - max(int(kept_bytes), *floors)) if self.is_reachable else 0


class Goal(NamedTuple):
    """A lower limit. The worker stops short of it if the rest is in use."""

    limit_bytes: int
    victim_bytes_max: int = 0
    """It may evict keys below this size."""
    is_forced: bool = False
    """The limit may fall below the memory in use."""


@dataclass(frozen=True, slots=True)
class Move:
    goals: dict[int, Goal] = field(default_factory=dict)
    targets: dict[int, int] = field(default_factory=dict)
    """The limits that the takers are to get, the most urgent first."""

    @property
    def evicts(self) -> bool:
        return any(goal.victim_bytes_max for goal in self.goals.values())


def unclaimed_bytes(shards: Sequence[Shard]) -> int:
    """Negative while shards hold more than all shares."""
    return sum(shard.share_bytes - shard.claim_bytes for shard in shards)


def has_equal_shares(shards: Sequence[Shard]) -> bool:
    """False during CONFIG SET, and if a program has configured single workers."""
    shares = [shard.share_bytes for shard in shards]
    return max(shares) - min(shares) <= 1


def raises(shards: Sequence[Shard], targets: Mapping[int, int]) -> dict[int, int]:
    """The higher limits that are safe now."""
    found, unclaimed = {}, unclaimed_bytes(shards)
    for number, target in targets.items():
        shard = shards[number]
        limit = min(target, shard.capacity_bytes, shard.claim_bytes + unclaimed)
        if limit > shard.limit_bytes and shard.is_reachable:
            found[number] = limit
            unclaimed -= max(0, limit - shard.claim_bytes)
    return found


def next_move(shards: Sequence[Shard]) -> Move | None:
    """The move that is due without a request."""
    if not has_equal_shares(shards):
        return _force(shards, [shard.share_bytes for shard in shards])
    if sum(shard.limit_bytes - shard.share_bytes for shard in shards) > 0:
        return _force(shards, _divide_by_use(shards))
    if not all(shard.draws for shard in shards):
        return _follow_use(shards)
    return None if _has_room(shards) else _relieve(shards)


def _has_room(shards: Sequence[Shard]) -> bool:
    total = sum(shard.share_bytes for shard in shards)
    needs = (max(each.minimum_bytes, each.used_bytes, each.held_bytes * each.keeps_pages) for each in shards)
    return sum(needs) <= total - total // ROOM_DIVISOR


def borrow(shards: Sequence[Shard], number: int, needed_bytes: int, wanted_bytes: int) -> Move | None:
    """Raise a limit to `wanted_bytes` from free memory, to `needed_bytes` also by eviction; or None."""
    taker = shards[number]
    if needed_bytes > taker.capacity_bytes:
        return None
    givers = {other: shard for other, shard in enumerate(shards) if other != number}
    have = taker.claim_bytes + unclaimed_bytes(shards)
    step = max(taker.limit_bytes, taker.share_bytes) // BALANCE_STEP_DIVISOR
    target = min(taker.capacity_bytes, wanted_bytes + 8 * step)
    given: Counter[int] = Counter()

    def take(limit_bytes: int, kept: Mapping[int, float]) -> dict[int, int]:
        offers = {other: shard.spare_bytes(kept[other]) - given[other] for other, shard in givers.items()}
        taken = _skim(offers, limit_bytes - have - given.total())
        given.update(taken)
        return taken

    take(
        target,
        {other: (shard.used_bytes * (1 + _FULL) + shard.limit_bytes) / 2 for other, shard in givers.items()},
    )
    take(
        min(target, wanted_bytes), {other: shard.used_bytes * (1 + _FULL) for other, shard in givers.items()}
    )
    evicting: dict[int, int] = {}
    if max(taker.limit_bytes, have + given.total()) < needed_bytes:
        free = {other: shard.used_bytes for other, shard in givers.items()}
        # More than is needed, so that a growing key asks seldom.
        take(
            needed_bytes + step,
            {other: (free[other] + shard.limit_bytes) / 2 for other, shard in givers.items()},
        )
        take(needed_bytes, free)
        if have + given.total() < needed_bytes:
            evicting = take(
                needed_bytes + step,
                {other: free[other] - shard.evictable_bytes for other, shard in givers.items()},
            )
        if have + given.total() < needed_bytes:
            return None
    total = sum(shard.share_bytes for shard in shards)
    goals = {
        other: Goal(givers[other].claim_bytes - part, total * (other in evicting))
        for other, part in given.items()
    }
    return Move(goals, {number: target})


def most_bytes(shards: Sequence[Shard], number: int) -> int:
    """The largest limit that a shard can ever borrow."""
    spare = sum(shard.share_bytes - shard.minimum_bytes for shard in shards)
    return min(shards[number].capacity_bytes, shards[number].minimum_bytes + spare)


def _skim(offers: Mapping[int, int], amount: int) -> dict[int, int]:
    """Take up to `amount` from the largest offers, so that what they keep is level."""
    sums = accumulate(sorted(offers.values(), reverse=True))
    level = max([0, *((offered - amount) // count for count, offered in enumerate(sums, 1))])
    return {number: offer - level for number, offer in offers.items() if offer > level}


def _force(shards: Sequence[Shard], limits: Sequence[int]) -> Move | None:
    pairs = [
        (number, shard.limit_bytes, limits[number])
        for number, shard in enumerate(shards)
        if shard.is_reachable
    ]
    goals = {number: Goal(new, is_forced=True) for number, old, new in pairs if new < old}
    targets = {number: new for number, old, new in pairs if new > old and not shards[number].draws}
    return Move(goals, targets) if goals or raises(shards, targets) else None


def _divide_by_use(shards: Sequence[Shard]) -> list[int]:
    """Each shard gets what it uses and an equal part of the rest, or all lose the same fraction."""
    spare = sum(shard.share_bytes - shard.minimum_bytes for shard in shards)
    needs = [max(0, shard.used_bytes - shard.minimum_bytes) for shard in shards]
    tolerated = [min(need, shard.tolerated_bytes) for need, shard in zip(needs, shards, strict=True)]
    if (excess := min(sum(needs) - spare, sum(tolerated))) > 0:
        # The shards that need not evict for it bear the excess. Their parts are rounded up.
        needs = [need + -excess * part // sum(tolerated) for need, part in zip(needs, tolerated, strict=True)]
    rest = spare - sum(needs)
    parts = [need + rest // len(shards) if rest >= 0 else need * spare // (spare - rest) for need in needs]
    return [
        min(shard.capacity_bytes, shard.minimum_bytes + part)
        for shard, part in zip(shards, parts, strict=True)
    ]


def _follow_use(shards: Sequence[Shard]) -> Move | None:
    """For shards that do not draw. Limits do not bind a replica, but its promotion must evict nothing."""
    limits = _divide_by_use(shards)
    for shard, limit in zip(shards, limits, strict=True):
        tolerance = max(shard.share_bytes // BALANCE_STEP_DIVISOR, (limit - shard.used_bytes) // 2)
        if limit - shard.limit_bytes > tolerance:
            return _force(shards, limits)
    return None


def _by_pressure(shards: Sequence[Shard]) -> list[tuple[int, Shard]]:
    """The reachable shards, the highest pressure first."""
    return sorted(
        (pair for pair in enumerate(shards) if pair[1].is_reachable), key=lambda pair: -pair[1].pressure
    )


def _steps(taker: Shard, giver: Shard) -> float:
    """How many steps the giver owes the taker. A move towards equal shares needs less evidence."""
    ratio = taker.pressure / giver.pressure if giver.pressure else float("inf")
    steps = min(BALANCE_STEPS_MAX, max(1, ratio / BALANCE_PRESSURE_RATIO))
    if ratio > BALANCE_PRESSURE_RATIO and taker.events >= BALANCE_EVENTS_MIN:
        return steps
    if taker.limit_bytes < taker.share_bytes // SHARE_FLOOR_DIVISOR:
        steps = BALANCE_STEPS_MAX
    elif taker.pressure <= giver.pressure:
        return 0
    # Neither passes its share, so such moves come to an end.
    distance = min(taker.share_bytes - taker.limit_bytes, giver.limit_bytes - giver.share_bytes)
    return min(steps, max(0, distance) * BALANCE_STEP_DIVISOR // taker.share_bytes)


def _relieve(shards: Sequence[Shard]) -> Move | None:
    """Shards that lack memory take a few steps from those with the lowest pressure, which evict for it."""
    move = Move()
    # A shard above its limit is still shrinking.
    ordered = [
        (number, shard) for number, shard in _by_pressure(shards) if shard.held_bytes <= shard.limit_bytes
    ]
    for number, taker in ordered:
        if not taker.lacks_memory or taker.free >= _FULL or number in move.goals:
            continue
        step = max(taker.limit_bytes, taker.share_bytes // SHARE_FLOOR_DIVISOR) / BALANCE_STEP_DIVISOR
        limit = taker.limit_bytes
        for other, giver in reversed(ordered):
            if other == number or other in move.goals or other in move.targets:
                continue
            steps = _steps(taker, giver)
            wanted = min(taker.capacity_bytes, taker.limit_bytes + int(steps * step)) - limit
            own_step = giver.limit_bytes / BALANCE_STEP_DIVISOR
            kept = max(
                giver.share_bytes // SHARE_FLOOR_DIVISOR, giver.used_bytes - giver.evictable_bytes + own_step
            )
            part = min(wanted, int(steps * own_step), giver.spare_bytes(kept))
            if part >= max(1, min(step, own_step) // 2):
                move.goals[other] = Goal(giver.limit_bytes - part, giver.share_bytes // _LARGE_VICTIM_DIVISOR)
                move.targets[number] = limit = limit + part
    return move if move.targets else None
