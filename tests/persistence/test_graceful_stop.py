"""A graceful stop exits with 0 only if a cold start finds every acknowledged write."""

import os
import signal
import sys
import threading

import pytest

import shmcache
from shmcache.server.common import exit_codes
from tests.persistence.calls import begin_cold, keeper_call
from tests.support import preloaded
from tests.support.instance import instance_folder, role_of, wait_until
from tests.support.signals import suspend
from tests.support.small_disk import small_disk

DATA = {f"key{n}": os.urandom(10_000) for n in range(600)}
"""Several times what the write logs of these instances hold."""


def durable(folder, **options):
    defaults = {"workers": 2, "log_size": "1MB", "data_dir": folder / "data", "aof": "everysec"}
    return instance_folder(**defaults | options)


def write(instance, data=DATA):
    with shmcache.connect(instance.url, timeout=60) as client:
        for key, value in data.items():
            client.set(key, value)


def missing(instance, data=DATA):
    with shmcache.connect(instance.url) as client:
        return [key for key, value in data.items() if client.get(key) != value]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("keeper_then", [signal.SIGCONT, signal.SIGKILL, signal.SIGSTOP])
def test_stop_after_a_log_overrun(tmp_path, keeper_then):
    with durable(tmp_path) as instance:
        keeper = instance.start().child_pid("keeper")
        suspend(keeper)
        write(instance)
        os.kill(keeper, keeper_then)
        assert instance.stop() == 0
        begin_cold(instance, workers=1)
        assert not missing(instance)
        assert "INCOMPLETE" not in instance.ready_line


def test_keeper_that_dies_during_the_stop_is_replaced(tmp_path):
    with durable(tmp_path, workers=1) as instance:
        keeper, worker = instance.start().child_pid("keeper"), instance.worker_pid()
        suspend(keeper)
        write(instance)
        # The stop waits for the worker, so the keeper is killed in the middle of the stop.
        suspend(worker)
        instance.process.terminate()
        wait_until(lambda: not instance.router_pid(), 60, "the end of the router")
        os.kill(keeper, signal.SIGKILL)
        wait_until(lambda: not role_of(keeper), 60, "the end of the keeper")
        os.kill(worker, signal.SIGCONT)
        assert instance.process.wait(60) == 0
        instance.stop()
        assert "the keeper died during the stop" in instance.log()
        begin_cold(instance)
        assert not missing(instance)


@pytest.mark.slow
@pytest.mark.parametrize(("call", "arguments"), [("aof", {"policy": "everysec"}), ("save", {"wait": False})])
def test_stop_finishes_a_snapshot_that_has_just_begun(tmp_path, call, arguments):
    data = {f"key{n}": os.urandom(100_000) for n in range(300)}
    with durable(tmp_path, aof="off", log_size="4MB") as instance:
        write(instance.start(), data)
        keeper_call(instance, call, **arguments)
        assert instance.stop() == 0
        begin_cold(instance)
        assert not missing(instance, data)


def test_stop_during_cross_shard_writes(tmp_path):
    keys, acknowledged = [f"key{n}" for n in range(12)], [0, 0, 0]

    def count(writer):
        with shmcache.connect(instance.url, timeout=2) as client, pytest.raises(shmcache.ShmcacheError):
            while True:
                client.mset({f"{key}:{writer}": acknowledged[writer] + 1 for key in keys})
                acknowledged[writer] += 1

    with durable(tmp_path, workers=3) as instance:
        instance.start()
        writers = [threading.Thread(target=count, args=(writer,)) for writer in range(3)]
        for writer in writers:
            writer.start()
        wait_until(lambda: min(acknowledged) > 50, 60, "some writes")
        code = instance.stop()
        for writer in writers:
            writer.join()
        assert code == 0, instance.log()
        begin_cold(instance, workers=2)
        with shmcache.connect(instance.url) as client:
            for writer, least in enumerate(acknowledged):
                (value,) = set(client.mget([f"{key}:{writer}" for key in keys]))
                assert int(value) >= least


@pytest.mark.slow
@pytest.mark.parametrize("count", [20, 200], ids=["tail", "overrun"])
def test_full_disk_is_reported_and_a_warm_start_saves_the_writes(count):
    data = dict(list(DATA.items())[:count])
    with small_disk(8 << 20) as disk, durable(disk.folder, workers=1, aof_on_error="continue") as instance:
        instance.start()
        disk.fill()
        write(instance, data)
        command = [sys.executable, "-m", "shmcache.cli", "stop", instance.name, "--purge"]
        stopped = preloaded.run(command, capture_output=True, text=True, check=False)
        assert stopped.returncode == 1
        assert "not on disk" in stopped.stderr and "No space left" in stopped.stderr
        assert instance.stop() == exit_codes.UNSAVED
        disk.free()
        instance.start()
        assert "/dev/shm still has them" in instance.log()
        assert instance.stop() == 0
        begin_cold(instance)
        assert not missing(instance, data)
        assert "INCOMPLETE" not in instance.ready_line


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"aof_on_error": "continue"}, {"aof": "off", "idle_timeout": "1h"}])
def test_cold_start_says_that_writes_are_lost(options):
    with small_disk() as disk, durable(disk.folder, workers=1, **options) as instance:
        instance.start()
        disk.fill()
        write(instance, dict(list(DATA.items())[:20]))
        assert instance.stop() == exit_codes.UNSAVED
        disk.free()
        begin_cold(instance)
        assert "INCOMPLETE" in instance.ready_line
        instance.stop()
        begin_cold(instance)
        assert "INCOMPLETE" not in instance.ready_line
