"""A restore finds the backup that has the requested state, or names the times that the files cover."""

import shutil
import time
from contextlib import closing
from pathlib import Path

import pytest

import shmcache
from shmcache.cli.snapshot.command import restore
from shmcache.config import load
from shmcache.errors import ConfigError
from shmcache.persistence.archive import Archive
from shmcache.persistence.archive_layout import history_at
from shmcache.persistence.fetching import Fetching
from shmcache.persistence.files import OS_FILES
from shmcache.persistence.recovery import prepare_folder
from shmcache.persistence.segments import segment_path
from shmcache.persistence.snapshots import remove_snapshot, snapshot_numbers
from tests.lifecycles.backups import wait_saved
from tests.lifecycles.chores import moment
from tests.persistence.calls import execute, keeper_call, refusal
from tests.persistence.test_archive_fixture import FIXTURE
from tests.persistence.test_archive_replica import copies
from tests.persistence.test_restores import named_times
from tests.replication.pairs import primary, replica, wait_caught_up, wait_equal
from tests.support.disk_lives import Life, NoLog
from tests.support.instance import running_instance, wait_until


@pytest.fixture
def folder(tmp_path):
    prepare_folder(tmp_path / "data")
    return tmp_path / "data"


def run(folder, *steps):
    """From a cold start to a graceful stop. Returns the steps' results."""
    with closing(Life(folder, 1, "always", 1)) as life:
        results = []
        for step in steps:
            results.append(step(life))
            life.settle()
        life.stop()
    return results


def now(_):
    return moment()


def from_disk(folder, until):
    restore(folder, until=until)


def from_archive(folder, until):
    """An archive has the names of a data directory."""
    prepare_folder(new := folder.with_name(str(time.time_ns())))
    until_ms = load({"until": until}, environ={}).persistence.until
    Fetching(folder.as_uri(), new, OS_FILES, NoLog(), until_ms).run()
    return new


def check_refused(folder, until, times, ways=(from_disk, from_archive)):
    for way in ways:
        with pytest.raises(ConfigError, match="do not cover that time") as refused:
            way(folder, until)
        named = named_times(str(refused.value))
        assert len(named) == times
        for covered in named:
            way(folder, covered)


@pytest.mark.parametrize("later", [[], [Life.full_sync], [Life.write, Life.full_sync]], ids=len)
def test_a_time_at_which_a_replica_was_off(folder, later):
    """Before its sync, it may write by itself, as when keys expire."""
    run(folder, Life.full_sync, Life.write)
    until = moment()
    run(folder, *later)
    check_refused(folder, until, 2 if later else 1)


def test_a_time_at_which_a_replica_was_cut_off(folder):
    *_, until, _ = run(folder, Life.full_sync, Life.write, now, Life.full_sync)
    check_refused(folder, until, 2)


def test_a_time_whose_large_value_the_keeper_has_missed(folder):
    def overwrite(life):
        times = [moment()]
        for version in b"12":
            life.command("MSET", "small", version, "large", bytes([version]) * 50_000)
            times.append(moment())
        life.write()
        return times

    before, between, after = run(folder, Life.write, overwrite)[-1]
    for way in from_disk, from_archive:
        with pytest.raises(ConfigError, match="lacks a large value") as refused:
            way(folder, between)
        first, second = named_times(str(refused.value))
        for covered in before, first, second, after:
            way(folder, covered)
    with closing(Life(folder, 1, "always", 1)) as life:
        assert life.shards.owners[0].command("GET", "large") == b"2" * 50_000


def test_the_stored_fixture_of_such_a_time(tmp_path):
    fixture = Path(__file__).parents[1] / "fixtures/persistence/gaps-1"
    prepare_folder(folder := shutil.copytree(fixture / "data", tmp_path / "data"))
    with pytest.raises(ConfigError, match="lacks a large value"):
        from_disk(folder, (fixture / "until.txt").read_text().strip())
    with closing(Life(folder, 1, "always", 1)) as life:
        assert life.shards.owners[0].command("MGET", "small", "large") == [b"2", b"2" * 20_000]


def test_an_idle_replica_covers_the_time_until_its_stop(folder):
    from_disk(folder, run(folder, Life.full_sync, Life.write, now)[-1])


def test_a_primary_covers_its_downtime(folder):
    run(folder, Life.save, Life.write)
    until = moment()
    run(folder)
    from_disk(folder, until)


def test_a_primary_covers_the_idle_time_before_it_became_a_replica(folder):
    *_, until, _ = run(folder, Life.save, Life.write, now, Life.full_sync)
    from_disk(folder, until)


def test_a_time_whose_segment_was_never_uploaded(folder):
    run(folder, Life.save, Life.write)
    until, *_ = run(folder, now, Life.write, Life.save)
    segment_path(folder, 3).unlink()
    check_refused(folder, until, 2, [from_archive])


def test_retention_in_the_archive_during_a_restore(folder, monkeypatch):
    *_, until = run(folder, Life.save, Life.write, Life.save, now)
    read = Archive.read

    def retire_and_read(*arguments):
        if 1 in snapshot_numbers(folder):
            remove_snapshot(OS_FILES, folder, 1)
        return read(*arguments)

    monkeypatch.setattr(Archive, "read", retire_and_read)
    assert snapshot_numbers(from_archive(folder, until)) == [2]


@pytest.mark.slow
@pytest.mark.parametrize("aof", ["always", "off"])
def test_a_real_replica_that_was_off_and_synced_later(folder, aof):
    """The sync brings no record of the last deletion."""
    options = {"data_dir": folder, "aof": aof, "ephemeral": False, "snapshot_keep": 9}
    with primary(log_size="64KB") as one, replica(one, **options) as two:
        execute(one, "SET", "key", "old")
        wait_equal(one, two)
        keeper_call(two, "save")
        two.stop()
        with shmcache.connect(one.url, timeout=60) as client:
            for _ in range(400):
                client.set("key", bytes(900))
            client.set("missed", 1)
            until = moment()
            client.delete("missed")
        two.start()
        wait_until(lambda: copies(two), 60, "the full sync")
        wait_caught_up(two)
        keeper_call(two, "save")
        two.stop()
        check_refused(folder, until, 2, [from_disk])
        assert "do not cover that time" in refusal(two, replica_of=None, cold=True, until=until)


def expired(tmp_path, *names) -> Path:
    archive = shutil.copytree(FIXTURE / "archive", tmp_path / "archive")
    for name in names:
        shutil.rmtree(archive / name)
    return archive


def test_a_marker_that_expires_before_the_earlier_history(tmp_path):
    both = FIXTURE / "archive", expired(tmp_path, "complete")
    assert len({history_at(Archive(path.as_uri(), retries=0)) for path in both}) == 1


def test_a_time_whose_history_has_expired(tmp_path):
    with pytest.raises(ConfigError, match="that time"):
        from_archive(expired(tmp_path, "log", "snapshots"), (FIXTURE / "until.txt").read_text().strip())


@pytest.mark.slow
def test_a_bucket_rule_has_deleted_all_before_the_newest_snapshot(tmp_path, folder):
    url = expired(tmp_path, "complete", "log", "snapshots").as_uri()
    # Only the name of the fixture's writer may take its archive over.
    with running_instance(
        name="tecb5c3c9ed", data_dir=folder, restore=url, archive=url, aof="always"
    ) as node:
        assert execute(node, "MGET", "snapshot", "log") == [b"second", b"second"]
        wait_saved(node)
    assert not (tmp_path / "archive/log").exists()
