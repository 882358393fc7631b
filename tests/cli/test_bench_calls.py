"""`shmcache bench slowest` and `shmcache bench against`."""

import asyncio
import json
import sys

import pytest

from shmcache.cli.bench.calls.against import interval, verdict
from shmcache.cli.bench.common.samples import samples_ns
from tests.cli.test_bench_eviction import bench as bench_in_process
from tests.support import preloaded
from tests.support.tiers import scaled


def bench(*words):
    command = [sys.executable, "-m", "shmcache.cli", "bench", *words, "--json", "--seconds", "0.001"]
    return json.loads(preloaded.check_output(command))


@pytest.mark.slow
def test_every_kind_of_call_has_its_slowest():
    rows = bench("slowest", "--workers", "2", "--ways", "shm,tcp-asyncio")["rows"]
    assert all(row["value"] >= row["p50_us"] > 0 for row in rows)
    works = {row["work"] for row in rows}
    for kind in ("GET", "pipeline of 100 SETs", "PUBLISH", "Cache miss", "Cache.lock"):
        assert {f"{kind} (shm, 2 workers)", f"{kind} (tcp-asyncio, 2 workers)"} <= works


@pytest.mark.slow
def test_a_release_is_compared_with_another():
    found = bench("against", sys.executable, "--pairs", "2")
    assert [row["work"] for row in found["rows"]][:7] == [
        "SET",
        "GET",
        "Cache.set",
        "Cache.get",
        "Cache.get miss",
        "memoize hit",
        "memoize miss",
    ]
    works = {row["work"] for row in found["rows"]}
    assert {"ZADD and ZREM", "import and first hit, CPU time of a new process"} <= works
    hits = [f"memoize hit, {what}" for what in ("one int", "signed dataclass", "signed Pydantic model")]
    for work in *hits, "memoize miss", "Django, aset", "Django, whole request":
        assert {work, f"{work}, after 1 ms idle"} <= works
    assert all(row["ratio"] > 0 and "interval" in row["note"] for row in found["rows"])
    if scaled(False, True):
        for words in ["--roles"], ["--tcp", "plain"], ["--tcp", "curve"]:
            rows = bench("against", sys.executable, "--pairs", "2", *words)["rows"]
            assert len(rows) == (13 if "--tcp" in words else 6) and all(row["ratio"] > 0 for row in rows)


@pytest.mark.slow
@pytest.mark.parametrize("durability", scaled(["memory"], ["memory", "aof", "ack", "full", "large"]))
def test_pipelines_are_compared_with_another_release(durability, monkeypatch):
    # Both releases are this one. Without a prefix, their servers start as forks.
    monkeypatch.setattr("shmcache.cli.bench.calls.against._prefix", lambda _: ())
    options = "--pairs", 2, "--pipelines", durability, "--seconds", 0.001, "--json"
    rows = json.loads(bench_in_process("against", sys.executable, *options).stdout)["rows"]
    expected = {"SET (port)"} if durability == "full" else {"SET (port)", "HSET and LPUSH (shm)"}
    if durability == "large":
        expected = {"ZINCRBY, server's CPU time"}
    assert expected <= {row["work"] for row in rows if row["ratio"] > 0}


@pytest.mark.parametrize("is_async", [False, True])
def test_a_sample_has_the_whole_call_and_not_the_pause(is_async, monkeypatch):
    spent_ns = []
    monkeypatch.setattr("time.sleep", lambda seconds: spent_ns.append(round(seconds * 1e9)))

    def call():
        spent_ns.append(7)

    async def awaited():
        await asyncio.sleep(0)
        call()

    assert samples_ns(awaited if is_async else call, 0.003, 0.001, lambda: sum(spent_ns)) == [7, 7, 7]


def test_the_interval_narrows_with_more_pairs():
    low, mean, high = interval([1.1, 1 / 1.1] * 3)
    assert (low, mean, high) == pytest.approx((0.8962, 1, 1.1158), abs=1e-4)
    assert verdict(low, high).startswith("undecided")
    assert verdict(*interval([1.1, 1 / 1.1] * 30)[::2]) == "within the target"
    assert verdict(*interval([1.04, 1.05] * 3)[::2]) == "slower"
