"""`shmcache bench host`, scaled down."""

import json
import subprocess
import sys

import pytest

from shmcache.cli.bench.host import idle, projection
from tests.cli.test_bench_eviction import bench
from tests.support.tiers import scaled


def test_the_projection_follows_the_line_and_never_falls():
    assert projection.project((1, 5), (10, 23)) == 3 + 2 * 256
    assert projection.project((1, 0.6), (10, 0.5)) == 0.5


def test_the_sizes_must_differ():
    assert bench("host", "--small-gb", 2, "--large-gb", 2).exit_code == 2


@pytest.mark.slow
def test_every_row_is_measured(monkeypatch):
    monkeypatch.setattr(idle, "SETTLE_S", 0)
    monkeypatch.setattr(idle, "SECONDS", 1)
    monkeypatch.setattr(projection, "_RESTARTS", scaled(1, projection._RESTARTS))
    done = bench("host", "--workers", 2, "--small-gb", 0.001, "--large-gb", 0.01, "--json")
    rows = {row["work"]: row for row in json.loads(done.stdout)["rows"]}
    assert len(rows) == 4 + 5 * 3
    assert all(row["value"] > 0 for work, row in rows.items() if "0.001 GB" not in work)
    assert "keeper" in rows["idle, 2 workers, aof"]["note"]


@pytest.mark.slow
def test_the_rows_with_load_and_clients_are_measured(redis_server_program):
    program = """
from shmcache.cli.bench.host import clients, host_command, stages
from tests.support import preloaded
from tests.support.tiers import scaled
preloaded.use_in_benchmarks()
stages.SECONDS, clients.CLIENTS, clients.WRITERS = 0.01, 3, 2
clients._BURSTS = 10
host_command.host("stages,clients,growth", workers=2, small_gb=0.001, as_json=True)
"""
    rows = {
        row["work"]: row
        for row in json.loads(subprocess.check_output([sys.executable, "-P", "-c", program]))["rows"]
    }
    assert len(rows) == 16 and all(
        row["value"] is not None or "peer missing" in row["note"] for row in rows.values()
    ), rows
    assert "1.0 locks" in rows["CPU time of MSET of 10"]["note"]
