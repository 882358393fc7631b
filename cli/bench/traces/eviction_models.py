"""Eviction policies in plain Python, for entries of one size. Each function returns the number of misses."""

import math
import random
from collections import OrderedDict, deque
from collections.abc import Sequence
from typing import Final

_STEPS: Final = (1, 1, 1, 1, 2, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64)
"""The ticks that a mark spends at each age. It never leaves the last one."""
_AGING: Final = [
    bytes(mark + 16 if mark < 240 and tick % _STEPS[mark >> 4] == 0 else mark for mark in range(256))
    for tick in range(math.lcm(*_STEPS[:-1]))
]
"""For each tick of the cycle, what each mark becomes."""
_TICKS_PER_TURNOVER: Final = 13
"""The engine has 14 for the whole limit, of which the entries take most."""
_RECENT: Final = [max(0, 4 - (mark >> 4)) * 1000.0 for mark in range(256)]
"""What recent use adds to the rank of each mark. It exceeds any number of hits per tick."""
_SAMPLES: Final = 10
_POOL: Final = 16
_GHOST_WAYS: Final = 8
CAPACITY_MIN: Final = _SAMPLES


def lru(requests: Sequence[int], capacity: int) -> int:
    cache: OrderedDict[int, None] = OrderedDict()
    misses = 0
    for key in requests:
        if key in cache:
            cache.move_to_end(key)
            continue
        misses += 1
        cache[key] = None
        if len(cache) > capacity:
            cache.popitem(last=False)
    return misses


def s3_fifo(requests: Sequence[int], capacity: int) -> int:
    """Yang et al., SOSP 2023: a small queue of 10 %, from which two hits promote a key to the main queue."""
    small: deque[int] = deque()
    main: deque[int] = deque()
    ghosts: OrderedDict[int, None] = OrderedDict()
    hits: dict[int, int] = {}
    small_size = max(1, capacity // 10)
    misses = 0
    for key in requests:
        if key in hits:
            if hits[key] < 3:
                hits[key] += 1
            continue
        misses += 1
        is_ghost = key in ghosts
        if is_ghost:
            del ghosts[key]
        while len(hits) >= capacity:
            if len(small) >= small_size:
                oldest = small.popleft()
                if hits[oldest] > 1:
                    hits[oldest] = 0
                    main.append(oldest)
                else:
                    del hits[oldest]
                    ghosts[oldest] = None
                    if len(ghosts) > capacity - small_size:
                        ghosts.popitem(last=False)
            elif hits[oldest := main.popleft()]:
                hits[oldest] -= 1
                main.append(oldest)
            else:
                del hits[oldest]
        (main if is_ghost else small).append(key)
        hits[key] = 0
    return misses


def density(requests: Sequence[int], capacity: int, ghosts: int) -> int:
    """`allkeys-density` (docs/internals/eviction.md), with exact ghosts. A mark is `age << 4 | uses << 1`."""
    chance = random.Random(0).random
    places: dict[int, int] = {}
    keys, born, marks = [0] * capacity, [0] * capacity, bytearray(capacity)
    ghost_sets = max(1, ghosts // _GHOST_WAYS)
    ghost_places: dict[int, int] = {}
    # An empty place has no key and the highest mark, so it is taken first.
    ghost_keys, ghost_marks = [-1] * ghost_sets * _GHOST_WAYS, bytearray(b"\xff" * ghost_sets * _GHOST_WAYS)
    used, lost = [0.0] * 256, [0.0] * 256
    ranks = [_RECENT[mark] + (mark % 16 + 1) / (mark // 16 + 1) for mark in range(256)]
    after_use = [min(mark % 16 + 2, 14) for mark in range(256)]
    pool: list[tuple[float, int]] = []
    newest = max(1, capacity // 64)
    misses = tick = next_tick_at = 0
    for key in requests:
        if key in places:
            mark = marks[place := places[key]]
            if mark >= 16:
                used[mark] += 1
                marks[place] = after_use[mark]
            continue
        misses += 1
        place = len(places)
        if place == capacity:
            is_victim = False
            while not is_victim:
                first = int(chance() * capacity)
                # Negative places wrap around.
                pool += [(ranks[marks[at]], at) for at in range(first - _SAMPLES, first)]
                pool.sort(reverse=True)
                while pool and not is_victim:
                    rank, place = pool.pop()
                    is_victim = ranks[marks[place]] <= rank and born[place] < misses - newest
            del pool[:-_POOL], places[keys[place]]
            first = int(chance() * ghost_sets) * _GHOST_WAYS
            ghost = ghost_marks.index(max(ghost_marks[first : first + _GHOST_WAYS]), first)
            if ghost_places.pop(ghost_keys[ghost], None) is not None:
                lost[ghost_marks[ghost]] += 1
            ghost_keys[ghost], ghost_marks[ghost] = keys[place], marks[place]
            ghost_places[keys[place]] = ghost
        places[key], keys[place], born[place], marks[place] = place, key, misses, 0
        if key in ghost_places:
            mark = ghost_marks[ghost := ghost_places.pop(key)]
            used[mark] += 1
            marks[place] = after_use[mark]
            ghost_keys[ghost], ghost_marks[ghost] = -1, 0xFF
        if misses >= next_tick_at:
            tick, next_tick_at = tick + 1, misses + max(1, len(places) // _TICKS_PER_TURNOVER)
            older = _AGING[tick % len(_AGING)]
            marks, ghost_marks = marks.translate(older), ghost_marks.translate(older)
            if tick % 4 == 0:
                ranks = _ranks(used, lost)
                used, lost = [count * 0.95 for count in used], [count * 0.95 for count in lost]
                pool.clear()
    return misses


def _ranks(used: list[float], lost: list[float]) -> list[float]:
    """For each mark, the hits per tick that it promises up to the best horizon (Gittins' index)."""
    overall, reached = [0.0] * 16, 0.0
    for age in reversed(range(16)):
        hits = sum(used[age << 4 : age + 1 << 4])
        reached += hits + sum(lost[age << 4 : age + 1 << 4])
        overall[age] = hits / reached if reached else 0.0
    ranks = [0.0] * 256
    for uses in range(0, 16, 2):
        reached = 0.0
        blocks: list[tuple[float, float, float]] = []
        for age in reversed(range(16)):
            mark = age << 4 | uses
            reached += used[mark] + lost[mark]
            hits = (used[mark] + overall[age]) / (reached + 1)
            ticks, rest = _STEPS[age] * (1 - hits / 2), 1 - hits
            while blocks and blocks[-1][0] / blocks[-1][1] >= hits / ticks:
                later_hits, later_ticks, later_rest = blocks.pop()
                hits, ticks, rest = hits + rest * later_hits, ticks + rest * later_ticks, rest * later_rest
            blocks.append((hits, ticks, rest))
            ranks[mark] = _RECENT[mark] + hits / ticks
    return ranks
