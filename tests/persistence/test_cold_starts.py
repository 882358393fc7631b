"""A cold start that would fail keeps the data in /dev/shm."""

import time

import pytest

import shmcache
from tests.persistence.calls import execute, keeper_call
from tests.support.instance import running_instance


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("pattern", "options", "cause"),
    [
        ("snapshots/*/shard*", {}, "checksum"),
        ("log/*2.aof", {}, "checksum"),
        ("nothing", {"memory": "8MB"}, "raise --memory"),
    ],
    ids=["corrupt snapshot", "corrupt AOF", "too little memory"],
)
def test_the_files_are_checked_before_the_memory_is_discarded(tmp_path, pattern, options, cause):
    settings = {"data_dir": tmp_path, "aof": "always", "policy": "noeviction", "ephemeral": False}
    with running_instance(**settings) as instance:
        with shmcache.connect(instance.url) as client:
            for number in range(20):
                client.set(number, bytes(1 << 20))
                if number == 10:
                    keeper_call(instance, "save")
        instance.stop()
        originals = {path: path.read_bytes() for path in tmp_path.glob(pattern)}
        for path, data in originals.items():
            middle = len(data) * 3 // 4
            path.write_bytes(data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :])
        with instance.launch(**instance.options | options, cold=True) as process:
            is_started = "ready" in process.stdout.readline()
            process.terminate()
        assert not is_started, [*tmp_path.rglob("*")]
        assert cause in instance.log()
        for path, data in originals.items():
            path.write_bytes(data)
        instance.start()
        assert execute(instance, "DBSIZE") == 20 and "warm" in instance.ready_line


@pytest.mark.slow
def test_keys_that_have_expired_need_no_memory(tmp_path):
    with running_instance(data_dir=tmp_path, policy="noeviction", ephemeral=False) as instance:
        with shmcache.connect(instance.url) as client:
            for number in range(20):
                client.set(number, bytes(1 << 20), px=1_500)
        instance.stop()
        time.sleep(1.5)
        assert execute(instance.start(cold=True, memory="8MB"), "DBSIZE") == 0
