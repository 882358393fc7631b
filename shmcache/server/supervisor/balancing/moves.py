"""How memory moves between shards: pure functions of the shards' figures (docs/internals/memory-limit.md).

A move lowers the limits of its givers. Takers are raised only by `raises`, from memory that no shard claims.
So the sum of the limits never exceeds the sum of the shares, and a kill leaves nothing to repair.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Final, NamedTuple

from ...._engine import IDLE_LOAN_DIVISOR, LIMIT_PER_VIEWED_BYTE, MIN_MEMORY_BYTES, SHORTAGE_DIVISOR
from ....limits import (
    BALANCE_EVENTS_MIN,
    BALANCE_PRESSURE_RATIO,
    BALANCE_STEP_DIVISOR,
    BALANCE_STEPS_MAX,
    SHARE_FLOOR_DIVISOR,
    SHARE_MINIMUM_DIVISOR,
)

_SHORT: Final = 1 / SHORTAGE_DIVISOR
"""A shard with less of its limit free looks for more memory."""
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
    promised_bytes: int = 0
    """The limit that a write has borrowed and not used yet."""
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
        floors = (self.minimum_bytes, self.promised_bytes, self.viewed_bytes * LIMIT_PER_VIEWED_BYTE, pages)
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


def next_move(shards: Sequence[Shard], *, is_replica: bool = False) -> Move | None:
    """The move that is due without a request."""
    if not has_equal_shares(shards):
        return _force(shards, [shard.share_bytes for shard in shards])
    if sum(shard.limit_bytes - shard.share_bytes for shard in shards) > 0:
        return _force(shards, _divide_by_use(shards))
    if is_replica:
        return _follow_use(shards)
    return _give_free(shards) or _relieve(shards) or _return_loans(shards)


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
    targets = {number: new for number, old, new in pairs if new > old}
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
    """Limits do not bind a replica. They follow its use, so that a promotion evicts nothing needlessly."""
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


def _give_free(shards: Sequence[Shard]) -> Move | None:
    """A shard that runs short doubles its limit, unless the givers would then be fuller than it is."""
    given: Counter[int] = Counter()
    targets = {}
    ordered = _by_pressure(shards)
    for number, taker in ordered:
        if taker.free >= _SHORT or taker.limit_bytes >= taker.capacity_bytes or number in given:
            continue
        givers = {
            other: shard
            for other, shard in ordered
            if shard.free >= 2 * taker.free + _FULL
            and other not in targets
            # It was given that memory for its pressure, and is filling it.
            and (shard.free >= _SHORT or shard.pressure <= taker.pressure)
        }
        if not givers:
            continue
        group = [taker, *givers.values()]
        limits = sum(shard.limit_bytes for shard in group) - sum(given[other] for other in givers)
        scale = limits / max(1, sum(shard.used_bytes for shard in group))
        doubled = taker.limit_bytes + max(taker.limit_bytes, taker.share_bytes // 2)
        target = min(taker.capacity_bytes, doubled, int(taker.used_bytes * scale))
        offers = {
            other: shard.spare_bytes(
                max(shard.used_bytes * scale, (shard.used_bytes + shard.limit_bytes) / 2)
            )
            - given[other]
            for other, shard in givers.items()
        }
        taken = _skim(offers, target - taker.limit_bytes)
        if sum(taken.values()) >= max(1, min(taker.limit_bytes, taker.share_bytes) // BALANCE_STEP_DIVISOR):
            given.update(taken)
            targets[number] = taker.limit_bytes + sum(taken.values())
    goals = {number: Goal(shards[number].claim_bytes - part) for number, part in given.items()}
    return Move(goals, targets) if targets else None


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


def _return_loans(shards: Sequence[Shard]) -> Move | None:
    """Mostly unused loans are returned. Unclaimed memory goes to the shards below their share."""
    goals = {
        number: Goal(shard.claim_bytes - spare)
        for number, shard in enumerate(shards)
        if shard.free > 1 - 1 / IDLE_LOAN_DIVISOR
        and (spare := shard.spare_bytes(max(shard.share_bytes, 2 * shard.used_bytes)))
    }
    # A shard that could not return its pages may as well use them.
    targets = {
        number: max(shard.share_bytes, shard.held_bytes)
        for number, shard in _by_pressure(shards)
        if number not in goals
    }
    return Move(goals, targets) if goals or raises(shards, targets) else None
