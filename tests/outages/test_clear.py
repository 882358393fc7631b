"""`clear` and `delete_matching` delete only strings, and no lock. The same holds for their marks."""

import contextlib
import uuid

import pytest

import shmcache
from shmcache.cache.scans import Scan
from shmcache.errors import LockTimeout, ShmcacheError
from tests.outages.bystanders import has_marks
from tests.support.instance import wait_until


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize(("prefix", "method"), [("", "clear"), ("shop:", "clear"), ("", "delete_matching")])
def test_locks_and_queues_stay(instance, make, prefix, method, is_down):
    cache, client = make(instance.url, prefix=prefix), make(instance.url, timeout=30).client
    holders = [make(instance.url, prefix=prefix + inner, timeout=30) for inner in ("", "inner:")]
    holders[0].set_many({"text": "a", "empty": "", "block:1": "0" * 24, "md5": "0" * 32, (1, 2): 3})
    holders[0].set("tagged", 1, tags=["sale"])
    for token in (uuid.uuid1().hex, uuid.uuid4().hex):
        assert holders[0].add(token, token) and holders[0].get(token) == token
        client.set(f"{prefix}claim:{token}", "0" * 32, nx=True)
    client.rpush(f"{prefix}jobs", "job")
    # This is how redis-py and 0.4.0 take a lock.
    client.set(f"{prefix}nightly", uuid.uuid1().hex, nx=True)
    with contextlib.ExitStack() as held:
        held.enter_context(client.lock(f"{prefix}export"))
        for holder in holders:
            held.enter_context(holder.lock("report", 60))
        if is_down:
            instance.kill()
        with pytest.raises(ShmcacheError) if is_down else contextlib.nullcontext():
            cache.clear() if method == "clear" else cache.delete_matching("*")
        if is_down:
            instance.start()
            wait_until(lambda: not has_marks(instance.name))
        left = ["export", "inner:lock:report", "jobs", "lock:report", "nightly"]
        left += ["tag:sale"] * (method != "clear")
        assert sorted(client.keys()) == [f"{prefix}{key}".encode() for key in left]


def test_a_permit_stays(instance):
    with shmcache.Cache(instance.url) as cache, cache.semaphore("exports", 1):
        cache.clear()
        with pytest.raises(LockTimeout), cache.semaphore("exports", 1, timeout=0):
            pass


def test_a_lock_that_changes_hands_during_the_scan_stays(instance, monkeypatch):
    with shmcache.Cache(instance.url) as cache:
        first, second = cache.client.lock("export"), cache.client.lock("export")
        step, each = Scan.step, cache._threads.driver.each

        async def scan_and_release(scan):
            if names := await step(scan):
                first.release()
            return names

        async def read_and_acquire(commands):
            results = await each(commands)
            if results == [b""]:
                assert second.acquire(blocking=False)
            return results

        first.acquire()
        monkeypatch.setattr(Scan, "step", scan_and_release)
        monkeypatch.setattr(cache._threads.driver, "each", read_and_acquire)
        cache.clear()
        assert second.owned()
