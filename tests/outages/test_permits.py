"""A restart admits no extra holder of a permit, unless a holder gets LockLost."""

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from cli.replication import relay_call
from tests.replication.pairs import pair, wait_caught_up
from tests.support.signals import stopped

HOLDER = """
import sys, shmcache
permit = shmcache.Cache(sys.argv[1], timeout=30).semaphore("s", 1)
permit.acquire()
print("held", flush=True)
input()
try:
    permit.release()
    print("released")
except shmcache.errors.LockLost:
    print("lost")
"""


@contextlib.contextmanager
def holding(url):
    with subprocess.Popen(
        [sys.executable, "-c", HOLDER, url], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as holder:
        try:
            assert holder.stdout.readline() == "held\n"
            yield holder
        finally:
            holder.kill()


def release(holder):
    return holder.communicate("\n", 60)[0].strip()


@pytest.mark.slow
@pytest.mark.parametrize(("way", "renews"), [("url", False), ("url", True), ("tcp", True)])
def test_a_paused_holder_learns_that_another_has_had_its_permit(instance, make, way, renews):
    with holding(getattr(instance, way)) as holder:
        with stopped(holder.pid):
            if way == "url":
                instance.wait_healed(0, instance.kill_worker())
            with make(instance.url, timeout=30).semaphore("s", 1, timeout=30):
                pass
            instance.wait_healed(0, instance.kill_worker())
        time.sleep(0.6 * renews)
        assert release(holder) == "lost"
    assert make(instance.url, timeout=30).semaphore("s", 1).acquire(timeout=30)


@pytest.mark.slow
def test_a_paused_holder_learns_of_it_after_a_failover_too(make):
    forwarding = {"workers": 2, "forward_writes": True, "relay_listen": "tcp://127.0.0.1:0"}
    with pair(forwarding, forwarding) as (primary, replica), holding(replica.url) as holder:
        with stopped(holder.pid):
            with make(primary.url, timeout=30).semaphore("s", 1, timeout=30):
                pass
            wait_caught_up(replica)
            os.kill(primary.snapshot().supervisor_pid, signal.SIGKILL)
            relay_call(replica.name, "promote", {}, 30)
        assert release(holder) == "lost"


@pytest.mark.slow
def test_a_permit_outlasts_a_long_outage_with_dropped_writes(instance, make):
    writer = make(instance.url)
    writer.client.set("key", 1)
    with holding(instance.url) as holder:
        instance.kill()
        writer.set("key", 2)
        time.sleep(3)
        instance.start()
        assert release(holder) == "released"


@pytest.mark.slow
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_a_restarted_worker_admits_no_extra_holder(instance, make, way):
    holder, other = (make(getattr(instance, way), timeout=30) for _ in range(2))
    with holder.semaphore("s", 1):
        instance.wait_healed(0, instance.kill_worker())
        assert not other.semaphore("s", 1).acquire(timeout=3)
    assert other.semaphore("s", 1).acquire(timeout=30)


def test_a_permit_that_was_not_reclaimed_is_reported(instance, make):
    permit = make(instance.url, timeout=30).semaphore("s", 1)
    permit.acquire()
    instance.stop()
    instance.start(cold=True)
    with pytest.raises(shmcache.errors.LockLost):
        permit.release()


@pytest.mark.parametrize("kind", ["lock", "semaphore"])
def test_a_waiter_keeps_its_place_when_it_asks_again(instance, make, monkeypatch, kind):
    cache, order, asked = make(instance.url, timeout=30), [], threading.Semaphore(0)
    guard = (lambda: cache.lock("l")) if kind == "lock" else lambda: cache.semaphore("s", 1)

    def begin_wait(wait_ms):
        is_first = threading.current_thread().name.endswith("_0")
        asked.release()
        return 400 if is_first else wait_ms

    def wait(name):
        with guard():
            order.append(name)

    monkeypatch.setattr(cache._threads.driver, "begin_wait", begin_wait)
    with ThreadPoolExecutor(2) as pool, guard():
        for name in ("first", "second"):
            pool.submit(wait, name)
            assert asked.acquire(timeout=30)
            time.sleep(0.1)
        assert asked.acquire(timeout=30) and asked.acquire(timeout=30)
        time.sleep(0.1)
    assert order == ["first", "second"]
