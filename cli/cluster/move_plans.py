"""Which slots go from which replica set to which. Pure functions; a mask has slot s in bit s."""

import heapq
import math
from collections.abc import Iterable, Mapping, Sequence
from fractions import Fraction
from typing import NamedTuple

from shmcache.limits import MOVE_BLOCK_SLOTS_MIN, MOVE_BYTES_SOFT_MAX, SLOT_RANGES_SOFT_MAX
from shmcache.protocol.shm.directory import SLOTS
from shmcache.protocol.wire.slot_owners import STRIPES_PER_SET, SlotOwners

Counts = dict[str, int]
"""How many slots each set owns."""


class Transfer(NamedTuple):
    source: str
    target: str
    mask: int


def counts_of(owners: SlotOwners) -> Counts:
    return {name: owners.count(name) for name in owners.sets}


def after(owners: SlotOwners, transfers: Iterable[Transfer]) -> SlotOwners:
    gains: dict[str, int] = {}
    for _, target, mask in transfers:
        gains[target] = gains.get(target, 0) | mask
    for target, mask in gains.items():
        owners = owners.moved(mask, target)
    return owners


def weighted(counts: Counts, weights: Mapping[str, Fraction]) -> Counts:
    """Shares by weight, 1 by default. A slot that is left over stays where it is, if it can."""
    given = {name: weights.get(name, Fraction(1)) for name in counts}
    total = sum(given.values())
    exact = {name: SLOTS * weight / total for name, weight in given.items()}
    goal = {name: math.floor(share) for name, share in exact.items()}
    rounded = [name for name in counts if goal[name] < exact[name]]
    rounded.sort(key=lambda name: (counts[name] <= goal[name], name))
    return goal | {name: goal[name] + 1 for name in rounded[: SLOTS - sum(goal.values())]}


def filled(counts: Counts, name: str) -> Counts:
    """The set gets an equal share, from the sets that have most."""
    fullest = sorted((-count, other) for other, count in counts.items() if count and other != name)
    share = max(counts[name], SLOTS // (len(fullest) + 1))
    _raise_lowest(fullest, share - counts[name])
    return counts | {other: -count for count, other in fullest} | {name: share}


def emptied(counts: Counts, name: str) -> Counts:
    """The set's slots go to the sets that have fewest."""
    emptiest = sorted((count, other) for other, count in counts.items() if other != name)
    _raise_lowest(emptiest, counts[name])
    return {other: count for count, other in emptiest} | {name: 0}


def _raise_lowest(heap: list[tuple[int, str]], times: int) -> None:
    for _ in range(times):
        heapq.heapreplace(heap, (heap[0][0] + 1, heap[0][1]))


def transfers_to(owners: SlotOwners, goal: Counts) -> list[Transfer]:
    """Moves only surplus slots, in fewer transfers than there are sets.

    Each transfer adds at most one range that does not begin at a block's edge. Above SLOT_RANGES_SOFT_MAX
    ranges it adds none, and may move less than a block too many.
    """
    masks = {name: owners.mask(name) for name in owners.sets}
    surplus = {name: mask.bit_count() - goal[name] for name, mask in masks.items()}
    pairs = []
    for source in masks:
        for target in masks:
            if (count := min(surplus[source], -surplus[target])) > 0:
                pairs.append((source, target, count))
                surplus[source] -= count
                surplus[target] += count
    is_exact, transfers = len(owners.runs) <= SLOT_RANGES_SOFT_MAX, []
    for number, (source, target, count) in enumerate(pairs):
        # Different phases, so that one target's slots from many sources are evenly spaced, too.
        if mask := spread(masks[source], count, (number + 0.5) / len(pairs), is_exact=is_exact):
            masks[source] ^= mask
            transfers.append(Transfer(source, target, mask))
    return transfers


def spread(mask: int, count: int, phase: float = 0.5, *, is_exact: bool = True) -> int:
    """`count` slots of the mask, in aligned blocks from all over it, so that every worker has a part."""
    if count >= (total := mask.bit_count()):
        return mask
    width = max(MOVE_BLOCK_SLOTS_MIN, 1 << (count // STRIPES_PER_SET).bit_length() >> 1)
    chosen = seen = taken = 0
    for first in range(0, SLOTS, width):
        block = mask & ((1 << width) - 1) << first
        size = block.bit_count()
        seen += size
        if taken + size <= count and taken + size * phase <= count * seen / total:
            chosen, taken = chosen | block, taken + size
    rest = above = mask ^ chosen
    for _ in range(count - taken):
        above &= above - 1
    end = (rest ^ above).bit_length()
    if not is_exact:
        end += -end % MOVE_BLOCK_SLOTS_MIN
    return chosen | rest & (1 << end) - 1


def split(
    transfers: Sequence[Transfer],
    slot_bytes: Mapping[str, float],
    most: int,
    bytes_max: Mapping[str, int] | None = None,
) -> list[Transfer]:
    """Into parts of about MOVE_BYTES_SOFT_MAX, or larger ones if there would be more than `most`.

    `bytes_max` has smaller sizes for some targets.
    Each move reads the source's whole index, but an interrupted one starts again.
    """
    sizes = [one.mask.bit_count() * slot_bytes[one.source] for one in transfers]
    least_bytes = sum(sizes) / max(1, most - len(transfers))
    parts = []
    for (source, target, mask), size in zip(transfers, sizes, strict=True):
        part_bytes = max(least_bytes, min(MOVE_BYTES_SOFT_MAX, (bytes_max or {}).get(target, math.inf)))
        count = min(mask.bit_count(), math.ceil(size / part_bytes), most - len(transfers) + 1)
        for left in range(max(1, count), 0, -1):
            parts.append(Transfer(source, target, spread(mask, mask.bit_count() // left)))
            mask ^= parts[-1].mask
    return parts
