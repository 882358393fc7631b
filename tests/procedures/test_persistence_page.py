"""The procedures of persistence.md and running.md, by their commands, with a comparison of all data."""

import json

import pytest
import redis

from shmcache.persistence.segments import open_segment
from tests.persistence.calls import begin_cold, execute, keeper_call, refusal
from tests.procedures.data import WAIT_S, fill, state
from tests.support.instance import running_instance, wait_until
from tests.support.replica_set import ReplicaSet
from tests.support.words import shmcache

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def run(*words):
    done = shmcache(*words)
    assert done.returncode == 0, done
    return done.stdout


def durable(directory, **options):
    return running_instance(data_dir=directory, aof="everysec", ephemeral=False, **options)


def save(instance):
    return json.loads(run("snapshot", "save", instance.name, "--json", "--timeout", WAIT_S))["number"]


def test_a_repair_keeps_all_writes_before_the_corruption(tmp_path):
    with durable(tmp_path) as instance:
        expected = fill(instance, databases=(0, 9))
        assert execute(instance, "WAITAOF", 1, 0, 0)[0]
        path = max(tmp_path.glob("log/*.aof"))
        size = path.stat().st_size
        fill(instance, "lost")
        # Only a later block shows that these writes were synced, and so are no incomplete tail.
        assert execute(instance, "WAITAOF", 1, 0, 0)[0]
        execute(instance, "SET", "last", 1)
        assert instance.stop() == 0
        with open_segment(path) as (_, blocks):
            offset = next(block.offset for block in blocks if block.offset >= size)
        data = bytearray(path.read_bytes())
        data[offset + 8] ^= 1
        path.write_bytes(data)
        assert path.name in refusal(instance)
        run("aof", "repair", "--data-dir", tmp_path, "--yes")
        assert state(instance.start()) == expected
        expected = fill(instance, "later")
        assert instance.stop() == 0
        begin_cold(instance)
        assert state(instance) == expected


@pytest.mark.parametrize("way", ["snapshot", "aof"])
def test_persistence_is_turned_on_at_run_time(way):
    with running_instance(workers=2, ephemeral=False, resp="127.0.0.1:0") as instance:
        expected = fill(instance, databases=(0, 9))
        with redis.Redis(port=instance.resp_port, socket_timeout=WAIT_S) as client:
            if way == "snapshot":
                save(instance)
            else:
                client.config_set("appendonly", "yes")
                wait_until(lambda: not client.info("persistence")["aof_rewrite_in_progress"], WAIT_S)
                expected = fill(instance, "logged")
                assert execute(instance, "WAITAOF", 1, 0, 0)[0]
            directory = client.config_get("dir")["dir"]
        ReplicaSet("", {}).kill_host(instance)
        assert state(instance.start(data_dir=directory)) == expected


def test_encryption_is_turned_on_and_its_key_is_replaced(tmp_path):
    directory, key, new = tmp_path / "data", tmp_path / "data.key", tmp_path / "new.key"
    for path in (key, new):
        run("keys", "generate", "--data", path)
    with durable(
        directory, snapshot_keep=1, archive=f"file://{tmp_path}/archive", archive_keep=1
    ) as instance:
        fill(instance, "plain", databases=(0, 9))
        assert instance.stop() == 0
        expected = fill(instance.start(data_key_file=key), "old")
        assert instance.stop() == 0
        assert "key" in refusal(instance, data_key_file=new)

        key.write_text(new.read_text() + key.read_text())
        assert state(instance.start()) == expected
        expected, number = fill(instance, "new"), save(instance)
        wait_until(lambda: keeper_call(instance, "status")["archive"]["snapshot"] >= number, WAIT_S)
        assert instance.stop() == 0

        new.replace(key)
        run("snapshot", "verify", number, "--data-dir", directory, "--data-key-file", key)
        begin_cold(instance)
        assert state(instance) == expected
        assert instance.stop() == 0
        begin_cold(instance, data_dir=tmp_path / "empty", restore=instance.options["archive"])
        assert state(instance) == expected


def test_more_memory_and_the_deletion_of_an_old_snapshot_lose_nothing(tmp_path):
    with durable(tmp_path, snapshot_keep=10) as instance:
        expected, old = fill(instance, databases=(0, 9)), save(instance)
        assert instance.stop() == 0
        assert state(instance.start(memory="256MB")) == expected
        save(instance)
        expected = fill(instance, "later")
        run("snapshot", "delete", old, "--name", instance.name)
        run("stop", instance.name, "--purge")
        assert instance.stop() == 0
        assert state(instance.start()) == expected
