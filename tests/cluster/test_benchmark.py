"""The cluster benchmarks measure every row, and leave nothing behind."""

import json
import os
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from shmcache.cli.bench import report
from shmcache.cli.bench.cluster import acknowledged, relay_load, sets
from tests.support import preloaded
from tests.support.tiers import scaled
from tests.support.words import in_process

ROOT = Path(__file__).resolve().parents[2]
LIGHT_FAILOVER_BENCH = """
import sys
from functools import partial
from shmcache.cli.app import run
from shmcache.cli.bench.cluster import failover
from tests.support import preloaded

preloaded.use_in_benchmarks()
failover._PROBE_PAUSE_S *= 8
failover.in_turns = partial(failover.in_turns, seconds=0.2)
failover.shmcache_cluster = partial(failover.shmcache_cluster, workers=1)
run(sys.argv[1:])
"""
"""The command line, with fewer writes and workers, and shorter measurements."""


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_every_row_is_measured(redis_server_program):
    program = scaled(("-c", LIGHT_FAILOVER_BENCH), ("-m", "shmcache.cli"))
    command = [sys.executable, *program, "bench", "failover", "--rounds", "1", "--json"]
    with preloaded.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as process:
        rows = {row["work"]: row for row in json.load(process.stdout)["rows"] if row["value"] is not None}
    assert process.returncode == 0
    assert rows["first write after the primary's death, median"]["peer_value"] > 0
    for work in ("planned failover", "restart of each node in turn"):
        assert rows[f"{work}: longest pause, slowest"]["note"] == "0 failed calls, 0 syncs"
    assert {"local GET", "local SET", "the primary's agent"} <= rows.keys()
    assert not list(Path("/dev/shm").glob(f"shmcache.bench-{process.pid}-*"))


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_every_row_of_several_sets_is_measured(capsys, monkeypatch):
    monkeypatch.setattr(sets, "SETS", scaled((2,), sets.SETS))
    monkeypatch.setattr(sets, "in_turns", partial(sets.in_turns, seconds=scaled(0.2, 1.0)))
    done = in_process(capsys, "bench", "sets", "--rounds", 2, "--requests", 16, "--json")
    assert done.returncode == 0, done
    assert [row["ratio"] > 0 for row in json.loads(done.stdout)["rows"]] == [True] * scaled(4, 6)
    assert not list(Path("/dev/shm").glob(f"shmcache.bench-{os.getpid()}[!0-9]*"))


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_the_control_plane_recovers_and_polls_are_smaller_than_full_reads():
    words = "-m shmcache.cli bench control-plane --sets 4 --seconds 2 --json"
    output = preloaded.run([sys.executable, *words.split()], stdout=subprocess.PIPE, check=True).stdout
    rows = {row["work"]: row["value"] for row in json.loads(output)["rows"]}
    assert 0 < rows["recovery: all new primaries are in etcd"] <= rows["recovery: all agents know them"]
    assert 0 < rows["one poll: reply"] < rows["one full read: reply"] / 2
    assert rows["steady state: requests"] > 0


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_move_is_measured_and_a_missing_peer_is_named():
    words = "-m shmcache.cli bench moves --keys 2000 --replicas 0 --rounds 1 --json"
    with preloaded.Popen([sys.executable, *words.split()], stdout=subprocess.PIPE) as process:
        move, slowest, *absent = json.load(process.stdout)["rows"]
    assert process.returncode == 0
    assert move["value"] > 0
    assert slowest["note"].startswith("0 failed calls")
    assert move["ratio"] or absent[0]["note"].startswith("peer missing: valkey-server")
    assert not list(Path("/dev/shm").glob(f"shmcache.bench-{process.pid}[!0-9]*"))


@pytest.mark.slow
def test_acknowledged_writes_are_measured_for_a_pair_and_a_cluster(redis_server_program, monkeypatch):
    patient_cluster = partial(acknowledged.shmcache_cluster, failover_after="6s")
    monkeypatch.setattr(acknowledged, "shmcache_cluster", patient_cluster)
    rows = [row for row in acknowledged.run(5) if row.peer.startswith("redis-server")]
    assert [row.ratio > 0 and row.p99_us >= row.value for row in rows] == [True] * 9
    assert {row.group for row in rows} <= report.GROUPS.keys()


@pytest.mark.slow
def test_the_relays_are_measured_under_load(redis_server_program):
    assert [0 < row.value <= row.cpu_us and row.ratio > 0 for row in relay_load.run(300)] == [True] * 2
