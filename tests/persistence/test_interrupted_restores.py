"""Restores that are interrupted or taken back, and backups whose files are deleted."""

import os
import shutil

import pytest

from shmcache.errors import NotDurable
from shmcache.persistence.snapshots import snapshot_numbers
from shmcache.protocol.shm import regions
from shmcache.server.supervisor.regions import purge
from tests.lifecycles.backups import troubles, wait_saved
from tests.lifecycles.chores import moment
from tests.persistence.calls import begin_cold, execute, keeper_call
from tests.replication.pairs import digests
from tests.support import words
from tests.support.instance import running_instance, wait_until
from tests.support.object_store import CHEAP_RESTORE
from tests.support.replica_set import ReplicaSet
from tests.support.signals import stopped
from tests.support.slow_work import SlowWork
from tests.support.small_disk import small_disk

pytestmark = pytest.mark.slow
OPTIONS = {"workers": 2, "ephemeral": False, "aof": "everysec"}


def write(instance, prefix, value_bytes=10):
    """Returns the digests of all data."""
    execute(
        instance, "MSET", *(word for n in range(100) for word in (f"{prefix}{n}", os.urandom(value_bytes)))
    )
    return digests(instance)


def kill(instance):
    ReplicaSet("", {}).kill_processes(instance)


def test_an_interrupted_removal_leaves_no_emptied_shard(tmp_path, monkeypatch):
    def give_back(*descriptors, give_back=regions.give_back):
        give_back(*descriptors)
        raise KeyboardInterrupt

    with running_instance(data_dir=tmp_path, **OPTIONS) as instance:
        expected = write(instance, "a")
        assert instance.stop() == 0
        monkeypatch.setattr(regions, "give_back", give_back)
        with pytest.raises(KeyboardInterrupt):
            purge(instance.name)
        assert digests(instance.start()) == expected


@pytest.mark.parametrize("restart", [{"cold": True}, {"workers": 3}], ids=str)
def test_a_recovery_holds_before_its_snapshot_has_finished(tmp_path, restart):
    work = SlowWork(tmp_path)
    with running_instance(data_dir=tmp_path / "data", environment=work.environment, **OPTIONS) as instance:
        expected, until = write(instance, "a"), moment()
        execute(instance, "FLUSHALL")
        newest, end = write(instance, "b"), moment()
        assert instance.stop() == 0
        with work.slowed("snapshot"):
            instance.start(cold=True, until=until)
            wait_until(lambda: "not durable" in str(troubles(instance)))
            kill(instance)
        assert digests(instance.start(**{"cold": False, "until": 0} | restart)) == expected
        expected = write(instance, "c")
        assert instance.stop() == 0
        assert digests(instance.start(cold=True)) == expected
        assert instance.stop() == 0
        assert digests(instance.start(until=end)) == newest


def test_writes_are_refused_while_a_recovery_cannot_be_saved():
    options = OPTIONS | {"auto_aof_rewrite_percentage": 0}
    with small_disk(8 << 20) as disk, running_instance(data_dir=disk.folder, **options) as instance:
        write(instance, "a", 50_000)
        until = moment()
        assert instance.stop() == 0
        begin_cold(instance, until=until)
        with pytest.raises(NotDurable):
            wait_until(lambda: not execute(instance, "SET", "key", 1))
        kill(instance)


def test_moving_the_files_back_undoes_a_restore_also_without_cold(tmp_path):
    with running_instance(data_dir=tmp_path, **OPTIONS) as instance:
        saved, number = write(instance, "a"), keeper_call(instance, "save")["number"]
        newest = write(instance, "b")
        assert instance.stop() == 0
        assert not words.shmcache("snapshot", "restore", number, "--data-dir", tmp_path).returncode
        before = set(tmp_path.glob("*/*"))
        assert digests(instance.start()) == saved
        assert instance.stop() == 0
        for path in set(tmp_path.glob("*/*")) - before:
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        shutil.copytree(next(tmp_path.glob("aside/*")), tmp_path, dirs_exist_ok=True)
        assert digests(instance.start()) == newest


@pytest.mark.parametrize(("pattern", "stops"), [("*", False), ("log/*", True), ("snapshots/*/*1.snap", True)])
def test_deleted_data_files_are_replaced(tmp_path, pattern, stops):
    with running_instance(data_dir=tmp_path, **OPTIONS) as instance:
        write(instance, "a")
        keeper_call(instance, "save")
        expected = write(instance, "b")
        with stopped(instance.child_pid("keeper")):
            for path in list(tmp_path.glob(pattern)):
                if path.suffix == ".snap":
                    os.truncate(path, 100)
                else:
                    shutil.rmtree(path) if path.is_dir() else path.unlink()
        if stops:
            assert instance.stop() == 0
        else:
            wait_until(lambda: snapshot_numbers(tmp_path))
            kill(instance)
        assert digests(instance.start(cold=True)) == expected


def test_an_emptied_archive_is_filled_again(tmp_path):
    url = f"file://{tmp_path}/archive"
    with running_instance(
        data_dir=tmp_path / "data", archive=url, archive_every="100ms", **OPTIONS
    ) as instance:

        def is_archived():
            return list(tmp_path.glob("archive/snapshots/*/manifest.json"))

        expected = write(instance, "a")
        keeper_call(instance, "save")
        wait_until(is_archived)
        wait_saved(instance)
        with stopped(instance.child_pid("keeper")):
            for path in list(tmp_path.glob("archive/*")):
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        wait_until(is_archived, 60)
    with running_instance(data_dir=tmp_path / "new", restore=url, environment=CHEAP_RESTORE) as restored:
        assert digests(restored) == expected
