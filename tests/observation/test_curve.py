"""The hit ratio curve against exact LRU, and against the engine with `allkeys-density`."""

import functools
import itertools
import lzma
import os
from pathlib import Path

import numpy as np
import pytest

import shmcache
from shmcache._engine import MODEL_PERCENTS, ShardModel
from shmcache.cli.bench.common.region import DENSITY, engine
from shmcache.cli.stats.curve import lines
from shmcache.limits import CURVE_KEYS_MAX
from shmcache.observation.curve import Curve
from shmcache.observation.curve_points import model_error, points
from shmcache.observation.samples import await_sampling
from tests.support.instance import running_instance


def lru_hits(trace: list[int], keys: int) -> np.ndarray:
    """Whether each access hits, by the standard library's LRU cache."""
    hits, at = np.ones(len(trace), bool), 0

    @functools.lru_cache(keys)
    def load(key: int) -> None:
        hits[at] = False

    for at in range(len(trace)):
        load(trace[at])
    return hits


def errors(trace: list[int], keys: int, keys_max: int, seeds: int) -> np.ndarray:
    """Of the predicted points, for each hash function. The model begins beside a cache that has run for a while."""
    exact = {percent: lru_hits(trace, keys * percent // 100) for percent in MODEL_PERCENTS}
    begin, half, found = len(trace) // 10, len(trace) // 2, []
    for seed in range(seeds):
        hashes = np.random.default_rng(seed).integers(0, 1 << 64, max(trace) + 1, np.uint64)[trace].tolist()
        model = ShardModel(keys * 100, keys_max)
        for part in (slice(begin, half), slice(half, None)):
            model.restart_counts()
            for key, hit in zip(hashes[part], exact[100][part].tolist(), strict=True):
                if not key >> 64 - model.level:
                    model.feed([(key, False, 100, 0)] if hit else [(key, False, 0, 0), (key, True, 100, 0)], 0)
        assert model.level > 0
        reads = len(trace) - half
        assert abs(model_error([model], reads)) < 0.02
        rows = points([model], reads, int((~exact[100][half:]).sum()))
        found += [row["hit_ratio"] - exact[row["percent"]][half:].mean() for row in rows if row["percent"] != 100]
    return np.abs(found)


def zipf(keys: int, accesses: int) -> list[int]:
    weights = np.arange(1, keys + 1) ** -0.8
    return np.random.default_rng(1).choice(keys, accesses, p=weights / weights.sum()).tolist()


def recorded(name: str) -> list[int]:
    if not (folder := os.environ.get("TRACES_DIR")):
        pytest.skip("TRACES_DIR names no folder with oltp.npy.xz and web12.npy.xz")
    with lzma.open(Path(folder) / f"{name}.npy.xz") as file:
        return np.unique(np.load(file), return_inverse=True)[1].tolist()


def test_curve_of_a_generated_trace():
    assert errors(zipf(40_000, 120_000), 4000, 2048, 2).max() < 0.02


@pytest.mark.long("it replays public traces that the repository does not hold")
@pytest.mark.parametrize("percent", [5, 10, 25])
@pytest.mark.parametrize(("name", "keys_max"), [("oltp", 4096), ("web12", 1024)])
def test_curve_of_recorded_traces(name: str, keys_max: int, percent: int):
    """With far fewer keys than an instance follows, which would be all of the smaller trace."""
    trace = recorded(name)
    found = errors(trace, len(set(trace)) * percent // 100, keys_max, 3)
    print(f"{name} at {percent} %: mean error {found.mean():.4f}, largest {found.max():.4f}")
    assert found.max() < 0.02


def density_hits(trace: list[int], sizes: list[int], memory_bytes: int) -> np.ndarray:
    hits = np.ones(len(trace), bool)
    with engine(memory_bytes, policy=DENSITY) as (owner, reader, _):
        for at, number in enumerate(trace):
            if reader.get(key := b"%08d" % number) is None:
                hits[at] = False
                owner.command("SET", key, bytes(sizes[number]))
    return hits


@pytest.mark.long("it replays public traces that the repository does not hold")
@pytest.mark.parametrize("percent", [5, 10, 25])
@pytest.mark.parametrize("is_mixed", [False, True])
@pytest.mark.parametrize("name", ["oltp", "web12"])
def test_curve_of_recorded_traces_under_density(name: str, is_mixed: bool, percent: int):
    trace, rng = recorded(name), np.random.default_rng(0)
    keys, half = max(trace) + 1, len(trace) // 2
    sizes = (2 ** rng.uniform(6, 13.5, keys)).astype(int).tolist() if is_mixed else [2000] * keys
    memory_bytes = sum(sizes) * percent // 100
    real = {size: density_hits(trace, sizes, memory_bytes * size // 100) for size in MODEL_PERCENTS}
    hashes, model = rng.integers(0, 1 << 64, keys, np.uint64).tolist(), ShardModel(memory_bytes, CURVE_KEYS_MAX)
    for part in (slice(half), slice(half, None)):
        model.restart_counts()
        for number, hit in zip(trace[part], real[100][part].tolist(), strict=True):
            # Entries take about a sixteenth more than their values.
            key, size = hashes[number], sizes[number] * 17 // 16 + 24
            model.feed([(key, False, size, 0)] if hit else [(key, False, 0, 0), (key, True, size, 0)], 0)
    reads = len(trace) - half
    lead = max(0.0, -model_error([model], reads))
    rows = points([model], reads, int((~real[100][half:]).sum()), lead)
    wanted = np.array([real[size][half:].mean() for size in MODEL_PERCENTS])
    predicted, low, high = (np.array([row[field] for row in rows]) for field in ("hit_ratio", "low", "high"))
    beyond = np.maximum(low - wanted, wanted - high).max()
    print(f"{name} at {percent} %: lead {lead:.4f}, errors {(predicted - wanted).round(4)}, beyond the ranges {beyond:.4f}")
    assert beyond < 0.01


@pytest.mark.parametrize(("ttl_ms", "deletes", "hit_ratio"), [(0, False, 1), (500, False, 0), (1500, False, 0.5), (0, True, 0)])
def test_memory_does_not_help_keys_that_expire_or_are_deleted(ttl_ms: int, deletes: bool, hit_ratio: float):
    """A loop over 130 % of the memory, once a second."""
    model = ShardModel(10_000, 1000)
    for second, key in itertools.product(range(5), range(130)):
        if (second, key) == (1, 0):
            model.restart_counts()
        model.feed([(key, False, 0, 0), (key, True, 100, ttl_ms), *[(key, True, 0, 0)] * deletes], second)
    assert [row["hit_ratio"] for row in points([model], 520, 520)] == [0, 0, 0, hit_ratio, hit_ratio]


def test_expired_and_flushed_keys_leave_room():
    model = ShardModel(10_000, 1000)
    model.feed([(key, True, 100, key % 2 * 500) for key in range(80)], 0)
    model.expire(1)
    model.feed([(key, True, 100, 0) for key in range(100, 170)], 1)
    assert ([keys for keys, *_ in model.counts()], model.is_warm) == ([80, 100, 110, 110, 110], False)
    model.flush()
    model.feed([(169, False, 0, 0)], 1)
    assert model.counts() == [(0, 1, 0, 0)] * 5


def test_a_short_run_gives_ranges():
    model = ShardModel(10_000, 1000)
    model.feed([(key, False, key % 2 * 100, 0) for key in range(20)], 0)
    assert [(row["low"], row["high"]) for row in points([model], 20, 10)] == [(0, 0.5), (0.5, 0.5), *[(0.5, 1)] * 3]


def replay(trace: list[int], value_bytes: int, **options: object) -> tuple[dict, int]:
    """The curve of the trace's second half in a real instance, and how many keys that holds."""
    with running_instance(**options) as instance, shmcache.connect(instance.url) as client:
        curve, value = Curve(instance.name), bytes(value_bytes)
        for at in range(0, len(trace), 100):
            await_sampling(instance.name, curve.poll, 30)
            if at == len(trace) // 200 * 100:
                curve.restart_counts()
            missed = {}
            for key in (b"%08d" % number for number in trace[at : at + 100]):
                if key in missed:
                    client.mset(missed)
                    missed = {}
                if client.get(key) is None:
                    missed[key] = value
            if missed:
                client.mset(missed)
        curve.poll()
        return curve.result(), client.dbsize()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "value_bytes"),
    [("zipf", 2000), pytest.param("web12", 6000, marks=pytest.mark.long), pytest.param("oltp", 400, marks=pytest.mark.long)],
)
def test_curve_of_a_real_instance(name: str, value_bytes: int):
    trace = zipf(30_000, 60_000) if name == "zipf" else recorded(name)
    found, keys = replay(trace, value_bytes, workers=2, memory="8MB", fixed_shares=True, policy="allkeys-lru")
    assert found["reason"] is None
    exact = [lru_hits(trace, keys * percent // 100)[len(trace) // 2 :].mean() for percent in MODEL_PERCENTS]
    predicted = [point["hit_ratio"] for point in found["points"]]
    print(*lines(found), f"{name}, {keys} keys: errors {np.subtract(predicted, exact).round(4)}", sep="\n")
    assert exact[-1] - exact[0] > 0.05
    assert predicted == pytest.approx(exact, abs=0.02)


def test_the_default_policy_gets_a_curve_where_it_beats_lru():
    """Density keeps a part of a loop, in proportion to its memory. LRU gains nothing until the whole loop fits."""
    found, _ = replay(list(range(1400)) * 8, 2000, workers=1, memory="2MB")
    _, now, more, _, double = found["points"]
    assert found["lead_over_lru"] > 0.1
    assert now["hit_ratio"] <= more["low"] <= more["high"] > now["hit_ratio"] + 0.02
    assert double["hit_ratio"] > 0.9
    assert "points more than LRU" in list(lines(found))[-1]


def test_no_curve_where_the_model_is_wrong():
    """Random eviction keeps a part of a loop, LRU nothing."""
    found, _ = replay(list(range(3000)) * 4, 2000, workers=1, memory="4MB", policy="allkeys-random")
    assert found["points"] == []
    assert "points off the measured hit ratio" in found["reason"]
