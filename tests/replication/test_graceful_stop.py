"""A graceful stop gives connected replicas every write."""

import signal

import pytest

import shmcache
from tests.replication.pairs import pair, relay_pid, replica
from tests.support.instance import wait_until
from tests.support.signals import stopped

pytestmark = pytest.mark.slow
GAVE_UP = "stopping before replicas have all writes"


def test_the_stop_waits_for_a_paused_replica_and_not_for_a_dead_one():
    keys, value = [f"k{n}" for n in range(60)], bytes(200_000)
    with pair({"workers": 2, "log_size": "32MB", "memory": "128MB"}) as (one, two):
        with replica(one) as dead:
            dead.kill()
        with shmcache.connect(one.url, timeout=60) as client, stopped(relay_pid(two)):
            for key in keys:
                client.set(key, value)
            one.process.send_signal(signal.SIGTERM)
            wait_until(lambda: not one.pids_of("worker"), 60, "the workers end")
        assert one.process.wait(60) == 0
        with shmcache.connect(two.url) as reader:
            assert reader.exists(*keys) == len(keys)
        assert GAVE_UP not in one.log()
