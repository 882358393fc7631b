"""A restore gives the requested state, or refuses and changes nothing. A failing backup says so."""

import os
import re
import shutil
import time

import psutil
import pytest
import redis

from shmcache.cli.doctor.instance_checks import check_backups
from shmcache.observation.backups import backup_troubles
from tests.lifecycles.backups import troubles, wait_saved
from tests.lifecycles.chores import moment
from tests.persistence.calls import begin_cold, execute, keeper_call, refusal
from tests.support import words
from tests.support.instance import instance_folder, running_instance, wait_until
from tests.support.object_store import CHEAP_RESTORE
from tests.support.owners import root_or_skip
from tests.support.replica_set import is_alive
from tests.support.signals import stopped
from tests.support.slow_work import SlowWork

pytestmark = pytest.mark.slow


def put(instance, value):
    execute(instance, "SET", "key", value)


def got(instance):
    return execute(instance, "GET", "key")


def named_times(text):
    return re.findall(r"--until ([\d-]+T[\d:.]+Z)", text)[:2]


@pytest.fixture
def node(tmp_path):
    """It is not started yet. Its memory ends with each stop."""
    archive = {"archive": f"file://{tmp_path}/archive", "archive_every": "100ms"}
    with instance_folder(data_dir=tmp_path / "data", aof="everysec", **archive) as instance:
        yield instance


def stop(node):
    wait_saved(node)
    assert node.stop() == 0


def restored(node, **options):
    with instance_folder(restore=node.options["archive"], environment=CHEAP_RESTORE, **options) as other:
        return got(other.start(data_dir=other.folder / "data"))


def test_a_time_between_two_snapshots_is_refused_and_the_named_ones_work(tmp_path):
    with running_instance(data_dir=tmp_path) as instance:
        put(instance, "first")
        keeper_call(instance, "save")
        put(instance, "never saved")
        between = moment()
        put(instance, "second")
        keeper_call(instance, "save")
        instance.stop()
        times = named_times(refusal(instance, until=between))
        for until, expected in zip(times, (b"first", b"second"), strict=True):
            assert got(instance.start(until=until)) == expected
            instance.stop()


def test_a_time_outside_the_archive_is_refused_and_fetches_nothing(node, tmp_path):
    early = moment()
    put(node.start(), "only")
    stop(node)
    options = {"restore": node.options["archive"], "data_dir": tmp_path / "new"}
    assert "begins after that time" in refusal(node, **options, until=early)
    end, *_ = named_times(refusal(node, **options, until=moment()))
    assert not list(options["data_dir"].rglob("*.aof"))
    assert got(node.start(**options, until=end)) == b"only"


def test_a_gap_is_reported_and_no_time_in_it_is_recovered(tmp_path):
    work = SlowWork(tmp_path)
    options = {"aof": "everysec", "log_size": "1MB", "resp": "127.0.0.1:0", "environment": work.environment}
    with running_instance(data_dir=tmp_path / "data", **options) as instance:
        put(instance, "before")
        keeper_call(instance, "sync")
        with work.slowed("snapshot"), redis.Redis(port=instance.resp_port, socket_timeout=60) as client:
            with stopped(instance.child_pid("keeper")):
                for _ in range(64):
                    client.set("key", bytes(32 << 10))
                within = moment()
            wait_until(lambda: "has a gap" in str(troubles(instance)))
            wait_until(lambda: client.info("persistence")["aof_last_write_status"] == "err")
            assert next(check_backups(instance.name, keeper_call(instance, "status"))).level == "fail"
            children = psutil.Process(instance.pid).children()
            instance.kill()
            wait_until(lambda: not any(map(is_alive, children)))
        assert "do not cover that time" in refusal(instance, until=within)
        begin_cold(instance)
        assert (got(instance), "INCOMPLETE" in instance.ready_line) == (b"before", True)


def test_a_save_has_the_writes_that_the_running_snapshot_has_missed(tmp_path):
    work = SlowWork(tmp_path)
    with running_instance(data_dir=tmp_path / "data", environment=work.environment) as instance:
        with work.slowed("manifest", 1000):
            keeper_call(instance, "save", wait=False)
            time.sleep(0.3)
            put(instance, "late")
            keeper_call(instance, "save")
        instance.stop()
        assert got(instance.start()) == b"late"


def test_a_new_disk_begins_a_history_that_counts_once_it_has_keys(node):
    put(node.start(), "old host")
    then = moment()
    put(node, "old host")
    stop(node)
    shutil.rmtree(node.options["data_dir"])
    keeper_call(node.start(), "save")
    stop(node)
    assert restored(node) == b"old host"
    put(node.start(), "new host")
    wait_saved(node)
    assert (restored(node), restored(node, until=then)) == (b"new host", b"old host")
    assert len(list(node.options["data_dir"].parent.glob("archive/histories/*"))) == 1


def test_a_new_node_starts_with_restore_unless_the_archive_is_unreachable(node, tmp_path):
    node.options["restore"] = node.options["archive"]
    assert "no such directory" in refusal(node)
    (tmp_path / "archive").mkdir()
    put(node.start(), "kept")
    stop(node)
    shutil.rmtree(node.options["data_dir"])
    assert got(node.start()) == b"kept"
    wait_saved(node)
    assert not (tmp_path / "archive/histories").exists()


def test_the_earlier_of_two_writers_with_one_name_reports_the_conflict(node, tmp_path):
    put(node.start(), "first")
    wait_saved(node)
    (tmp_path / "archive/complete").mkdir()
    (tmp_path / f"archive/complete/{time.time_ns() // 1_000_000}").write_text("\n")
    put(node, "second")
    wait_until(lambda: "has begun a newer history" in str(troubles(node)))


def test_a_held_upload_makes_the_archive_old(node, tmp_path, monkeypatch):
    work = SlowWork(tmp_path)
    node.environment |= work.environment
    monkeypatch.setattr("shmcache.observation.backups.ARCHIVE_LATE_S", 0.2)
    with work.slowed("upload"):
        put(node.start(), "late")
        wait_until(lambda: "behind the disk" in str(troubles(node)))
    wait_until(lambda: not list(backup_troubles(keeper_call(node, "status"))))


def test_a_restore_by_root_keeps_the_owner(tmp_path):
    root_or_skip("files of another user")
    with running_instance(data_dir=tmp_path, aof="everysec") as instance:
        keeper_call(instance, "save")
    for path in (tmp_path, *tmp_path.rglob("*")):
        os.chown(path, 1234, 1234)
    (tmp_path / "of root").touch()
    (tmp_path / "log/link").symlink_to(tmp_path / "of root")
    assert words.shmcache("snapshot", "restore", 1, "--data-dir", tmp_path).returncode == 0
    assert {path.name for path in tmp_path.rglob("*") if path.stat().st_uid != 1234} == {"of root", "link"}
