"""`shmcache bench bulk`, scaled down."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

import shmcache
from shmcache.cli.bench.bulk import operations, projection
from shmcache.cli.bench.bulk.measuring import Measured
from shmcache.cli.bench.bulk.operations import Cost
from shmcache.cli.bench.bulk.rows import Comparison
from shmcache.cli.bench.bulk.usage import Cpu
from shmcache.cli.bench.common.dataset import GB, KINDS, Dataset, WrongData
from shmcache.cli.bench.common.launcher import free_port, wait_for
from shmcache.cli.bench.common.temporary import instance
from shmcache.cli.snapshot.checking import size_of
from tests.cli.test_bench_eviction import bench
from tests.support.tiers import scaled


@pytest.mark.parametrize("kind", KINDS)
def test_values_have_their_size_and_never_repeat(kind: str) -> None:
    size = 64 if kind.startswith("64") else 990
    rows = [row.tobytes() for batch in Dataset(KINDS[kind], 2500).commands() for row in batch]
    values = {row[-2 - size : -2] for row in rows if b"\r\n$%d\r\n" % size in row}
    assert len(values) == len(rows) == 2500
    assert b"key:000000002499" in rows[-1]
    assert kind.endswith("random") or all(json.loads(value)["id"] for value in values)


@pytest.mark.slow
def test_the_check_finds_a_missing_key_and_a_wrong_value() -> None:
    data, port = Dataset(KINDS["1k-random"], 2500), free_port()
    with instance(workers=1, resp=port) as name, shmcache.Client(f"shm://{name}") as client:
        data.fill(port)
        data.check(client, "it")
        client.set(last := max(data.sample), "other")
        with pytest.raises(WrongData, match="wrong value"):
            data.check(client, "it")
        client.delete(last)
        with pytest.raises(WrongData, match="2,499 keys instead of 2,500"):
            data.check(client, "it")


def test_the_projection_takes_the_slower_end_and_names_each_bound() -> None:
    cost = Cost(1, (Cpu(1, 32, 0), Cpu(0.5, 32, 128)), 2_500_000_000)
    assert projection.bounds(cost, 2, is_sync=True) == {"CPU": 3.5 * 128, "a 10 Gbit/s link": 256}
    assert projection.bounds(cost, 2, is_sync=False)["a 1 GB/s disk"] == 320
    assert [projection.serial_share(speedup) for speedup in (0.9, 1.6, 2.1)] == [1, 0.25, 0]


def test_a_row_compares_with_the_faster_peer_and_says_which_did_not_fit() -> None:
    def measured(title: str, seconds: float, cpu_s: float) -> Measured:
        return Measured(title, GB, 1, {"sync": Cost(seconds, (Cpu(cpu_s), Cpu(cpu_s)), GB, (0, 0))})

    peers = [measured("A", 4, 8), measured("B", 5, 3), Measured("C", absence="no room")]
    comparison = Comparison(
        Dataset.of_size("?" * 24, 2), measured("we", 2, 1), peers, measured("we", 0.25, 1)
    )
    rows = {row.work: row for row in comparison.rows(["sync"])}
    cpu, wall = rows["full sync, CPU time"], rows["full sync, time"]
    assert (cpu.value, cpu.peer, cpu.ratio) == (1, "B", 3)
    assert (wall.peer, wall.ratio, wall.note) == ("A", 2, "0.50 of the peer's; B: 5; C: no room")
    assert rows["full sync, time / that for a tenth"].value == 8
    assert "bound by CPU; a 10 Gbit/s link: 1.83 minutes" in rows["full sync, 256 GB with 64 workers"].note


@pytest.mark.parametrize(
    "words", ["--kinds 2k", "--rows growth", "--peers x", "--gb 0", "--gb nan", "--gb 99999"]
)
def test_bad_options_are_refused(words: str) -> None:
    assert bench("bulk", *words.split()).exit_code == 2


@pytest.mark.slow
def test_every_row_is_measured(
    redis_server_program: str, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operations, "CALM_S", 0.05)
    monkeypatch.setattr(operations, "EMPTY_STARTS", 1)
    folder = tmp_path_factory.mktemp("b")
    words = "--gb 0.002 --kinds 64-json --peers redis --rows snapshot,restore,aof,sync,latency,shards --json"
    done = bench("bulk", *words.split(), "--folder", folder)
    rows = json.loads(done.stdout)["rows"]
    assert len(rows) == 1 + 4 * 4 + 2 + 3 + 1
    assert all(row["value"] is not None for row in rows)
    assert sum(row["peer"] == "Redis" and row["ratio"] > 0 for row in rows) == 1 + 4 * 2 + 3
    assert not list(folder.iterdir()) and not list(Path("/dev/shm").glob(f"shmcache.bench-{os.getpid()}-*"))


@pytest.mark.slow
@pytest.mark.parametrize("number", scaled([signal.SIGTERM], [signal.SIGINT, signal.SIGTERM]))
def test_an_interrupt_leaves_nothing(tmp_path: Path, number: signal.Signals) -> None:
    def has_aof() -> bool:
        # Unlike rglob and stat, these ignore what the benchmark removes meanwhile.
        paths = (Path(parent, name) for parent, _, names in os.walk(tmp_path) for name in names)
        return any(path.suffix == ".aof" and size_of(path) > 10**5 for path in paths)

    words = f"-m shmcache.cli bench bulk --gb 0.2 --folder {tmp_path}"
    with subprocess.Popen([sys.executable, *words.split()]) as process:
        wait_for("the AOF", has_aof)
        servers = psutil.Process(process.pid).children(recursive=True)
        process.send_signal(number)
    assert process.returncode == 130
    assert not [one for one in servers if one.is_running() and one.status() != psutil.STATUS_ZOMBIE]
    assert not list(tmp_path.iterdir()) and not list(Path("/dev/shm").glob(f"shmcache.bench-{process.pid}-*"))
