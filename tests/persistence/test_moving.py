"""Elements that clients move between shards while every process is killed: a start from the files finds each of them once."""

import contextlib
import os
import random
import shutil
import signal
import time
from pathlib import Path
from typing import Any

import pytest

import shmcache
from tests.persistence.calls import keeper_call
from tests.support.disk_lives import Shards, read_back
from tests.support.instance import RunningInstance, remove_objects, running_instance, wait_until
from tests.support.movers import Movers
from tests.support.signals import suspend
from tests.support.tiers import scaled

COPIES = scaled(30, 60)


def kill_everything(instance: RunningInstance, chance: random.Random) -> None:
    """`kill -9`, the processes in any order."""
    pids = instance.child_pids()
    for pid in chance.sample(pids, len(pids)):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
        time.sleep(chance.choice((0.0, 0.0, 0.001)))
    instance.kill()


@pytest.mark.slow
@pytest.mark.parametrize("aof", ["always", "everysec"])
def test_what_is_moved_between_shards_is_on_the_disk_once(tmp_path: Path, aof: str) -> None:
    chance = random.Random(aof)
    options = {"data_dir": str(tmp_path / "data"), "aof": aof, "aof_segment_size": "256KB", "snapshot_every": "500ms", "snapshot_keep": 2}
    with running_instance(workers=3, policy="noeviction", ephemeral=False, **options) as instance, Movers(instance.url) as movers:
        # With `everysec`, a kill may lose even the initial elements.
        keeper_call(instance, "sync")
        for workers in scaled((3, 2), (3, 2, 3)):
            before = movers.moves
            time.sleep(chance.uniform(0.8, 1.6))
            wait_until(lambda before=before: movers.moves > before, 60, "a move")
            with contextlib.suppress(ProcessLookupError):
                # A worker's successor is not there yet when the rest goes.
                os.kill(instance.worker_pid(chance.randrange(len(instance.snapshot().shards))), signal.SIGKILL)
            kill_everything(instance, chance)
            remove_objects(instance.name)
            instance.start(workers=workers)
            with movers.paused(), shmcache.connect(instance.url, timeout=20) as client:
                movers.check(client, has_acknowledged=aof == "always")


class ReadBack:
    """What a start from a folder finds, asked as a client is."""

    def __init__(self, folder: Path) -> None:
        self._shards = Shards(3)
        read_back(folder, self._shards)

    def _command(self, *words: str | int) -> Any:
        return self._shards.owners[self._shards.shard_of(str(words[1]))].command(*words)

    def lrange(self, name: str, first: int, last: int) -> Any:
        return self._command("LRANGE", name, first, last)

    def sismember(self, name: str, member: str) -> Any:
        return self._command("SISMEMBER", name, member)

    def mget(self, names: list[str]) -> list[Any]:
        return [self._command("GET", name) for name in names]

    def close(self) -> None:
        self._shards.close()


@pytest.mark.slow
def test_at_no_moment_do_the_files_have_a_part_of_it(tmp_path: Path) -> None:
    """Copies of the folder, taken while the keeper stands still somewhere."""
    options = {"data_dir": str(tmp_path / "data"), "aof": "always", "aof_segment_size": "256KB", "snapshot_every": "500ms", "snapshot_keep": 2}
    with running_instance(workers=3, policy="noeviction", **options) as instance, Movers(instance.url) as movers:
        for number in range(COPIES):
            time.sleep(0.01)
            keeper, copy = instance.child_pid("keeper"), tmp_path / f"copy{number}"
            suspend(keeper)
            try:
                shutil.copytree(tmp_path / "data", copy)
            finally:
                os.kill(keeper, signal.SIGCONT)
            with contextlib.closing(ReadBack(copy)) as found:
                movers.check(found, has_acknowledged=False)
            shutil.rmtree(copy)
