"""The benchmarks run, scaled down, and give complete rows."""

import importlib
import json
import sys

import pytest

from shmcache.cli.bench.common.timing import percentiles
from shmcache.cli.bench.common.turns import void
from shmcache.cli.bench.suite import BENCHMARKS
from tests.support import preloaded
from tests.support.small_bench import bench_rows
from tests.support.tiers import scaled


@pytest.mark.slow_after_first
@pytest.mark.parametrize("name", ["growth", "collections", "contention", "attach", "local", "network", "persistence"])
def test_benchmark_gives_rows(name: str, redis_server_program: str, memcached_program: str, monkeypatch: pytest.MonkeyPatch):
    """Each benchmark measures something, with every peer present."""
    monkeypatch.setattr("shmcache.cli.bench.calls.network.SECONDS", 0.05)
    monkeypatch.setattr("shmcache.cli.bench.persistence.persistence.SECONDS", scaled(2.0, 5.0))
    rows = importlib.import_module(f"shmcache.cli.bench.{BENCHMARKS[name][0]}.{name}").run(500)
    assert set(BENCHMARKS) >= {name}
    assert rows
    for row in rows:
        if "peer missing: lmdb" in row.note:
            continue
        assert row.value is not None, row
        assert row.value > 0 or "memory" in row.work, row


@pytest.mark.slow
def test_commands_are_compared_with_every_peer(redis_server_program: str):
    """Each row that is asked for has its peers, percentiles and ratios; a peer that is not here is named."""
    found = json.loads(preloaded.check_output([sys.executable, "-m", "shmcache.cli", "bench", "commands", "--json", "--seconds", "0.005", "--rows", "set,idle,crowded,get"]))["rows"]
    measured = [row for row in found if "peer missing" not in row["note"]]
    assert {row["peer"] for row in measured} >= {"redis-py, redis-server"}
    assert all(row["ratio"] > 0 for row in measured)
    assert {row["work"] for row in measured} >= {"SET of 64 bytes", "SET after 1 ms idle", "SET while all cores are busy", "GET"}


def test_every_benchmark_names_its_module():
    for name, (folder, _, _) in BENCHMARKS.items():
        assert importlib.import_module(f"shmcache.cli.bench.{folder}.{name}").run


def test_a_run_in_which_a_peer_is_unsteady_is_void():
    assert void({"steady": [10, 11.9], "other": [1, 1]}) == ""
    assert void({"steady": [10, 11.9], "other": [10, 12.1]}) == "noisy: rounds of other differ by over 20 %"


def test_percentiles_take_the_clock_off():
    """Times are of single calls, in microseconds, without the clock's own cost."""
    found = percentiles([1050] * 998 + [5050, 9050], overhead_ns=50)
    assert (found.p50_us, found.p99_us, found.max_us) == (1.0, 1.0, 9.0)


@pytest.mark.slow
def test_the_cache_object_is_compared_with_its_peers(redis_server_program: str):
    rows = bench_rows("cache --seconds 0.002 --processes 4 --mb 1")
    rows = [row for row in rows if row["peer"] != "django-vcache"]  # The tests do not install it.
    assert all(row["value"] > 0 for row in rows)
    assert {row["peer"] for row in rows} >= {"diskcache", "dogpile.cache, Redis", "Django, Redis", "functools.lru_cache", "shm://"}
    assert {row["value"] for row in rows if row["unit"] in ("loads", "instances")} == {1}
    assert [row["peer"] for row in rows if "Pydantic" in row["work"]] == ["diskcache", "warp_cache", "Redis, pickle"] * 3
    assert [row["peer"] for row in rows if row["work"] == "Django, whole request"] == ["django-redis", "diskcache", "LocMemCache"]
    targets = {(row["work"], row["peer"]): row["target"] for row in rows}
    for work, peer, target in [
        ("memoize, hit with one int", "warp_cache", ">= 0.27x warp_cache"),
        ("memoize, miss", "Redis, pickle", ">= 2x Redis"),
        ("memoize, hit of a dataclass", "warp_cache", ">= 0.65x warp_cache"),
        ("memoize, hit of a Pydantic model", "warp_cache", ">= 0.85x warp_cache"),
        ("Django, aset", "django-redis", ">= 5x django-redis"),
        ("Django, whole request", "LocMemCache", ">= 0.87x LocMemCache"),
    ]:
        assert targets[work, peer] == target != targets[f"{work}, after 1 ms idle", peer]
    assert sum(row["work"].startswith("rate limit") and row["peer"] == "Redis" for row in rows) == 6
    assert sum(row["peer"] == "Redis, pickle" for row in rows) == 27 and sum(row["unit"] == "copies" for row in rows) == 3
