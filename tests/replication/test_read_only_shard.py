"""Workers change roles one by one. A transaction that meets a read-only shard is aborted in all shards."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache
from tests.support.instance import running_instance, wait_until
from tests.support.wire import wire

# With three workers, each key is in the shard of its index.
KEYS = ["b", "c", "a"]
SET_ALL = "for _, key in ipairs(KEYS) do redis.{}('SET', key, 'new') end return 1"
SET_UNDECLARED = "for _, key in ipairs(ARGV) do redis.pcall('SET', key, 'new') end return 1"


def multi(client):
    pipeline = client.pipeline(transaction=True)
    for key in KEYS:
        pipeline.set(key, "new")
    return pipeline.execute()


def script_in_multi(client):
    pipeline = client.pipeline(transaction=True)
    return pipeline.eval(SET_ALL.format("pcall"), 3, *KEYS).execute()


WRITES = {
    "multi": multi,
    "script in multi": script_in_multi,
    "call": lambda client: client.eval(SET_ALL.format("call"), 3, *KEYS),
    "pcall": lambda client: client.eval(SET_ALL.format("pcall"), 3, *KEYS),
    "undeclared keys": lambda client: client.eval(SET_UNDECLARED, 0, *KEYS),
    "mset": lambda client: client.mset(dict.fromkeys(KEYS, "new")),
}


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=3, resp="127.0.0.1:0") as found:
        yield found


def set_role(instance, shard, *, replica=False, paused=False):
    with wire(instance.snapshot().shards[shard].endpoints[0]) as worker:
        assert "position" in worker.control("role", replica=replica, paused=paused, primary="", epoch=1)


def connect(instance, protocol):
    if protocol == "resp":
        return redis.Redis(port=instance.resp_port)
    return shmcache.connect(instance.url if protocol == "shm" else instance.tcp, timeout=30)


@pytest.mark.parametrize("protocol", ["shm", "tcp", "resp"])
@pytest.mark.parametrize("name", WRITES)
def test_a_write_is_retried_as_a_whole(instance, protocol, name):
    with (
        shmcache.connect(instance.url) as observer,
        connect(instance, protocol) as client,
        wire(instance.snapshot().shards[0].endpoints[0]) as coordinator,
        ThreadPoolExecutor(1) as pool,
    ):
        observer.mset(dict.fromkeys(KEYS, "old"))
        set_role(instance, 2, paused=True)
        try:
            before, polls = coordinator.control("stats")["worker"]["messages"], []

            def is_retried():
                polls.append(None)
                return coordinator.control("stats")["worker"]["messages"] - before - len(polls) >= 3

            write = pool.submit(WRITES[name], client)
            wait_until(lambda: write.done() or is_retried(), 30)
            assert observer.mget(KEYS) == [b"old"] * 3
        finally:
            set_role(instance, 2)
        write.result(30)
        assert observer.mget(KEYS) == [b"new"] * 3


def test_a_read_only_shard_still_takes_part_in_reads(instance):
    with shmcache.connect(instance.url) as client:
        client.mset(dict.fromkeys(KEYS, "old"))
        set_role(instance, 2, replica=True)
        try:
            assert client.pipeline(transaction=True).set("b", "new").get("a").execute() == [True, b"old"]
        finally:
            set_role(instance, 2)
