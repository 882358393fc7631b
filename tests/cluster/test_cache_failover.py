"""`Cache` and the framework backends while the primary's host dies or freezes."""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from django.conf import settings
from dogpile.cache import make_region

import shmcache
import shmcache.django
from shmcache.cachelib import ShmCache
from shmcache.errors import Unavailable
from shmcache.limits import NEAR_STALE_S_MAX
from tests.outages import oracle
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, has_lease, replica_set
from tests.support.seeds import run_seed
from tests.support.signals import stopped
from tests.support.tiers import scaled

pytestmark = pytest.mark.slow
LIBRARY = "#!lua name=kept\nredis.register_function('kept', function() return 1 end)"


def fault(nodes, node, kind):
    if kind == "killed":
        return contextlib.nullcontext(nodes.kill_host(node))
    if kind == "frozen":
        return stopped(node.pid, *node.child_pids())
    # Its workers, router and hub still answer.
    return stopped(node.pid, node.child_pid("agent"), node.child_pid("relay"))


@pytest.mark.parametrize("kind", ["killed", "frozen", "fenced"])
def test_what_a_cache_keeps_across_an_unplanned_failover(etcd, kind):
    with replica_set(etcd, channels=True, failover_after="3s") as nodes, contextlib.ExitStack() as stack:
        primary, standby, third = nodes.settle()
        addresses = [node.tcp for node in nodes.running()]

        def connect(url, **options):
            return stack.enter_context(
                shmcache.Cache(url, prefix="p:", timeout=30, when_down="raise", **options)
            )

        caches = [connect(url) for url in (standby.url, third.url, addresses)]
        near, is_loading, may_finish = connect(addresses, near=10), threading.Event(), threading.Event()
        pool = stack.enter_context(ThreadPoolExecutor(8))
        stack.callback(may_finish.set)

        def slow_load():
            is_loading.set()
            may_finish.wait()
            return "old"

        near.set("near", "old")
        wait_until(lambda: near.get("near") and near.stats()["near_hits"], SETTLE_S, "a near hit")
        loader = pool.submit(caches[2].get_or_compute, "loaded", slow_load, load_timeout=300)
        assert is_loading.wait(SETTLE_S)
        waiters = [pool.submit(cache.get_or_compute, "loaded", lambda: "new") for cache in caches[:2]]
        locks = [cache.lock(number, 10) for number, cache in enumerate(caches)]
        permits = [cache.semaphore("three", 3) for cache in caches]
        assert all(hold.acquire() for hold in locks + permits)
        tokens, fourth = [lock.token for lock in locks], caches[0].semaphore("three", 3)
        fourth_holder = pool.submit(fourth.acquire, timeout=SETTLE_S)
        caches[2].set_many({"deleted": 1, "tagged": 1}, tags=["tag"])
        caches[2].client.function_load(LIBRARY)
        assert caches[2].delete("deleted")
        caches[2].delete_tag("tag")
        assert caches[2].add("added", 1)

        with fault(nodes, primary, kind):
            began = time.monotonic()
            pauses = [pool.submit(cache.set, "paused", 1, tags=["other"]) for cache in caches]
            assert nodes.primary(other_than=primary) is standby
            caches[0].set("near", "new")
            time.sleep(NEAR_STALE_S_MAX)
            hits = near.stats()["near_hits"]
            assert near.get("near") == "new" or near.stats()["near_hits"] == hits
            wait_until(lambda: near.get("near") == "new", SETTLE_S, "the new value")
            assert [future.result() for future in pauses + waiters] == [None] * 3 + ["new"] * 2
            may_finish.set()
            assert loader.result() == "old"
            # The locks outlive their TTL only by renewals at the new primary.
            time.sleep(max(0, began + 11 - time.monotonic()))
            assert not fourth_holder.done()
            for number, cache in enumerate(caches):
                assert not cache.lock(number).acquire(blocking=False)
                assert cache.get_many(["deleted", "tagged", "added", "loaded"]) == {
                    "added": 1,
                    "loaded": "new",
                }
                assert cache.client.fcall("kept", 0) == 1
            with caches[1].client.pubsub(ignore_subscribe_messages=True) as subscriber:
                subscriber.subscribe("news")
                wait_until(
                    lambda: [caches[2].client.publish("news", 1), subscriber.get_message(timeout=0.1)][1],
                    SETTLE_S,
                    "a message from the new primary",
                )
            for hold in locks + permits:
                hold.release()
            assert fourth_holder.result()
            fourth.release()
            for lock, token in zip(locks, tokens, strict=True):
                with lock:
                    assert lock.token > token


def test_a_lock_that_the_standby_lacks_has_one_holder(etcd):
    with replica_set(etcd, (2, 1), failover_after="3s") as nodes, ThreadPoolExecutor(1) as pool:
        primary, standby = nodes.settle()
        with shmcache.Cache(primary.url, timeout=60) as old, shmcache.Cache(standby.url, timeout=60) as new:
            with fault(nodes, primary, "fenced"):
                first = old.lock("lock", 60)
                first_holder = pool.submit(first.acquire, blocking=False)
                wait_until(partial(old.client.exists, first.name), SETTLE_S, "the lock at the old primary")
                nodes.primary(other_than=primary)
                second = new.lock("lock", 60)
                assert second.acquire(timeout=SETTLE_S)
            assert first_holder.result() is False
            second.release()


def test_backends_pause_during_a_failover_and_miss_without_a_primary(etcd):
    if not settings.configured:
        settings.configure(SECRET_KEY="first", ALLOWED_HOSTS=["*"], LOGGING_CONFIG=None, TIME_ZONE=None)
    with replica_set(etcd, (2, 1)) as nodes, contextlib.ExitStack() as stack:
        primary, standby = nodes.settle()
        addresses, options = [primary.tcp, standby.tcp], {"timeout": 30, "when_down": "raise"}
        django, cachelib = (
            shmcache.django.Cache(addresses, {"OPTIONS": options}),
            ShmCache(addresses, **options),
        )
        region = make_region().configure(
            "shmcache", arguments={"url": addresses, "ack": "standby", **options}
        )
        brief = shmcache.django.Cache(addresses, {"OPTIONS": {"timeout": 1}})
        for backend in (django, cachelib, region.backend, brief):
            stack.callback(backend._cache.close)
        assert django.add("before", 1)
        assert cachelib.add("before", 1)
        region.set("before", 1)
        nodes.kill_host(primary)
        assert django.get_or_set("after", lambda: 2) == region.get_or_create("after", lambda: 2) == 2
        assert cachelib.set("after", 2)
        for backend in (django, cachelib, region):
            assert (backend.get("before"), backend.get("after")) == (1, 2)
        assert has_lease(standby)
        nodes.kill_host(standby)
        assert brief.get("before") is None
        assert brief.get_or_set("before", lambda: 3) == 3
        with pytest.raises((Unavailable, TimeoutError)):
            brief.delete("before")


@pytest.mark.timeout(900)
def test_no_old_value_returns_after_a_failover(etcd):
    @contextlib.contextmanager
    def failover():
        primary, _ = nodes.settle()
        nodes.kill_host(primary)
        yield
        nodes.primary(other_than=primary)
        nodes.start(primary)
        nodes.settle()

    with replica_set(etcd, (1, 1), ack="standby") as nodes:
        addresses = [node.tcp for node in nodes.settle()]
        failovers = (failover() for _ in range(scaled(1, 10)))
        findings, counts = oracle.run_without_marks([addresses], failovers, run_seed(), calls=60)
    # The failover may end before any write has failed.
    assert not findings and counts["hits"]
