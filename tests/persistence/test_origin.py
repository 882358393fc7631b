"""A start between data in /dev/shm and data in a folder: what somebody has put there wins, and nothing is thrown away for an empty folder."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import shmcache
from shmcache.persistence.snapshots import read_manifest, snapshot_numbers
from tests.persistence.calls import keeper_call
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.signals import stopped
from tests.support.words import shmcache as command


def put(instance: RunningInstance, value: str) -> None:
    with shmcache.connect(instance.url) as client:
        client.set("k", value)


def got(instance: RunningInstance) -> bytes | None:
    with shmcache.connect(instance.url) as client:
        return client.get("k")


@pytest.fixture(params=["off", "everysec"])
def kept(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[RunningInstance]:
    """Stopped, warm, with k=old in snapshot 1 and k=new since."""
    with running_instance(data_dir=str(tmp_path / "data"), aof=request.param, ephemeral=False) as instance:
        put(instance, "old")
        keeper_call(instance, "save")
        put(instance, "new")
        instance.stop()
        yield instance


@pytest.mark.slow
def test_restored_snapshot(kept: RunningInstance) -> None:
    """`snapshot restore` and a plain start; from then on it is warm again."""
    done = command("snapshot", "restore", "1", "--data-dir", kept.options["data_dir"])
    assert done.returncode == 0, done.stderr
    kept.start()
    assert got(kept) == b"old"
    put(kept, "later")
    kept.stop()
    kept.start()
    assert "warm" in kept.ready_line
    assert got(kept) == b"later"


@pytest.mark.slow
def test_earlier_moment(kept: RunningInstance) -> None:
    """What `--until` left out does not come back at the next cold start, also without an append-only file."""
    keeper_call(kept.start(), "save")
    kept.stop()
    until = read_manifest(Path(kept.options["data_dir"]), 1).ended_ms / 1000
    kept.start(cold=True, until=f"{until:.3f}")
    assert got(kept) == b"old"
    wait_until(lambda: 3 in snapshot_numbers(Path(kept.options["data_dir"])), what="it is saved by itself")
    kept.stop()
    del kept.options["until"]
    kept.start()
    assert got(kept) == b"old"


@pytest.mark.slow
def test_folder_from_a_copy(kept: RunningInstance, tmp_path: Path) -> None:
    """A copy of an earlier day in place of the folder is read; a copy of the very state that is in memory, anywhere, is warm."""
    folder, copy = Path(kept.options["data_dir"]), tmp_path / "copy"
    shutil.copytree(folder, copy)
    kept.start(data_dir=str(copy))
    assert "warm" in kept.ready_line
    assert got(kept) == b"new"
    put(kept, "newer")
    kept.stop()
    kept.start(data_dir=str(folder))
    assert "warm" not in kept.ready_line
    assert got(kept) == (b"old" if kept.options["aof"] == "off" else b"new")


@pytest.mark.slow
def test_copy_made_while_it_ran(kept: RunningInstance, tmp_path: Path) -> None:
    """It is older than the memory, too."""
    folder, copy = Path(kept.options["data_dir"]), tmp_path / "copy"
    kept.start()
    keeper_call(kept, "save")
    with stopped(kept.child_pid("keeper")):
        shutil.copytree(folder, copy)
    put(kept, "newer")
    kept.stop()
    shutil.rmtree(folder)
    copy.rename(folder)
    kept.start()
    assert got(kept) == b"new"


@pytest.mark.slow_after_first
def test_folder_that_was_emptied(kept: RunningInstance) -> None:
    """A disk that is missing costs nothing: the memory is kept, and saved."""
    shutil.rmtree(kept.options["data_dir"])
    kept.start()
    assert got(kept) == b"new"
    assert "the data directory is empty" in kept.log()


@pytest.mark.slow
def test_run_without_a_folder_in_between(kept: RunningInstance) -> None:
    """Its writes are not lost."""
    folder, aof = kept.options.pop("data_dir"), kept.options.pop("aof")
    kept.start()
    put(kept, "between")
    kept.stop()
    kept.start(data_dir=folder, aof=aof)
    assert got(kept) == b"between"
