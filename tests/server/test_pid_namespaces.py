"""Containers that share /dev/shm have process numbers of their own."""

import contextlib
import os
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

import shmcache
from shmcache._engine import LogTailer
from shmcache.errors import InstanceNotFound, Unavailable
from shmcache.server import stop
from shmcache.server.supervisor import regions
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.owners import root_or_skip

INSIDE = 'echo $((%d - 1)) > /proc/sys/kernel/ns_last_pid; "$@" & wait'


@pytest.fixture(autouse=True)
def root():
    root_or_skip("PID namespaces")


@contextlib.contextmanager
def elsewhere(number: int, folder: Path) -> Iterator[RunningInstance]:
    """An instance whose supervisor has this number, in a namespace of its own."""
    prefix = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child", "sh", "-c", INSIDE % number, "sh"]
    with running_instance(prefix=prefix, data_dir=str(folder), aof="everysec") as instance:
        assert instance.snapshot().supervisor_pid == number
        yield instance
        with contextlib.suppress(InstanceNotFound):
            stop(instance.name)


def test_stop_from_another_namespace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """By its socket; without that, it is said where it runs. Who has its number here is not signalled."""
    with subprocess.Popen(["sleep", "300"]) as innocent, elsewhere(innocent.pid, tmp_path) as instance:
        with monkeypatch.context() as patch:
            patch.setattr("shmcache.server.supervisor.stop.socket_folder", lambda _: tmp_path / "not shared")
            with pytest.raises(Unavailable, match="another container"):
                stop(instance.name)
        assert stop(instance.name) == innocent.pid
        assert not regions.supervisor_alive(instance.name)
        assert innocent.poll() is None
        innocent.kill()


@pytest.mark.slow
def test_the_first_process_leaves_no_zombies() -> None:
    prefix = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child", "sh", "-c", 'sleep 300 & exec "$@"', "sh"]
    with running_instance(prefix=prefix) as instance:
        (orphan,) = (each for each in psutil.Process(instance.pid).children(recursive=True) if each.name() == "sleep")
        orphan.kill()
        wait_until(lambda: not orphan.is_running(), 30, "it is collected")
        assert stop(instance.name) == 1


def holders(region: Path, at: int, places: int) -> dict[int, int]:
    """Place -> process number, of a table in a region (docs/internals/memory.md) with 64 bytes for each."""
    with region.open("rb") as file:
        file.seek(at)
        numbers = [number for number, *_ in struct.iter_unpack("<Q56x", file.read(64 * places))]
    return {place: number for place, number in enumerate(numbers) if number}


@pytest.mark.slow
def test_places_in_tables(tmp_path: Path) -> None:
    """Who reads a log or the data here takes no place of somebody there, whose number nobody has here."""
    unused = int(Path("/proc/sys/kernel/pid_max").read_text()) - 1_000
    with elsewhere(unused, tmp_path) as instance:
        log, hints = (Path(f"/dev/shm/shmcache.{instance.name}.0.{kind}") for kind in ("log", "hints"))
        readers, clients = holders(log, 1024, 32), holders(hints, 4096, 1024)
        assert readers
        assert clients
        with log.open("r+b") as file, shmcache.connect(instance.url) as client:
            client.get("k")
            mine = LogTailer(file.fileno(), "mine")
            assert holders(log, 1024, 32) == readers | {len(readers): os.getpid()}
            # The router may take its place only now.
            now = holders(hints, 4096, 1024)
            assert now.items() >= clients.items()
            assert list(now.values()).count(os.getpid()) == 1
            mine.close()
        assert holders(log, 1024, 32) == readers
