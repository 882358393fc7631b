"""Changes of function libraries are writes: the AOF, snapshots, transactions and exports cover them."""

import contextlib
import json
import shutil
import subprocess
import sys
import time
from pathlib import Path

import msgpack
import pytest

import shmcache
from shmcache.errors import DamagedFile, ShmcacheError
from shmcache.persistence.libraries import NAME, unpack
from shmcache.persistence.lifecycle.restore import prepare
from tests.chaos.fail_points import FailPoints
from tests.persistence.calls import begin_cold, keeper_call
from tests.support.instance import running_instance
from tests.support.tiers import scaled

OLD = Path(__file__).parents[1] / "fixtures/persistence/libraries-1"
"""Written by e86580b9: `one` is in the snapshot, and `two` and `three` follow."""
LOGGED = OLD.with_name("libraries-logged-1")
"""Written by c855080c: `one` and `gone` are in the snapshot. The AOF adds `two`, and deletes `gone`."""


def text(name, number):
    return f"#!lua name={name}\nredis.register_function('{name}', function() return {number} end)"


def names(instance):
    with shmcache.connect(instance.url) as cache:
        return sorted(library[b"library_name"].decode() for library in cache.function_list())


def load(instance, name):
    with shmcache.connect(instance.url) as cache:
        cache.function_load(text(name, 1))


def forget(instance):
    """What a reboot does to the runtime directory."""
    for path in instance.folder.glob("*.functions*"):
        path.unlink()


def reboot(instance, **options):
    instance.kill()
    forget(instance)
    begin_cold(instance, **options)


def kept(folder, **options):
    return running_instance(**{"data_dir": str(folder), "ephemeral": False, "workers": 2} | options)


def snapshot_command(*words):
    command = [sys.executable, "-P", "-m", "shmcache.cli", "snapshot", *map(str, words)]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


@pytest.mark.slow
def test_the_aof_has_each_answered_change_at_its_time(tmp_path):
    with kept(tmp_path, aof="always", log_size="256KB") as instance:
        load(instance, "early")
        time.sleep(0.002)
        moment = time.time()
        time.sleep(0.002)
        with shmcache.connect(instance.url) as cache:
            cache.function_load(text("large", 1) + " " * 500_000)
            cache.flushall()
            cache.function_delete("early")
        reboot(instance, workers=3)
        assert names(instance) == ["large"]
        instance.stop()
        begin_cold(instance, until=f"{moment:.3f}")
        assert names(instance) == ["early"]


@pytest.mark.slow
def test_an_upgrade_does_not_date_libraries_back(tmp_path):
    with kept(tmp_path, aof="always") as instance:
        load(instance, "early")
        time.sleep(0.002)
        moment = time.time()
        time.sleep(0.002)
        # 0.2.0 changed only this file. The next worker logs what it finds there.
        file = instance.folder / f"{instance.name}.functions"
        file.write_bytes(msgpack.packb([text("late", 1).encode()]))
        instance.stop()
        instance.start()
        assert names(instance) == ["late"]
        reboot(instance)
        assert names(instance) == ["late"]
        instance.stop()
        begin_cold(instance, until=f"{moment:.3f}")
        assert names(instance) == ["early"]


@pytest.mark.slow
def test_a_snapshot_has_those_of_its_moment(tmp_path):
    with kept(tmp_path) as instance:
        load(instance, "one")
        number = keeper_call(instance, "save")["number"]
        load(instance, "two")
        instance.stop()
        prepare(tmp_path, number, lambda _: None)
        begin_cold(instance)
        assert names(instance) == ["one"]


@pytest.mark.slow
def test_a_warm_start_needs_no_runtime_directory():
    with running_instance(ephemeral=False) as instance:
        load(instance, "one")
        instance.stop()
        forget(instance)
        instance.options["workers"] = 3
        assert names(instance.start()) == ["one"]


@pytest.mark.slow
def test_a_transaction_is_atomic_through_a_kill(tmp_path):
    points = ["GroupPrepared", "PreparedPublished", *scaled([], ["PreparedWritten", "DecidedForOthers"])]
    FailPoints(tmp_path, points)
    with running_instance(workers=2, environment={"PYTHONPATH": str(tmp_path)}) as instance:
        with shmcache.connect(instance.url, timeout=30) as cache:

            def write(number):
                # The keys are in different shards.
                pipeline = cache.pipeline(transaction=True).set("foo", number).set("bar", number)
                pipeline.function_load(text("f", number), replace=True).execute()

            write(number := 0)
            for point in points:
                (tmp_path / "armed").write_text(point)
                generation = instance.wait_healed(0, instance.kill_worker(0), 60).shards[0].generation
                (tmp_path / "armed").unlink()
                with contextlib.suppress(ShmcacheError):
                    while instance.snapshot().shards[0].generation == generation:
                        write(number := number + 1)
                instance.wait_healed(0, generation, 60)
                found = [(int(cache.get(key)), cache.fcall("f", 1, key)) for key in ("foo", "bar")]
                assert len({*found[0], *found[1]}) == 1, point


@pytest.mark.slow
def test_exports_carry_them(tmp_path):
    with kept(tmp_path / "data", aof="everysec") as instance:
        load(instance, "one")
        keeper_call(instance, "save")
        load(instance, "two")
        snapshot_command("export", tmp_path / "live", instance.name)
        with shmcache.connect(instance.url) as cache:
            cache.function_flush()
        snapshot_command("import", tmp_path / "live", instance.name)
        assert names(instance) == ["one", "two"]
        instance.stop()
        lines = snapshot_command("export", "-", "--data-dir", tmp_path / "data").splitlines()
        assert [json.loads(line)["key"] for line in lines[1:-1]] == ["one", "two"]


@pytest.mark.slow
def test_files_of_earlier_releases_are_read_until_a_snapshot_replaces_them(tmp_path):
    with kept(shutil.copytree(OLD, tmp_path / "data"), aof="always") as instance:
        assert names(instance) == ["one", "three", "two"]
        with shmcache.connect(instance.url) as cache:
            cache.function_delete("two")
        reboot(instance)
        assert names(instance) == ["one", "three"]
        keeper_call(instance, "save")
        instance.stop()
        assert not (tmp_path / "data" / NAME).exists()
        begin_cold(instance, until="1798919787.281")
        assert names(instance) == ["one", "two"]


def test_recorded_library_records_and_exports_are_read(tmp_path):
    with kept(shutil.copytree(LOGGED / "data", tmp_path / "data"), aof="always") as instance:
        assert names(instance) == ["one", "two"]
        with shmcache.connect(instance.url) as cache:
            cache.function_flush()
            snapshot_command("import", LOGGED / "export.jsonl", instance.name)
            assert (cache.fcall("one", 0), cache.fcall("two", 0)) == (1, 1)


def test_every_damage_of_an_old_file_is_seen():
    whole = (OLD / NAME).read_bytes()
    assert b"name=three" in unpack(whole, "x", None)
    for at in range(len(whole)):
        for damaged in whole[:at], whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]:
            with pytest.raises(DamagedFile):
                unpack(damaged, "x", None)
