"""The decisions that move memory between shards, without processes."""

import random
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from shmcache.server.supervisor.balancing import moves
from shmcache.server.supervisor.balancing.moves import Move, Shard
from shmcache.server.supervisor.balancing.pressure import Pressure, evictable_bytes

MB = 1 << 20
SHARE = 64 * MB


def shard(used: float, limit: float = 1, **changes) -> Shard:
    """Sizes are in shares."""
    used_bytes = int(used * SHARE)
    made = Shard(
        SHARE, int(limit * SHARE), used_bytes, 64 * SHARE, held_bytes=used_bytes, evictable_bytes=used_bytes
    )
    return replace(made, **changes)


def lowered(shards: list[Shard], move: Move) -> list[Shard]:
    """As the workers reach their goals."""
    after = list(shards)
    for number, goal in move.goals.items():
        old = shards[number]
        evicted = (
            min(old.evictable_bytes, max(0, old.used_bytes - goal.limit_bytes))
            if goal.victim_bytes_max
            else 0
        )
        used = old.used_bytes - evicted
        limit = min(old.limit_bytes, max(goal.limit_bytes, 0 if goal.is_forced else used))
        held = old.held_bytes if old.keeps_pages else min(old.held_bytes, max(limit, used))
        after[number] = replace(
            old,
            limit_bytes=limit,
            used_bytes=used,
            held_bytes=held,
            evictable_bytes=old.evictable_bytes - evicted,
        )
    return after


def moved(shards: list[Shard], move: Move) -> list[Shard]:
    after = lowered(shards, move)
    for number, limit in moves.raises(after, move.targets).items():
        after[number] = replace(after[number], limit_bytes=limit)
    return after


def settled(shards: list[Shard]) -> list[Shard]:
    for _ in range(100):
        if (move := moves.next_move(shards)) is None:
            return shards
        shards = [replace(each, lacks_memory=False) for each in moved(shards, move)]
    raise AssertionError(f"memory keeps moving: {shards}")


def limits(shards: list[Shard]) -> list[float]:
    return [each.limit_bytes / SHARE for each in shards]


@st.composite
def instances(draw) -> list[Shard]:
    """All memory is claimed, and no shard is above its limit."""
    chance = random.Random(draw(st.integers()))
    weights = [
        chance.choice((0, 1, chance.random())) + 0.001 for _ in range(draw(st.sampled_from((2, 3, 4, 9))))
    ]
    shards = []
    for weight in weights:
        limit = 1 / 16 + weight / sum(weights) * len(weights) * 15 / 16
        made = shard(limit * chance.choice((0, 0.8, 0.99, 1, chance.random())), limit)
        made = replace(
            made,
            held_bytes=chance.randint(made.used_bytes, made.limit_bytes),
            capacity_bytes=max(made.limit_bytes, chance.choice((SHARE, 64 * SHARE))),
            viewed_bytes=chance.choice((0, 0, made.used_bytes // 8)),
            evictable_bytes=chance.choice((0, made.used_bytes // 2, made.used_bytes)),
            keeps_pages=chance.random() < 0.2,
            is_reachable=chance.random() < 0.9,
            pressure=chance.choice((0, chance.random())),
            events=chance.choice((1, 1000)),
            lacks_memory=chance.random() < 0.7,
        )
        shards.append(made)
    return shards


def check_bounds(shards: list[Shard], move: Move) -> None:
    """Also if only some of the givers have obeyed."""
    assert not move.goals.keys() & move.targets.keys()
    for count in range(len(move.goals) + 1):
        after = moved(shards, Move(dict(list(move.goals.items())[:count]), move.targets))
        assert sum(each.claim_bytes for each in after) <= len(shards) * SHARE
    for old, new in zip(shards, after, strict=True):
        assert new.limit_bytes <= new.capacity_bytes
        assert new.limit_bytes >= min(old.limit_bytes, SHARE // 16 + old.viewed_bytes)
        assert new.limit_bytes >= new.held_bytes
        assert old.is_reachable or new == old


@settings(deadline=None, derandomize=True, max_examples=200)
@given(instances())
def test_moves_keep_all_bounds_and_come_to_an_end(shards: list[Shard]):
    if (move := moves.next_move(shards)) is not None:
        check_bounds(shards, move)
        assert all(goal.limit_bytes >= SHARE // 4 for goal in move.goals.values() if goal.victim_bytes_max)
    settled(shards)


@settings(deadline=None, derandomize=True, max_examples=200)
@given(instances(), st.floats(0, 3), st.floats(0, 2))
def test_a_borrow_succeeds_or_moves_nothing_and_takes_free_memory_first(
    shards: list[Shard], more: float, wish: float
):
    shards[0] = replace(shards[0], is_reachable=True)
    needed = shards[0].limit_bytes + int(more * SHARE)
    have = shards[0].limit_bytes + moves.unclaimed_bytes(shards)
    with_free = have + sum(each.spare_bytes(each.used_bytes) for each in shards[1:])
    with_all = have + sum(each.spare_bytes(each.used_bytes - each.evictable_bytes) for each in shards[1:])
    move = moves.borrow(shards, 0, needed, needed + int(wish * SHARE))
    assert (move is not None) == (needed <= min(with_all, shards[0].capacity_bytes))
    if move is not None:
        check_bounds(shards, move)
        assert needed <= moved(shards, move)[0].limit_bytes <= moves.most_bytes(shards, 0)
        assert any(goal.victim_bytes_max for goal in move.goals.values()) == (needed > with_free)


def test_pressure_evicts_nothing_from_a_cache_with_room():
    busy = shard(1, pressure=1.0, events=1000, lacks_memory=True)
    assert moves.next_move([busy, shard(0.7, 0.7)]) is None
    assert moves.next_move([busy, shard(1)]).evicts


def test_limits_above_the_memory_are_divided_by_use():
    shards = [shard(1.5, 1.5, draws=False), shard(0.25)]
    assert limits(moved(shards, moves.next_move(shards))) == [1.625, 0.375]


def test_loaded_data_above_the_memory_cost_no_other_shard_its_keys():
    shards = [shard(1.25, 1.25, tolerated_bytes=SHARE // 2), shard(1.125, 1.125)]
    assert moves.next_move(shards).goals == {0: moves.Goal(SHARE * 7 // 8, is_forced=True)}


def test_a_replica_s_limits_follow_its_use():
    replica = [shard(used, held_bytes=0, draws=False) for used in (3, 1)]
    move = moves.next_move(replica)
    assert move.targets[0] / move.goals[1].limit_bytes == pytest.approx(3, rel=0.1)
    assert moves.next_move([shard(used, held_bytes=0, draws=False) for used in (0.5, 0.1)]) is None


def test_shares_that_were_set_one_by_one_become_the_limits():
    shards = settled([shard(0.1, 0.75, share_bytes=SHARE // 2), shard(0.5, 0.75, draws=False)])
    assert limits(shards) == [0.5, 1]


class Simulation:
    """Full shards with keys of 1 KB, read at random from `working_sets` (in shares). A step is a second."""

    def __init__(self, policy: str, count: int) -> None:
        self.shards = [shard(1)] * count
        self._pressures = [Pressure() for _ in range(count)]
        counters = dict.fromkeys(("evicted", "parts", "refaults", "out_of_memory", "eviction_age_ms"), 0)
        self._headers = [counters | {"policy": policy, "keys": SHARE >> 10}] * count
        self._chance, self._now = random.Random(0), 0.0

    def run(self, seconds: int, working_sets: list[float], requests: int) -> int:
        """Returns the number of moves."""
        count = 0
        for _ in range(seconds):
            self._now += 1
            self.shards = [self._serve(number, size, requests) for number, size in enumerate(working_sets)]
            if (move := moves.next_move(self.shards)) is not None:
                self.shards, count = moved(self.shards, move), count + 1
        return count

    def _serve(self, number: int, working_set: float, requests: int) -> Shard:
        old, header, pressure = self.shards[number], self._headers[number], self._pressures[number]
        mean = requests * max(0, 1 - old.used_bytes / SHARE / working_set)
        misses = max(0, round(self._chance.gauss(mean, mean**0.5)))
        keys = min(old.limit_bytes >> 10, (old.used_bytes >> 10) + misses)
        evicted = header["keys"] + misses - keys
        self._headers[number] = header | {
            "keys": keys,
            "evicted": header["evicted"] + evicted,
            "refaults": header["refaults"] + misses,
        }
        pressure.update(self._headers[number], self._now)
        new = shard(keys * 1024 / SHARE, limit_bytes=old.limit_bytes)
        return replace(
            new, pressure=pressure.value, events=pressure.events, lacks_memory=pressure.lacks_memory
        )


@pytest.mark.parametrize("policy", ["allkeys-density", "allkeys-random"])
@pytest.mark.parametrize("requests", [4, 200, 20_000])
def test_balanced_shards_do_not_oscillate(policy: str, requests: int):
    assert Simulation(policy, 8).run(100, [2] * 8, requests) == 0


def test_memory_follows_the_pressure_and_comes_back():
    simulation = Simulation("allkeys-density", 4)
    simulation.run(60, [10, 0.1, 0.1, 0.1], 20_000)
    assert limits(simulation.shards) == pytest.approx([3.25, 0.25, 0.25, 0.25], abs=0.02)
    simulation.run(120, [2] * 4, 20_000)
    assert limits(simulation.shards) == pytest.approx([1] * 4, abs=0.05)
    assert simulation.run(60, [2] * 4, 20_000) <= 2


def pressure_after(policy: str, **growth: int) -> Pressure:
    names = ("evicted", "parts", "refaults", "out_of_memory", "eviction_age_ms", "expires", "spared_bytes")
    header = dict.fromkeys(names, 0) | {"policy": policy, "keys": 1000, "used_bytes": MB}
    pressure = Pressure()
    pressure.update(header, 0)
    pressure.update(header | {name: header[name] + more for name, more in growth.items()}, 1)
    return pressure


def test_the_pressure_of_each_policy():
    assert pressure_after("allkeys-lfu", evicted=160).value == 0.16
    assert pressure_after("allkeys-lfu", evicted=160, keys=-160).value == 0
    assert pressure_after("allkeys-lfu", evicted=200, keys=-200, parts=1).value == 0.25, "a collection grew"
    assert pressure_after("allkeys-lfu", evicted=250, keys=-250, parts=1, used_bytes=-MB // 4).value == 0
    assert pressure_after("allkeys-density", evicted=160, refaults=40).value == 0.05
    assert pressure_after("volatile-lru", evicted=160, eviction_age_ms=500).value == 2
    assert pressure_after("noeviction", out_of_memory=1).value == float("inf")
    assert pressure_after("allkeys-lru", out_of_memory=1).value == 0
    header = {"policy": "volatile-ttl", "keys": 4, "expires": 1, "used_bytes": 120, "spared_bytes": 20}
    assert evictable_bytes(header) == 25
