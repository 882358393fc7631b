"""The groups of `shmcache bench commands`, and their load generator."""

import socket
import threading
import time

import pytest

from shmcache.cli.bench.commands import groups, resp
from shmcache.cli.bench.common import load
from shmcache.cli.bench.common.contest import RunFailed
from tests.support.small_bench import bench_rows
from tests.support.tiers import scaled

WITH_MANY_WORKERS = scaled({"remote:wide", "workers:16", "workers:64"}, set())
"""They run the same code as the rows with few workers, and start slowly."""
ROWS = [name for name in groups.NAMES if ":" in name and name not in WITH_MANY_WORKERS]


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_rows_have_a_ratio_and_cpu_times(redis_server_program: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHMCACHE_WORKERS", "1")  # on a busy machine, a cross-shard write can time out
    rows = ",".join(ROWS).replace("sparse:set", "sparse")  # a group's name selects its rows
    found = bench_rows(f"commands --seconds 0.001 --rounds 1 --pipelines 1 --rows {rows}")
    measured = [row for row in found if not row["note"].startswith(("peer missing", "skipped"))]
    assert {"MULTI of 5 SETs", "BRPOP with data", "delete of 3"} <= {row["work"] for row in measured}, found
    for row in measured:
        assert row["ratio"] is not None, row
        assert (row["group"] in ("port", "router", "workers")) == (row["half_p99_us"] is not None), row
    # The CPU clock of a running process advances by scheduler ticks, so one such short row can show 0.
    for side in ("cpu_us", "peer_cpu_us"):
        times = [row[side] for row in measured if row["group"] != "contended"]
        assert min(times) >= 0 < max(times), measured


@pytest.mark.slow
def test_the_port_is_compared_with_its_peers_in_every_row(
    redis_server_program: str, memcached_program: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHMCACHE_WORKERS", "1")
    found = bench_rows("resp --keys 500 --seconds 0.001 --rounds 1 --peers redis-server,memcached")
    peers = [row["peer"] for row in found if row["ratio"] is not None]
    assert (peers.count("redis-server"), peers.count("memcached")) == (len(resp.ROWS) + 1, 7), found


def test_a_pause_counts_for_every_request_that_it_delays() -> None:
    """Only the first of 500 replies is slow, which a closed loop would leave out of its p99."""
    ours, theirs = socket.socketpair()

    def serve() -> None:
        for number in range(500):
            theirs.recv(1)
            time.sleep(0 if number else 0.1)
            theirs.sendall(b"+OK\r\n")

    with ours, theirs:
        server = threading.Thread(target=serve)
        server.start()
        result = load.drive([ours], [b"?"], lines=1, count=500, per_s=10_000)
        server.join()
        assert result.p99_us > 90_000
        theirs.sendall(b"-ERR no\r\n")
        with pytest.raises(RunFailed, match="ERR no"):
            load.drive([ours], [b"?"], lines=1, count=1)
