"""`shmcache bench eviction`, its models, and the rows of `shmcache bench memory`."""

import json
import lzma
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import numpy as np
import pytest
import typer
from typer.testing import CliRunner

from shmcache.cli.bench import command
from shmcache.cli.bench.memory import memory, memory_peers
from shmcache.cli.bench.traces import eviction, eviction_models, eviction_peers
from shmcache.cli.bench.traces.replay import key_of


def bench(*words: object) -> Any:
    app = typer.Typer(rich_markup_mode=None)
    command.register(app)
    return CliRunner().invoke(app, ["bench", *map(str, words)], catch_exceptions=False)


@pytest.fixture
def loop(tmp_path: Path) -> Path:
    """Ten passes over 300 keys."""
    with lzma.open(tmp_path / "loop.npy.xz", "wb") as file:
        np.save(file, np.arange(3000, dtype=np.uint32) % 300)
    return tmp_path / "loop.npy.xz"


def test_the_lru_model_evicts_the_least_recently_used_key() -> None:
    assert eviction_models.lru([1, 2, 1, 3, 1, 2], 2) == 4


@pytest.mark.parametrize(("hits", "misses"), [(1, 102), (2, 101)])
def test_two_hits_protect_a_key_from_a_scan_in_the_s3_fifo_model(hits: int, misses: int) -> None:
    assert eviction_models.s3_fifo([0] * (1 + hits) + [*range(1, 101), 0], 10) == misses


def test_the_density_model_keeps_a_part_of_a_loop() -> None:
    requests = list(range(150)) * 30
    assert eviction_models.lru(requests, 100) == len(requests)
    assert eviction_models.density(requests, 100, 400) < 0.6 * len(requests)


@pytest.mark.slow
def test_all_caches_hold_the_same_number_of_keys(loop: Path, tmp_path: Path) -> None:
    options = ("--percents", "1,50", "--json", "--plot", tmp_path / "curves.svg")
    found = json.loads(bench("eviction", loop, *options).stdout)
    points = {point["cache"]: point for point in found["points"]}
    assert points.keys() >= {"allkeys-density", "allkeys-lfu", "S3-FIFO model", "density model"}
    assert all(146 <= point["keys"] <= 154 for point in points.values())
    assert points["LRU model"]["miss_ratio"] == 1 and points["allkeys-lru"]["miss_ratio"] > 0.9
    assert "Equal numbers of keys: fewer than 10 keys" in [row["note"] for row in found["rows"]]
    assert points.keys() <= {element.text for element in ElementTree.parse(tmp_path / "curves.svg").iter()}


def test_sizes_come_from_the_trace_and_a_value_that_cannot_fit_is_a_miss(tmp_path: Path) -> None:
    (tmp_path / "sized").write_text("a 100\nb 3000000\n" * 5)
    options = ("--rows", "sizes", "--percents", 50, "--policies", "allkeys-lru", "--limit", 8, "--json")
    (point,) = json.loads(bench("eviction", tmp_path / "sized", *options).stdout)["points"]
    assert (point["miss_ratio"], point["keys"]) == (5 / 8, 1)


def test_ratios_are_those_of_the_means_and_have_targets_at_ten_percent() -> None:
    ratios = {"allkeys-density": (0.1, 0.5), "S3-FIFO model": (0.4, 0.4), "density model": (0.13, 0.49)}
    points = [
        eviction.Point("keys", trace, percent, cache, ratio, 1, None)
        for percent in (10, 25)
        for cache, both in ratios.items()
        for trace, ratio in zip("ab", both, strict=True)
    ]
    rows = [row for row in eviction.rows(points, "allkeys-density") if row.peer]
    assert [row.value for row in rows] == pytest.approx([0.75, 0.01, 0.03] * 2)
    assert [row.target for row in rows] == ["<= 1", "<= 0.005", "<= 0.01", "", "", ""]


@pytest.mark.slow
def test_peers_evict_within_their_limit(redis_server_program: str, memcached_program: str) -> None:
    """The values are large, so that few requests fill 1 MB. The most recent keys are still there."""
    keys = [key_of(number) for number in (*range(2000), *range(1950, 2000))]
    for run in (eviction_peers.redis, eviction_peers.memcached):
        misses, held = run(keys, b"%" * 1000, 1 << 20)
        assert 2000 <= misses < 2025 and 500 < held < 1500, run


@pytest.mark.parametrize(
    "option", ["--percents=0", "--percents=nan", "--percents=x", "--rows=x", "--policies=noeviction"]
)
def test_bad_options_are_refused(loop: Path, option: str) -> None:
    assert bench("eviction", loop, option).exit_code == 2


def test_memory_rows_can_be_selected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "SETTLE_S", 0)
    monkeypatch.setattr(memory, "SPREAD_S", 0.2)
    monkeypatch.setattr(memory_peers, "PEERS", ())
    cpu, delay, row = json.loads(bench("memory", "--keys", 500, "--rows", "expiry", "--json").stdout)["rows"]
    assert "core" in cpu["work"] and cpu["value"] >= 0 and delay["value"] > 0.05
    assert "expired" in row["work"] and 0 < row["value"] < 1.5
    assert bench("memory", "--rows", "x").exit_code == 2


@pytest.mark.usefixtures("redis_server_program")
def test_ordinary_collections_are_measured_beside_redis() -> None:
    rows = {row.work: row for row in memory.run(500, ("collections",))}
    assert {work.split(" of ")[0] for work in rows} == {"hash", "list", "set", "sorted set", "stream"}
    assert all(
        row.value > 0 and row.peer_value is not None for work, row in rows.items() if "TTL" not in work
    )
    assert rows["hash of 10 fields, one of 300 bytes"].value < 640
    assert rows["set of 300 integers"].value <= 8 * 300


@pytest.mark.slow
def test_stalls_by_eviction_are_measured() -> None:
    rows = memory.run(50_000, ("large", "flood", "promotion"))
    assert len(rows) == 4 and all(row.value > 0 for row in rows)


@pytest.mark.slow
@pytest.mark.usefixtures("redis_server_program", "memcached_program")
def test_the_other_memory_rows_are_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "SETTLE_S", 1)
    monkeypatch.setattr(memory, "SPREAD_S", 0.5)
    rows = memory.run(500, ("keys", "sizes", "expiry", "set", "get"))
    rows = [row for row in rows if row.peer != "Valkey"]  # Debian 12 does not have it.
    assert all(row.peer_value is not None for row in rows if not row.work.startswith("local GET"))
    assert {row.peer for row in rows} == {"", "Redis", "Memcached"}
    assert all(row.value > 0 for row in rows)
    assert all(row.value < 1 for row in rows if row.work.startswith("keys and values"))
