"""Commands whose keys lie in several shards, where that is not as usual: large values, workers that are stopped."""

import contextlib
import os
import signal
import threading
import time

import pytest

import shmcache
from shmcache.errors import CacheTimeout, Unavailable
from shmcache.protocol.commands import slot_of_key
from tests.support.instance import RunningInstance, running_instance
from tests.support.signals import suspend


def key_of(instance: RunningInstance, shard: int) -> str:
    shards = instance.snapshot().slots
    return next(name for name in map("k{}".format, range(999)) if shards[2 * slot_of_key(name)] == shard)


@pytest.mark.slow
def test_a_value_larger_than_what_clients_send_at_once():
    with running_instance(workers=2, memory="512MB") as instance, shmcache.connect(instance.url, timeout=60) as client:
        first, second = key_of(instance, 0), key_of(instance, 1)
        for one, other in ((first, second), (second, first)):
            client.rpush(one, *(bytes(1 << 20) for _ in range(3)))
            for _ in range(5):
                client.rpush(one, *(bytes(4 << 20) for _ in range(4)))
            assert client.rename(one, other)
            assert (client.llen(other), client.exists(one)) == (23, 0)
            client.flushall()


@pytest.mark.slow
@pytest.mark.alone
def test_a_worker_that_is_stopped_stops_no_other():
    """Whoever needs its shard waits, and is told; others go on."""
    with running_instance(workers=2) as instance, shmcache.connect(instance.url, timeout=1.5) as client, shmcache.connect(instance.url) as other:
        first, second = key_of(instance, 0), key_of(instance, 1)
        client.mset({first: 1, second: 1})
        worker = instance.worker_pid(1)
        suspend(worker)
        try:
            failed: list[Exception] = []

            def write() -> None:
                try:
                    client.mset({first: 2, second: 2})
                except (CacheTimeout, Unavailable) as error:
                    failed.append(error)

            thread = threading.Thread(target=write)
            thread.start()
            slowest, count = 0.0, 0
            while thread.is_alive():
                begun = time.monotonic()
                other.incr(f"{{{first}}}other")
                slowest, count = max(slowest, time.monotonic() - begun), count + 1
                time.sleep(0.005)
            thread.join()
            assert failed
            assert slowest < 1
            assert count > 5
        finally:
            os.kill(worker, signal.SIGCONT)
        with contextlib.suppress(CacheTimeout):
            assert client.mget(first, second) in ([b"1", b"1"], [b"2", b"2"])
        assert client.mset({first: 3, second: 3})
        assert client.mget(first, second) == [b"3", b"3"]


@pytest.mark.slow_after_first
@pytest.mark.parametrize("killed", [0, 1])
def test_a_worker_that_is_killed_again_and_again(killed: int):
    """What is written in two shards together stays together."""
    with running_instance(workers=2) as instance, shmcache.connect(instance.url, timeout=10) as client:
        first, second = key_of(instance, 0), key_of(instance, 1)
        for n in range(200):
            if n % 40 == 20:
                instance.kill_worker(killed)
            with contextlib.suppress(shmcache.errors.OutcomeUnknown):
                client.mset({first: n, second: n})
            one, other = client.pipeline(transaction=True).get(first).get(second).execute()
            assert one == other


def test_scripts_that_take_more_than_they_say_keep_their_order():
    """The first begins again in another worker; those behind it in the pipeline wait for that."""
    with running_instance(workers=2) as instance, shmcache.connect(instance.url) as client:
        first, second = key_of(instance, 0), key_of(instance, 1)
        pipe = client.pipeline()
        pipe.execute_command("EVAL", f"redis.call('SET', '{first}', 1) return redis.call('INCR', KEYS[1])", 1, second)
        pipe.execute_command("EVAL", "return redis.call('INCR', KEYS[1])", 1, second)
        assert pipe.incr(second).execute() == [1, 2, 3]
