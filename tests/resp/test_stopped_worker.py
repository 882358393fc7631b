"""Cross-shard commands that need a stopped worker do not keep the healthy shards locked."""

import contextlib
import os
import signal
import threading

import pytest
import redis

import shmcache
from shmcache.errors import ShmcacheError
from shmcache.protocol.commands import slot_of_key
from tests.support.instance import running_instance, wait_until
from tests.support.signals import suspend

WRITERS = 4


@pytest.fixture(scope="module")
def server():
    with running_instance(workers=3, resp="127.0.0.1:0") as instance:
        yield instance


@pytest.fixture(scope="module")
def keys(server):
    """One of each shard."""
    slots = memoryview(server.snapshot().slots).cast("B").cast("H")
    names = [f"key{number}" for number in range(100)]
    return [next(name for name in names if slots[slot_of_key(name)] == shard) for shard in range(3)]


def by_mset(client, keys, value):
    client.mset(dict.fromkeys(keys, value))


def by_transaction(client, keys, value):
    pipe = client.pipeline(transaction=True)
    for key in keys:
        pipe.set(key, value)
    pipe.execute()


def by_script(client, keys, value):
    client.eval("for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end", len(keys), *keys, value)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("write", [by_mset, by_transaction, by_script])
@pytest.mark.parametrize("protocol", ["native", "resp"])
def test_healthy_shards_go_on(server, keys, write, protocol):
    """The worker is stopped under load, at any step of a commit. Each wait for it would take 200 ms."""

    def connect():
        return shmcache.connect(server.url) if protocol == "native" else redis.Redis(port=server.resp_port)

    done = [0] * WRITERS
    is_over = threading.Event()

    def keep_writing(number):
        with connect() as client:
            while not is_over.is_set():
                with contextlib.suppress(ShmcacheError, redis.RedisError):
                    write(client, keys, f"{number}.{done[number]}")
                    done[number] += 1

    writers = [threading.Thread(target=keep_writing, args=(number,)) for number in range(WRITERS)]
    stopped = server.worker_pid(2)
    with contextlib.ExitStack() as stack:
        for writer in writers:
            writer.start()
            stack.callback(writer.join)
        stack.callback(is_over.set)
        clients = [stack.enter_context(connect()) for _ in range(2)]
        wait_until(lambda: min(done) > 5)
        suspend(stopped)
        served = []

        def is_served():
            for client in clients:
                served.extend(client.incr(f"{{{key}}}count") for key in keys[:2])
            return len(served) >= 400

        try:
            # Starved shards answer a few requests in this time; healthy ones need a fraction of a second.
            wait_until(lambda: any(is_served() for _ in range(5)), 6, "400 writes to the healthy shards")
        finally:
            os.kill(stopped, signal.SIGCONT)
        before = list(done)
        wait_until(lambda: all(now > then for now, then in zip(done, before, strict=True)), 20)
    with connect() as client:
        assert len(set(client.mget(keys))) == 1
    assert server.worker_pid(2) == stopped
