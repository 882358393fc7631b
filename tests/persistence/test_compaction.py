"""The snapshots that the keeper makes by itself bound the disk, and displace no backup."""

import json
import os
import time

import pytest
import redis

from shmcache.cli.doctor.instance_checks import check_backups
from shmcache.limits import ARCHIVE_HELD_SEGMENTS_MAX
from shmcache.persistence.segments import segment_numbers
from shmcache.persistence.snapshots import snapshot_numbers
from tests.lifecycles.backups import starts, troubles, wait_saved
from tests.persistence.calls import begin_cold, execute, keeper_call
from tests.support import words
from tests.support.instance import STOP_S_MAX, instance_folder, running_instance, wait_until
from tests.support.object_store import CHEAP_RESTORE
from tests.support.slow_work import SlowWork
from tests.support.small_disk import small_disk


def overwrite(instance, megabytes):
    """Returns the last value."""
    for _ in range(megabytes):
        for _ in range(8):
            execute(instance, "SET", "key", value := os.urandom(128 << 10))
        keeper_call(instance, "sync")
        wait_until(lambda: not keeper_call(instance, "status")["making"])
    return value


def test_a_manual_snapshot_outlives_its_aof(tmp_path):
    with running_instance(data_dir=tmp_path, aof="everysec", snapshot_keep=1) as instance:
        execute(instance, "CONFIG", "SET", "auto-aof-rewrite-min-size", "1mb")
        saved = overwrite(instance, 1)
        number = keeper_call(instance, "save")["number"]
        wait_until(lambda: overwrite(instance, 1) and snapshot_numbers(tmp_path)[-1] > number + 1)
        last = overwrite(instance, 1)
        assert instance.stop() == 0
        assert len(snapshot_numbers(tmp_path)) <= 3
        assert len(segment_numbers(tmp_path)) <= 2
        assert words.shmcache("snapshot", "verify", "--data-dir", tmp_path).returncode == 0
        assert execute(instance.start(), "GET", "key") == last
        assert instance.stop() == 0
        assert words.shmcache("snapshot", "restore", number, "--data-dir", tmp_path).returncode == 0
        assert execute(instance.start(), "GET", "key") == saved


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"snapshot_every": "1h"}, {"auto_aof_rewrite_percentage": 0}], ids=str)
def test_the_whole_aof_can_stay(tmp_path, options):
    with running_instance(data_dir=tmp_path, aof="no", auto_aof_rewrite_min_size=0, **options) as instance:
        overwrite(instance, 20)
        assert (snapshot_numbers(tmp_path), segment_numbers(tmp_path)) == ([], [1])


@pytest.mark.slow
def test_a_small_disk_loses_its_window_and_no_write_while_the_archive_stalls(tmp_path):
    work, archive = SlowWork(tmp_path), f"file://{tmp_path}/archive"
    options = {"aof": "everysec", "snapshot_every": "1h", "snapshot_keep": 1, "workers": 1}
    options |= {"archive": archive, "archive_every": "100ms", "environment": work.environment}
    with small_disk(20 << 20) as disk, running_instance(data_dir=disk.folder, **options) as instance:
        manual = keeper_call(instance, "save")["number"]
        first = overwrite(instance, 1)
        before_gap = time.time() + 0.001
        wait_until(lambda: time.time() > before_gap + 0.002)
        execute(instance, "SET", "later", 1)
        wait_saved(instance)
        with work.slowed("upload"):
            overwrite(instance, 3)
            in_gap = time.time()
            last = overwrite(instance, 50)
        wait_saved(instance)
        assert snapshot_numbers(disk.folder)[0] == manual
        assert "before their upload" in instance.log() and "disk is full" not in instance.log()
        assert ["window was shortened" in one for one in troubles(instance)] == [True]
        assert [one.level for one in check_backups("", keeper_call(instance, "status"))] == ["ok", "warn"]
        assert instance.stop() == 0
        assert execute(instance.start(), "GET", "key") == last
    for until, value in (0, last), (before_gap, first), (in_gap, None):
        source = {"restore": archive, "until": f"{until:.3f}" if until else "0", "workers": 1}
        with instance_folder(data_dir=tmp_path / str(until), environment=CHEAP_RESTORE, **source) as other:
            assert (execute(other, "GET", "key") if starts(other, "that time") else None) == value


@pytest.mark.slow
def test_a_stop_saves_unless_it_is_told_not_to(tmp_path):
    options = {"snapshot_every": "1h", "snapshot_keep": 1, "resp": "127.0.0.1:0"}
    with running_instance(data_dir=tmp_path, **options) as instance:
        keeper_call(instance, "save")
        stops = (
            lambda: words.shmcache("stop", instance.name),
            lambda: words.shmcache("stop", instance.name, "--no-save"),
            lambda: redis.Redis(port=instance.resp_port, retry=None).shutdown(nosave=True),
            lambda: instance.process.terminate(),
        )
        for letter, stop in zip("abcd", stops, strict=True):
            execute(instance, "APPEND", "key", letter)
            stop()
            instance.process.wait(STOP_S_MAX)
            assert instance.stop() == 0
            begin_cold(instance)
        assert (execute(instance, "GET", "key"), snapshot_numbers(tmp_path)) == (b"ad", [1, 3])


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_uploads_that_are_slower_than_compactions_still_give_a_backup(tmp_path):
    work, data, archive = SlowWork(tmp_path), tmp_path / "data", f"file://{tmp_path}/archive"
    options = {"aof": "everysec", "auto_aof_rewrite_min_size": "1MB", "archive_every": "100ms"}
    options |= {"aof_segment_size": "64KB", "environment": work.environment}
    with running_instance(data_dir=data, archive=archive, **options) as instance:
        with work.slowed("upload"):
            wait_until(lambda: overwrite(instance, 1) and snapshot_numbers(data), 60)
            wait_until(lambda: overwrite(instance, 1) and snapshot_numbers(data)[-1] > 1, 150)
            assert segment_numbers(data)[-1] > ARCHIVE_HELD_SEGMENTS_MAX, "the first one awaits its upload"
            wait_until(lambda: overwrite(instance, 1) and segment_numbers(data)[0] > 3, 60)
            last = overwrite(instance, 1)
        wait_saved(instance)
        assert not troubles(instance)
        assert keeper_call(instance, "status")["archive"]["uploaded"] < ARCHIVE_HELD_SEGMENTS_MAX
    with running_instance(data_dir=tmp_path / "new", restore=archive, environment=CHEAP_RESTORE) as restored:
        assert execute(restored, "GET", "key") == last


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.alone
def test_the_flood_benchmark_measures_every_row(redis_server_program):
    done = words.shmcache("bench", "flood", "--seconds", 0.3, "--workers", 2, "--replica", "--json")
    assert done.returncode == 0, done.stderr
    rows = json.loads(done.stdout)["rows"]
    assert [row["value"] > 0 for row in rows if row["unit"] in ("MB/s", "us")] == [True] * 4
    assert [row["value"] > 0 for row in rows if "data directory" in row["work"]] == [True] * 2
