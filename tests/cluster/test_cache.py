"""`Cache`, function libraries and channels on every node of a set, and across planned failovers."""

import asyncio
import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import redis

import shmcache
import shmcache.aio
from shmcache.cache import near, scans
from shmcache.cache.drivers import run
from shmcache.cache.outages.dropped import DroppedWrites
from shmcache.cache.outages.repair import repair_overflow
from shmcache.errors import (
    CacheTimeout,
    ConfigError,
    LimitExceeded,
    LockLost,
    NotReplicated,
    TooStale,
    Unavailable,
)
from shmcache.limits import DROPPED_KEY_BYTES_MAX
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, replica_set, request_failover
from tests.support.signals import stopped

TIMEOUT_S = 30


@pytest.fixture(scope="module")
def nodes(etcd):
    with replica_set(
        etcd, (2, 3), failover_after="5s", channels=True, notify="KA", resp="127.0.0.1:0"
    ) as found:
        yield found


@pytest.fixture
def connect(request):
    """Makes caches whose prefix is the test's name."""
    with contextlib.ExitStack() as stack:

        def make(url, **options):
            options = {
                "prefix": f"{request.node.name}:",
                "timeout": TIMEOUT_S,
                "when_down": "raise",
            } | options
            return stack.enter_context(shmcache.Cache(url, **options))

        yield make


def hand_over(nodes):
    primary, standby = nodes.settle()
    request_failover(primary)
    assert nodes.primary(other_than=primary) is standby


def load_by_redis(node, code):
    with redis.Redis(port=node.resp_port, host="127.0.0.1", socket_timeout=TIMEOUT_S) as client:
        client.function_load(code)


def library(name):
    return f"#!lua name={name}\nredis.register_function('{name}', function() return '{name}' end)"


@pytest.mark.parametrize(
    "options",
    [{"ack": "most"}, {"max_staleness": 0}, {"max_staleness": "1"}, {"max_staleness": 1, "near": 9}],
)
def test_invalid_options_are_refused(options):
    with pytest.raises(ConfigError, match=next(iter(options))):
        shmcache.Cache("tcp://127.0.0.1:1", **options)


@pytest.mark.slow
def test_a_replica_has_every_feature(nodes, connect):
    primary, standby = nodes.settle()
    there, here = connect(primary.url), connect(standby.url)
    here.set("tagged", b"bytes", tags=["tag"])
    assert bytes(here.view("tagged")) == there.get("tagged") == b"bytes"
    here.delete_tag("tag")
    assert here.get("tagged") is there.get("tagged") is None
    assert (here.add("once", 1), there.add("once", 2), here.add("once", 3)) == (True, False, False)
    assert [cache.incr("rate", ttl=60) for cache in (here, there, here)] == [1, 2, 3]
    assert here.touch("rate", 500)
    assert here.ttl("rate") > 60
    assert here.pop("rate") == 3
    there.set_many(dict.fromkeys(range(300), 0))
    here.clear()
    assert len(there) == len(here) == 0

    async def use():
        async with shmcache.aio.Cache(standby.url, prefix="aio:", timeout=TIMEOUT_S) as cache:
            async with cache.lock("lock"), cache.semaphore("permit", 1):
                assert await cache.get_or_compute("key", lambda: 7) == 7
            return await cache.count(), await cache.delete("key")

    assert asyncio.run(use()) == (1, True)


@pytest.mark.slow
def test_callers_on_all_nodes_share_one_load(nodes, connect):
    caches, loads = [connect(node.url) for node in nodes.settle() * 2], []

    def load():
        loads.append(1)
        wait_until(lambda: sum(cache.stats()["waits"] for cache in caches) == 3, SETTLE_S, "three waiters")
        return "value"

    with ThreadPoolExecutor(4) as pool:
        found = list(pool.map(lambda cache: cache.get_or_compute("key", load, tags=["tag"]), caches))
    assert (found, loads) == (["value"] * 4, [1])


@pytest.mark.slow
def test_a_holder_at_a_replica_never_reads_older_values_than_the_former_holder(nodes, connect):
    primary, standby = nodes.settle()
    there, here = connect(primary.url), connect(standby.url, timeout=0.7)

    def read(name):
        with contextlib.suppress(CacheTimeout, Unavailable), here.semaphore(name, 1):
            return here.get("key")
        return "refused"

    # The permits are reserved at first.
    with there.semaphore("first", 1), ThreadPoolExecutor(6) as pool, stopped(standby.child_pid("relay")):
        there.set("key", "new")
        # Some of these names are in another shard than the key.
        assert set(pool.map(read, range(6))) <= {"refused", "new"}
    wait_until(lambda: read(0) == "new", SETTLE_S, "a permit")


@pytest.mark.slow
def test_what_waits_for_the_standby(nodes, connect):
    primary, standby = nodes.settle()
    cache, strict = connect(primary.url), connect(primary.url, ack=1)
    has_loaded = threading.Event()
    cache.set("key", 1, tags=["tag"])
    connect(primary.url, prefix="cleared:").set("key", 1)
    calls = {
        "set with ack": lambda: strict.set("strict", 1),
        "load with ack": lambda: strict.get_or_compute("strictly loaded", has_loaded.set),
        "delete": lambda: cache.delete("key"),
        "delete_tag": lambda: cache.delete_tag("tag"),
        "add": lambda: cache.add("new", 1),
        "clear": connect(primary.url, prefix="cleared:").clear,
        "lock": lambda: cache.lock("lock", 60).__enter__().release(),
        "function": lambda: cache.client.with_options(ack_timeout=TIMEOUT_S).function_load(library("held")),
        "function at the Redis port": partial(load_by_redis, primary, library("resp")),
    }
    with ThreadPoolExecutor(len(calls)) as pool:
        with stopped(standby.child_pid("relay")):
            futures = {name: pool.submit(call) for name, call in calls.items()}
            cache.set("plain", 1)
            assert cache.get_or_compute("loaded", lambda: 2) == 2
            # LEASE is answered, and only FILL waits.
            assert has_loaded.wait(SETTLE_S)
            with pytest.raises(NotReplicated):
                cache.client.with_options(ack=0, ack_timeout=0.3).function_load(library("unconfirmed"))
            assert [name for name, future in futures.items() if future.done()] == []
        for future in futures.values():
            future.result()
    with shmcache.connect(standby.url) as client:
        assert b"name=held" in (standby.folder / f"{standby.name}.functions").read_bytes()
        assert client.fcall("held", 0) == b"held"


def test_max_staleness_turns_old_values_into_misses(nodes, connect):
    _, standby = nodes.settle()
    strict, tolerant = (connect(standby.url, max_staleness=0.3, when_down=how) for how in ("raise", "load"))
    tolerant.set("key", 1)
    wait_until(lambda: tolerant.get("key"), SETTLE_S, "a hit")
    with stopped(standby.child_pid("relay")):
        wait_until(lambda: tolerant.get("key") is None, SETTLE_S, "a miss")
        with pytest.raises(TooStale):
            strict.get("key")
        assert connect(standby.url).get("key") == 1


def test_locks_permits_and_loads_across_a_planned_failover(nodes, connect):
    first, second = caches = [connect(node.url) for node in nodes.settle()]
    is_loading, may_finish = threading.Event(), threading.Event()

    def slow_load():
        is_loading.set()
        assert may_finish.wait(SETTLE_S)
        return "old"

    with ThreadPoolExecutor(3) as pool:
        loader = pool.submit(first.get_or_compute, "key", slow_load)
        assert is_loading.wait(SETTLE_S)
        waiter = pool.submit(second.get_or_compute, "key", lambda: "new")
        with first.lock("lock", 60) as lock, first.semaphore("two", 2), second.semaphore("two", 2, ttl=60):
            token, third = lock.token, connect(nodes.primary().url).semaphore("two", 2)
            third_holder = pool.submit(third.acquire)
            first.client.function_load(library("kept"))
            hand_over(nodes)
            assert waiter.result() == "new"
            may_finish.set()
            assert loader.result() == "old"
            # A free permit is granted only after the time for reclaiming.
            with second.semaphore("other", 1):
                assert not third_holder.done()
            assert not any(cache.lock("lock").acquire(blocking=False) for cache in caches)
        assert third_holder.result()
        third.release()
    with second.lock("lock") as lock:
        assert lock.token > token
    assert [cache.get("key") for cache in (second, first)] == ["new", "new"]
    assert first.client.fcall("kept", 0) == b"kept"


def test_a_lost_permit_raises(nodes, connect):
    cache = connect(nodes.settle()[1].url)
    permit = cache.semaphore("one", 1)
    assert permit.acquire()
    assert cache.client.execute_command("LEAVE", permit.name, 0, "HOLDER", permit._own().holder)
    with pytest.raises(LockLost):
        permit.release()


def test_channels_join_all_nodes_also_after_a_failover(nodes):
    def receives(subscriber, send, data):
        """Hubs drop messages while they connect to each other."""
        send()
        messages = iter(lambda: subscriber.get_message(timeout=0.05), None)
        return any(message["data"] == data for message in messages)

    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(shmcache.connect(node.url, timeout=30)) for node in nodes.settle()]
        subscribers = [stack.enter_context(client.pubsub()) for client in clients]
        for subscriber in subscribers:
            subscriber.subscribe("news", "__keyspace@0__:watched")
        for turn in range(2):
            for number, client in enumerate(clients):
                for subscriber in subscribers:
                    text = b"%d %d" % (turn, number)
                    publish = partial(client.publish, "news", text)
                    wait_until(partial(receives, subscriber, publish, text), SETTLE_S, "a message")
                    write = partial(client.incr, "watched") if turn else partial(client.set, "watched", 1)
                    event = b"incrby" if turn else b"set"
                    wait_until(partial(receives, subscriber, write, event), SETTLE_S, "a notification")
            if not turn:
                hand_over(nodes)


@pytest.mark.parametrize("method", ["clear", "count"])
def test_a_scan_starts_again_at_the_new_primary(nodes, connect, monkeypatch, method):
    cache, steps, step = connect([node.tcp for node in nodes.settle()]), [], scans.Scan.step
    cache.set_many(dict.fromkeys(range(600), 0))

    async def interrupted(scan):
        steps.append(scan)
        if len(steps) == 5:
            hand_over(nodes)
            # A refused write makes the client move.
            cache.delete("other")
        return await step(scan)

    monkeypatch.setattr(scans, "CACHE_SCAN_KEYS", 20)
    monkeypatch.setattr(scans.Scan, "step", interrupted)
    found = getattr(cache, method)()
    assert len(steps) > 5
    assert (found, cache.count()) == ((None, 0) if method == "clear" else (600, 600))


def test_only_the_primary_serves_near_caches(nodes, connect):
    primary, standby = nodes.settle()
    cache = connect([standby.tcp, primary.tcp], near=10)
    cache.set("key", "old")
    with (
        shmcache.connect(f"{standby.tcp}?direct=true") as client,
        pytest.raises(LimitExceeded, match="only the primary"),
    ):
        near._ask(client)
    wait_until(lambda: cache.get("key") and cache.stats()["near_hits"], SETTLE_S, "a near hit")
    hand_over(nodes)
    wait_until(lambda: not cache.stats()["near_entries"], SETTLE_S, "an empty near cache")
    connect(standby.url).set("key", "new")
    hits = cache.stats()["near_hits"]
    wait_until(lambda: cache.get("key") == "new" and cache.stats()["near_hits"] > hits, SETTLE_S, "a new hit")


def test_the_repair_of_many_dropped_writes_starts_again_after_a_failover():
    dropped, cursors = DroppedWrites(), []
    dropped.add([b"k" * (DROPPED_KEY_BYTES_MAX + 1)])

    async def send(command):
        if command[0] == "SCAN":
            cursors.append(command[1])
            return (command[1] + 1) % 3, []

    run(repair_overflow(send, dropped, lambda: len(cursors) >= 2))
    assert cursors == [0, 1, 0, 1, 2]
    assert not dropped.is_pending
