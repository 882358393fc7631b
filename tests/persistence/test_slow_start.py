"""A start whose restore from disk takes long."""

import signal
import time

import psutil
import pytest

import shmcache
from tests.support.instance import instance_folder, remove_objects, role_of, wait_until
from tests.support.signals import suspend

KEYS = 1_000_000


@pytest.mark.long("endurance: it waits for over a minute")
def test_the_relay_and_the_keeper_wait_for_a_restore_of_over_a_minute(tmp_path):
    options = {"data_dir": tmp_path, "relay_listen": "tcp://127.0.0.1:0", "worker_timeout": 0}
    with instance_folder(memory="256MB", ephemeral=False, aof="everysec", **options) as instance:
        with shmcache.connect(instance.start().url, timeout=60) as client:
            for start in range(0, KEYS, 1000):
                client.mset(dict.fromkeys(map(str, range(start, start + 1000)), "value"))
        assert instance.stop() == 0
        remove_objects(instance.name)
        server = instance.process = instance.launch(**instance.options)

        def workers():
            return [one for one in psutil.Process(server.pid).children() if role_of(one.pid) == "worker"]

        (worker,) = wait_until(workers)
        suspend(worker.pid)
        try:
            time.sleep(65)
            assert server.poll() is None, instance.log()
            assert instance.snapshot().shards[0].state != "serving"
        finally:
            worker.send_signal(signal.SIGCONT)
        assert "ready" in server.stdout.readline()
        with shmcache.connect(instance.url) as client:
            assert client.dbsize() == KEYS
