"""During its full sync, a forwarding replica answers at once, and clients read their own writes."""

import asyncio
import contextlib
import threading
import time

import pytest
import redis

import shmcache
import shmcache.aio
from shmcache.client.routing.late_writes import LateWrites
from tests.replication.pairs import is_syncing, primary, wait_caught_up, wait_equal
from tests.replication.test_forwarding import wait_forwarding
from tests.support.hosts import hosts
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped
from tests.support.slow_work import SlowWork

TIMEOUT_S = 1_000
"""A call that waits for the sync outlasts the test."""


@contextlib.contextmanager
def held_sync(folder):
    """A primary, its replica, and what lets the sync go on."""
    slow = SlowWork(folder)
    slow.set({"full sync": 1 << 40})
    with primary(workers=2, environment=slow.environment) as one:
        with shmcache.connect(one.url) as client:
            client.mset({f"old{n}": n for n in range(100)})
        options = {"replica_of": one.tcp, "forward_writes": True, "resp": "127.0.0.1:0"}
        with running_instance(workers=3, **options) as two:
            try:
                wait_until(lambda: is_syncing(two))
                wait_forwarding(two)
                yield one, two, lambda: slow.set({})
            finally:
                slow.set({})


@pytest.fixture(scope="module")
def syncing(tmp_path_factory):
    with held_sync(tmp_path_factory.mktemp("slow")) as (_, two, _):
        yield two
        assert is_syncing(two)


def connect(instance, way):
    if way == "port":
        return redis.Redis(port=instance.resp_port, socket_timeout=TIMEOUT_S)
    return shmcache.connect(getattr(instance, way), timeout=TIMEOUT_S)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("way", ["url", "tcp", "port"])
def test_only_the_writer_reads_from_the_primary(syncing, way):
    keys = [f"{way}{n}" for n in range(10)]
    with connect(syncing, way) as writer, connect(syncing, way) as other:
        assert writer.get(keys[0]) is None
        for n, key in enumerate(keys):
            assert writer.set(key, n) and writer.get(key) == b"%d" % n
        assert writer.mget(keys) == [b"%d" % n for n in range(10)]
        assert writer.pipeline(transaction=False).get(keys[1]).exists(keys[2]).execute() == [b"1", 1]
        assert (
            sorted(writer.scan_iter(f"{way}?")) == sorted(writer.keys(f"{way}?")) == [*map(str.encode, keys)]
        )
        assert writer.hset(f"h{way}", "f", 1) and writer.hget(f"h{way}", "f") == b"1"
        assert writer.delete(keys[0]) and writer.get(keys[0]) is None
        assert other.get(keys[1]) is None


@pytest.mark.slow
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_a_cache_computes_once_and_sees_its_deletions(syncing, way):
    calls = []

    async def use():
        async with shmcache.aio.Cache(getattr(syncing, way), prefix=f"{way}:", timeout=TIMEOUT_S) as cache:
            await cache.set("async", 1)
            return await cache.get("async")

    with shmcache.Cache(getattr(syncing, way), prefix=f"{way}:", timeout=TIMEOUT_S) as cache:
        for _ in range(3):
            assert cache.get_or_compute("key", lambda: calls.append(1) or "value", ttl=60) == "value"
        assert calls == [1] and asyncio.run(use()) == 1
        cache.set("tagged", 1, tags=["tag"])
        assert cache.get_many(["tagged", "key"]) == {"tagged": 1, "key": "value"}
        cache.delete_tag("tag")
        cache.delete("key")
        assert (cache.get("tagged"), cache.get("key")) == (None, None)
        with cache.lock("lock"):
            assert cache.incr("n") == cache.get("n") == 1


@pytest.mark.slow
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_a_replica_that_waits_for_its_syncing_upstream_forwards_at_once(syncing, way):
    with running_instance(replica_of=syncing.tcp, forward_writes=True) as third:
        wait_forwarding(third)
        with connect(third, way) as client:
            assert client.set("chained", way) and client.get("chained") == way.encode()


@pytest.mark.slow
def test_another_database_counts_the_own_write_and_a_cursor_fits_a_double(syncing):
    with redis.Redis(port=syncing.resp_port, db=3) as client:
        assert client.mset({f"{{tag}}{n}": n for n in range(50)}) and client.dbsize() == 50
        assert 0 < client.scan(count=5)[0] < 2**53


@pytest.mark.slow
def test_reads_are_local_again_after_the_sync(tmp_path):
    with held_sync(tmp_path) as (one, two, release), contextlib.ExitStack() as stack:
        clients = {way: stack.enter_context(connect(two, way)) for way in ("url", "tcp", "port")}
        clients["cache"] = stack.enter_context(shmcache.Cache(two.url, timeout=TIMEOUT_S))
        for way, client in clients.items():
            client.set(way, b"late")
        release()
        wait_caught_up(two)
        wait_equal(one, two)
        assert all(client.get(way) == b"late" for way, client in clients.items())
        with stopped(one.worker_pid(0)), stopped(one.worker_pid(1)):
            assert all(client.get(way) == b"late" for way, client in clients.items())


def test_a_late_write_concerns_its_slot_until_a_later_request_is_not_late():
    late, before = LateWrites(), time.monotonic()
    late.note_reply([("SET", "a", 1), ("GET", "b")], before, is_late=True)
    reads = (
        ("GET", "a"),
        ("HGET", "{a}x", "f"),
        ("DBSIZE",),
        ("SCAN", 0),
        ("GET", "b"),
        ("SCAN", 5),
        ("PING",),
    )
    assert [late.concern([read]) for read in reads] == [True] * 4 + [False] * 3
    late.note_reply([("SET", "c", 1)], before, is_late=False)
    assert late.concern([("GET", "a")])
    late.note_reply([("GET", "a")], time.monotonic() + 1e-6, is_late=False)
    assert not late.is_pending and not late.concern([("GET", "a")])


@pytest.mark.slow
def test_writes_cross_a_slow_link_once_during_a_sync():
    """The writes take 60 % of the link, so the sync could not end if they crossed it twice."""
    value, link_bytes, written, done = bytes(range(256)) * 20, 2_000_000, 0, threading.Event()
    wide = {"listen": "tcp://0.0.0.0:7400", "relay_listen": "tcp://0.0.0.0:7410", "log_size": "32MB"}

    def write(client):
        nonlocal written
        began = time.monotonic()
        while not done.wait(max(0, began + written / (0.6 * link_bytes) - time.monotonic())):
            client.set(f"k{written // len(value) % 600}", value)
            written += len(value)

    with hosts(2, wire="user") as made, made[0].running_instance(workers=2, **wide) as one:
        made.wire().set("ab", rate_mbit=link_bytes * 8 / 1e6)
        with shmcache.connect(one.url) as client:
            client.mset({f"k{n}": value for n in range(600)})
            writer = threading.Thread(target=write, args=(client,))
            writer.start()
            try:
                with made[1].running_instance(replica_of=f"tcp://{made[0].address}:7400") as two:
                    wait_caught_up(two)
                    done.set()
                    wait_equal(one, two)
                    assert '"warning"' not in two.log()
            finally:
                done.set()
                writer.join()
