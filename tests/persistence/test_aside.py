"""After each of an operator's ordinary steps, a durable write is served, or loads from `aside/`."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
import redis

import shmcache
from shmcache.server.supervisor.regions import list_objects
from tests.persistence.calls import begin_cold, execute, keeper_call
from tests.procedures.data import WAIT_S, fill, fill_all, state
from tests.replication.pairs import pair, role, status, wait_caught_up, wait_equal
from tests.support.instance import remove_objects, running_instance, wait_until
from tests.support.owners import start_ticks
from tests.support.signals import stopped, suspend
from tests.support.small_disk import small_disk
from tests.support.words import in_process

LIBRARY = "#!lua name=saved\nredis.register_function('answer', function() return 42 end)"


def durable(directory, **options):
    return {"data_dir": directory, "aof": "always", "ephemeral": False, "snapshot_keep": 1} | options


@pytest.fixture
def run(capsys):
    def run(*words):
        done = in_process(capsys, *words)
        assert done.returncode == 0, done
        return done.stdout.decode()

    return run


def sets_of(instance):
    return sorted(Path(instance.options["data_dir"]).glob("aside/*"))


def wait_saved(instance):
    """Until the disk has what the instance serves now."""

    def is_saved():
        keeper_call(instance, "sync")
        return keeper_call(instance, "status")["aof"]["state"] == "good"

    wait_until(is_saved, WAIT_S, "the AOF has a base")
    keeper_call(instance, "sync")


def power_off(instance):
    suspend(instance.pid)
    children = instance.child_pids()
    for pid in children:
        os.kill(pid, signal.SIGKILL)
    instance.kill()
    # A killed keeper still finishes its current disk operation.
    wait_until(lambda: not any(map(start_ticks, children)))
    wait_until(lambda: not any(item.in_use for item in list_objects(instance.name)))
    remove_objects(instance.name)


def lose_disk(instance):
    power_off(instance)
    shutil.rmtree(instance.options["data_dir"])


@contextlib.contextmanager
def without_directory(instance):
    options = {name: instance.options.pop(name) for name in ("data_dir", "aof")}
    begin_cold(instance)
    yield
    instance.stop()
    instance.start(**options)


@contextlib.contextmanager
def rescued(instance, **options):
    """The manual's steps, after retention has removed the original files."""
    wait_until(lambda: not status_of(instance)["making"], WAIT_S)
    keeper_call(instance, "save")
    (saved,) = sets_of(instance)
    assert all(path.stat().st_nlink == 1 for path in saved.glob("snapshots/*/*"))
    subprocess.run(["cp", "-a", saved, instance.folder / "rescue"], check=True)
    with running_instance(data_dir=instance.folder / "rescue", **options) as rescue:
        yield rescue


def status_of(instance):
    return keeper_call(instance, "status")


def test_empty_memory_does_not_replace_the_files(tmp_path):
    with running_instance(**durable(tmp_path)) as instance:
        execute(instance, "SET", "key", "durable")
        power_off(instance)
        with without_directory(instance):
            assert execute(instance, "DBSIZE") == 0
        assert execute(instance, "GET", "key") == b"durable" and not sets_of(instance)


@pytest.mark.slow
def test_files_that_memory_replaces_come_back_by_the_manuals_steps(tmp_path, run, capsys):
    key = tmp_path / "key"
    run("keys", "generate", "--data", key)
    with running_instance(**durable(tmp_path / "data", data_key_file=key, listen="")) as instance:
        expected = fill(instance)
        power_off(instance)
        with without_directory(instance):
            execute(instance, "SET", "newer", 1)
        assert execute(instance, "KEYS", "*") == [b"newer"]
        (saved,) = sets_of(instance)
        for text in (
            instance.log(),
            run("status", instance.name),
            str(in_process(capsys, "doctor", instance.name)),
        ):
            assert str(saved) in text
        assert not any(b"firstfirst" in path.read_bytes() for path in saved.glob("log/*"))
        assert (tmp_path / "data/private").exists()
        with rescued(instance, data_key_file=key, listen="") as rescue:
            assert not Path(f"/dev/shm/shmcache.{rescue.name}.private").exists()
            run("snapshot", "export", tmp_path / "rescued.jsonl", rescue.name)
        run("snapshot", "import", tmp_path / "rescued.jsonl", instance.name, "--keep")
        assert execute(instance, "DEL", "newer") and state(instance) == expected


@pytest.mark.slow
def test_save_without_a_data_directory_keeps_the_files_of_an_earlier_run(run):
    with running_instance(snapshot_keep=1) as instance:
        expected = fill(instance)
        run("snapshot", "save", instance.name)
        power_off(instance)
        run("snapshot", "save", instance.start().name)
        instance.options["data_dir"] = status_of(instance)["data_dir"]
        with rescued(instance) as rescue:
            assert state(rescue) == expected


@pytest.mark.slow_after_first
@pytest.mark.parametrize("replica", ["runs", "reboots", "loses its keeper", "has only snapshots"])
def test_a_primary_that_returns_empty_leaves_the_replicas_files_aside(tmp_path, replica):
    aof = "off" if replica == "has only snapshots" else "always"
    with pair(durable(tmp_path / "a"), durable(tmp_path / "b", aof=aof)) as (a, b):
        execute(a, "FUNCTION", "LOAD", LIBRARY)
        expected = fill_all(a, b)
        keeper_call(b, "save") if aof == "off" else wait_saved(b)
        lose_disk(a)
        if replica == "reboots":
            power_off(b)
            b.start()
        if replica == "loses its keeper":
            suspend(keeper := b.child_pid("keeper"))
        wait_equal(a.start(), b)
        wait_caught_up(b)
        if replica == "loses its keeper":
            os.kill(keeper, signal.SIGKILL)
            wait_until(lambda: b.log().count("keeper ready") == 2)
        with rescued(b) as rescue:
            assert state(rescue) == expected and execute(rescue, "FCALL", "answer", 0) == 42


@pytest.mark.slow
def test_a_resync_from_the_same_primary_and_a_switchover_save_nothing(tmp_path, run):
    with pair(durable(tmp_path / "a", log_size="1MB"), durable(tmp_path / "b")) as (a, b):
        fill_all(a, b)
        for cold in False, True:
            wait_saved(b)
            b.stop()
            with shmcache.connect(a.url, timeout=WAIT_S) as client:
                for _ in range(200):
                    client.set("overrun", os.urandom(7_000))
            wait_equal(a, b.start(cold=cold))
            wait_caught_up(b)
            assert status(b)["links"][0]["copies"]
        # A keeper that sees the sync only after the promotion cannot tell its source, and saves the files.
        wait_saved(b)
        run("switchover", b.tcp, "--name", a.name)
        fill(b, "second")
        wait_equal(a, b)
        for instance in a, b:
            wait_saved(instance)
            assert not sets_of(instance)


@pytest.mark.slow
@pytest.mark.parametrize("has_directory", [True, False])
def test_promoting_a_replica_that_never_synced(tmp_path, capsys, has_directory):
    with pair(durable(tmp_path / "a"), durable(tmp_path / "b") if has_directory else {}) as (a, b):
        expected = fill_all(a, b)
        power_off(a)
        lose_disk(b) if has_directory else power_off(b)
        done = in_process(capsys, "promote", b.start().name)
        if has_directory:
            assert done.returncode == 1 and b"--accept-loss" in done.stderr and role(b) == "replica"
            done = in_process(capsys, "promote", b.name, "--accept-loss")
        assert done.returncode == 0 and b"has never synced" in done.stderr
        if has_directory:
            a.start()
            wait_until(lambda: status(a)["conflicts"] and status(b)["conflicts"])
            assert (role(a), state(a)) == ("primary", expected)


@pytest.mark.slow
@pytest.mark.parametrize("relay", ["answers", "hangs"])
def test_replicaof_no_one_at_a_copy_leaves_the_original_alone(tmp_path, run, relay):
    with pair(durable(tmp_path / "a"), durable(tmp_path / "b", resp="127.0.0.1:0")) as (a, b):
        expected = fill_all(a, b)
        with redis.Redis(port=b.resp_port) as copy:
            with stopped(a.child_pid("relay")) if relay == "hangs" else contextlib.nullcontext():
                copy.replicaof("NO", "ONE")
            copy.flushall()
        own = fill(b, "copy")
        for one, other in [(b, a), (a, b)] if relay == "answers" else [(b, a)]:
            (split,) = json.loads(run("status", one.name, "--json"))["splits"]
            assert split["instance"] == other.tcp
            assert "REPLICAOF NO ONE" in one.log() and "REPLICAOF NO ONE" in run("status", one.name)
        assert role(a) == "primary" and state(a) == expected
        if relay == "hangs":
            return
        power_off(b)
        assert state(b.start()) == own and role(a) == role(b) == "primary"
        run("replicate", a.tcp, "--name", b.name)
        wait_equal(a, b)
        wait_caught_up(b)
        with rescued(b) as rescue:
            assert state(rescue) == own


@pytest.mark.slow
def test_replicaof_no_one_replaces_a_primary_that_is_down(tmp_path):
    """The former primary needs no sync, and saves its files nevertheless."""
    with pair(durable(tmp_path / "a"), {"resp": "127.0.0.1:0"}) as (a, b):
        expected = fill_all(a, b)
        a.stop()
        with redis.Redis(port=b.resp_port) as client:
            client.replicaof("NO", "ONE")
            client.flushall()
        wait_equal(a.start(), b)
        wait_caught_up(a)
        with rescued(a) as rescue:
            assert state(rescue) == expected


@pytest.mark.slow
def test_a_primary_that_has_lost_a_shard_leaves_the_replicas_files_aside(tmp_path):
    with pair({"workers": 2, "ephemeral": False}, durable(tmp_path)) as (a, b):
        expected = fill_all(a, b)
        wait_saved(b)
        a.stop()
        for path in Path("/dev/shm").glob(f"shmcache.{a.name}.1.*"):
            path.unlink()
        wait_equal(a.start(), b)
        wait_caught_up(b)
        with rescued(b) as rescue:
            assert state(rescue) == expected


@pytest.mark.slow
def test_empty_memory_does_not_prevent_a_restore_from_the_archive(tmp_path):
    url = (tmp_path / "archive").as_uri()
    with running_instance(**durable(tmp_path / "data", archive=url)) as instance:
        execute(instance, "SET", "key", "archived")
        keeper_call(instance, "save")
        wait_until(lambda: list(tmp_path.glob("archive/snapshots/*/manifest.json")), WAIT_S)
        instance.stop()
        shutil.rmtree(tmp_path / "data")
        del instance.options["archive"]
        with without_directory(instance):
            instance.options["restore"] = url
        assert execute(instance, "GET", "key") == b"archived"


@pytest.mark.slow
def test_files_that_were_moved_in_during_a_stop_are_kept(tmp_path):
    with running_instance(**durable(tmp_path / "old")) as instance:
        execute(instance, "SET", "key", "old")
        instance.stop()
        begin_cold(instance, data_dir=tmp_path / "data")
        execute(instance, "SET", "key", "new")
        instance.stop()
        shutil.rmtree(tmp_path / "data/log")
        (tmp_path / "old/log").rename(tmp_path / "data/log")
        with rescued(instance.start()) as rescue:
            assert execute(rescue, "GET", "key") == b"old"


@pytest.mark.slow
def test_the_set_of_a_restore_outlives_the_restored_snapshot(tmp_path, run):
    with running_instance(**durable(tmp_path)) as instance:
        execute(instance, "SET", "before", 1)
        keeper_call(instance, "save")
        execute(instance, "SET", "after", 2)
        instance.stop()
        run("snapshot", "restore", 1, "--data-dir", tmp_path)
        with rescued(instance.start()) as rescue:
            assert execute(rescue, "MGET", "before", "after") == [b"1", b"2"]


@pytest.mark.slow
def test_a_set_goes_before_a_write_is_refused():
    with small_disk(16 << 20) as disk, running_instance(**durable(disk.folder / "data")) as instance:
        execute(instance, "SET", "old", os.urandom(900_000))
        instance.stop()
        with without_directory(instance):
            execute(instance, "SET", "new", 1)
        wait_saved(instance)
        disk.fill(leave_bytes=100_000)
        values = {f"key{number}": os.urandom(7_000) for number in range(80)}
        assert sets_of(instance)
        with shmcache.connect(instance.url, timeout=WAIT_S) as client:
            assert all(client.set(key, value) for key, value in values.items())
        assert not sets_of(instance) and "short of space" in instance.log()
        power_off(instance)
        assert execute(instance.start(), "MGET", *values) == list(values.values())
