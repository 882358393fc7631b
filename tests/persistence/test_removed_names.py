"""An instance whose names in /dev/shm are removed, as at a logout, keeps serving and saving."""

import contextlib
import os
import signal
from pathlib import Path

import pytest
import redis

from shmcache.protocol.shm.directory import Directory
from tests.persistence.calls import execute, refusal
from tests.support.instance import remove_objects, running_instance, wait_until

pytestmark = pytest.mark.slow
OPTIONS = {"workers": 2, "resp": "127.0.0.1:0"}


def ask(instance, *command):
    with redis.Redis(port=instance.resp_port, socket_timeout=60) as client:
        return client.execute_command(*command)


def test_its_processes_restart_and_writes_stay_durable(tmp_path):
    with running_instance(data_dir=tmp_path, aof="always", **OPTIONS) as instance:
        ask(instance, "SET", "before", 1)
        directory = Directory.open(instance.name)
        remove_objects(instance.name)
        assert ask(instance, "INFO", "persistence")["shm_names_removed"] == 1
        assert "is still running, but" in refusal(instance)
        former = set(instance.child_pids())
        for pid in former:
            os.kill(pid, signal.SIGKILL)
        wait_until(lambda: former.isdisjoint(instance.child_pids()))
        wait_until(lambda: all(shard.generation > 1 for shard in directory.snapshot().shards))
        assert ask(instance, "SAVE")
        assert ask(instance, "MSET", "a", 2, "b", 3)
        assert instance.stop() == 0
        assert "new local clients cannot find it" in instance.log()
        assert execute(instance.start(), "MGET", "before", "a", "b") == [b"1", b"2", b"3"]


def test_it_saves_its_own_data_at_the_stop_and_leaves_a_successor_alone():
    with running_instance(**OPTIONS) as instance:
        remove_objects(instance.name)
        with running_instance(name=instance.name, ephemeral=False, **OPTIONS) as successor:
            ask(successor, "SET", "a", "successor")
            successor.stop()

            def objects():
                paths = Path("/dev/shm").glob(f"shmcache.{instance.name}.*")
                return {path: (path.stat().st_ino, path.stat().st_blocks) for path in paths}

            before = objects()
            assert ask(instance, "SAVE")
            with pytest.raises(redis.ResponseError, match="were removed"):
                ask(instance, "CONFIG", "SET", "appendonly", "yes")
            ask(instance, "SET", "a", "own")
            assert instance.stop() == 0
            assert objects() == before
        instance.start(data_dir=instance.folder / "shmcache" / instance.name)
        assert execute(instance, "GET", "a") == b"own"


def test_waitaof_finds_an_aof_that_began_on_demand():
    with running_instance(resp="127.0.0.1:0") as instance:
        ask(instance, "CONFIG", "SET", "appendonly", "yes")
        remove_objects(instance.name)

        def is_synced():
            with contextlib.suppress(redis.ResponseError):
                return ask(instance, "WAITAOF", 1, 0, 0) == [1, 0]

        wait_until(is_synced)
