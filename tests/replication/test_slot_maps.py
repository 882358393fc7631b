"""Clients plan again when a role change or a restart gives the instance another slot map."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache
from cli.replication import relay_call
from tests.replication.pairs import pair, wait_caught_up, wait_equal
from tests.support.instance import running_instance, wait_until

KEYS = [f"key{number}" for number in range(60)]
DATA = dict.fromkeys(KEYS, "old")
FORWARDING = {"forward_writes": True, "relay_listen": "tcp://127.0.0.1:0"}


@pytest.fixture(scope="module")
def instances():
    with pair(FORWARDING | {"workers": 3}, FORWARDING | {"workers": 2}) as both:
        yield list(both)


def switch_over(instances):
    """The primary stays first in the list."""
    relay_call(instances[0].name, "switchover", {"to": instances[1].name}, 30)
    instances.reverse()
    wait_caught_up(instances[1])


def flush(client):
    assert client.flushall()
    return 0


def delete(client):
    assert client.delete(*KEYS) == len(KEYS)
    return 0


def pipeline(client):
    commands = client.pipeline().delete(*KEYS[:30]).append(KEYS[0], "x").get(KEYS[0]).get(KEYS[59])
    assert commands.execute() == [30, 1, b"x", b"old"]
    return 31


def transaction(client):
    commands = client.pipeline(transaction=True)
    for key in KEYS:
        commands.delete(key)
    assert commands.execute() == [1] * len(KEYS)
    return 0


def rename(client):
    assert client.rename(KEYS[0], KEYS[1])
    return len(KEYS) - 1


def rename_in_pipeline(client):
    assert client.pipeline().rename(KEYS[0], KEYS[1]).execute() == [True]
    return len(KEYS) - 1


@pytest.mark.slow
@pytest.mark.parametrize("direction", ["there", "back"])
def test_tcp_clients_after_a_switchover(instances, direction):
    """Each operation is the first of its client after the switchover."""
    old, new = instances
    operations = [(old, flush), (old, delete), (old, pipeline)]
    operations += [(new, each) for each in (flush, delete, pipeline, transaction, rename, rename_in_pipeline)]
    with contextlib.ExitStack() as stack, asyncio.Runner() as runner:
        clients = [stack.enter_context(shmcache.connect(at.tcp, timeout=30)) for at, _ in operations]
        asynchronous = shmcache.aio.Client(new.tcp, timeout=30)
        runner.run(asynchronous.ping())
        switch_over(instances)
        observer = stack.enter_context(shmcache.connect(new.url, timeout=30))
        for client, (_, operation) in zip(clients, operations, strict=True):
            observer.flushall()
            observer.mset(DATA)
            wait_equal(old, new)
            assert operation(client) == len(observer.keys()), operation
        observer.mset(DATA)
        runner.run(asynchronous.flushall())
        runner.run(asynchronous.close())
        assert observer.keys() == []


def test_writers_at_the_primary_see_no_error_during_a_switchover(instances):
    """With forwarding, the instance takes writes all the time, and each write is executed once."""
    stop, rounds = threading.Event(), {instances[0].url: 0, instances[0].tcp: 0}

    def write(url):
        keys = [f"{url}:{key}" for key in KEYS[:8]]
        with shmcache.connect(url, timeout=30) as client:
            while not stop.is_set():
                commands = client.pipeline()
                for key in keys:
                    commands.incr(key)
                rounds[url] += 1
                assert commands.execute() == [rounds[url]] * len(keys)

    def wait_for_progress():
        before = dict(rounds)
        wait_until(
            lambda: any(w.done() for w in writers) or all(rounds[url] > before[url] + 1 for url in rounds), 60
        )

    with ThreadPoolExecutor(len(rounds)) as pool:
        writers = [pool.submit(write, url) for url in rounds]
        try:
            wait_for_progress()
            switch_over(instances)
            wait_for_progress()
        finally:
            stop.set()
        for writer in writers:
            writer.result()


def test_a_tcp_client_after_a_restart_with_more_workers():
    with (
        running_instance(workers=1) as one,
        shmcache.connect(one.tcp, timeout=30) as reader,
        shmcache.connect(one.tcp, timeout=30) as writer,
    ):
        one.stop()
        one.start(workers=2)
        # The first call after the restart only reconnects.
        assert writer.get("missing") is None
        for key in KEYS:
            assert writer.set(key, "new")
        assert reader.dbsize() == len(KEYS)


def test_a_forwarding_replica_takes_writes_as_soon_as_it_is_ready(instances):
    options = {"forward_writes": True, "resp": "127.0.0.1:0", "replica_of": instances[0].tcp}
    with running_instance(**options) as replica:
        assert_all_write(replica)


def test_clients_that_connected_before_the_relay_started_forward_too(instances):
    with (
        running_instance(forward_writes=True, resp="127.0.0.1:0") as replica,
        shmcache.connect(replica.url, timeout=30) as early,
    ):
        assert early.set("early", "local")
        assert_all_write(replica)
        relay_call(replica.name, "replicate", {"primary": instances[0].tcp}, 30, start=True)
        assert_all_write(replica)
        assert early.set("early", "forwarded")
        with shmcache.connect(instances[0].url) as observer:
            assert observer.get("early") == b"forwarded"


def assert_all_write(instance):
    for connect in (
        lambda: shmcache.connect(instance.tcp, timeout=30),
        lambda: shmcache.connect(instance.url, timeout=30),
        lambda: redis.Redis(port=instance.resp_port),
    ):
        with connect() as client:
            assert client.set("first", "write")
            assert client.mset(DATA)
