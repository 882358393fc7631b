"""`acquire` and `release`, permits with a TTL, and the renewal thread's life."""

import asyncio
import gc
import os
import signal
import subprocess
import sys
import threading

import pytest

import shmcache
from shmcache.cache import background
from shmcache.errors import DataError, LockError, LockLost
from tests.support.instance import wait_until
from tests.support.signals import suspend

GUARDS = pytest.mark.parametrize(("kind", "argument"), [("lock", 60), ("semaphore", 1)])


@pytest.mark.slow
@GUARDS
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_acquire_and_release(instance, prefix, way, kind, argument):
    with shmcache.Cache(getattr(instance, way), prefix=prefix, timeout=20) as cache:
        first, second = (getattr(cache, kind)("g", argument, timeout=0.01) for _ in range(2))
        assert first.acquire() is True
        assert [second.acquire(), second.acquire(False), second.acquire(timeout=0.02)] == [False] * 3
        with pytest.raises(LockError):
            second.release()
        with pytest.raises(DataError):
            second.acquire(False, 1)
        releaser = threading.Timer(0.05, first.release)
        releaser.start()
        assert second.acquire(timeout=-1) is True
        releaser.join()
        second.release()
        with pytest.raises(LockError):
            second.release()


@GUARDS
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_acquire_and_release_with_asyncio(instance, prefix, way, kind, argument):
    async def main():
        async with shmcache.aio.Cache(getattr(instance, way), prefix=prefix, timeout=20) as cache:
            first, second = (getattr(cache, kind)("g", argument) for _ in range(2))
            assert await first.acquire() is True
            assert [await second.acquire(False), await second.acquire(timeout=0.02)] == [False] * 2
            waiter = asyncio.create_task(second.acquire())
            await first.release()
            assert await waiter is True
            await second.release()
            with pytest.raises(LockError):
                await second.release()

    asyncio.run(main())


@pytest.mark.needs_server
def test_the_permit_of_a_stopped_holder_expires(local, instance, prefix):
    program = f"""import shmcache
try:
    with shmcache.Cache({instance.url!r}, prefix={prefix!r}).semaphore("s", 1, ttl=0.3):
        input("holds\\n")
except shmcache.errors.LockLost:
    print("lost")"""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", program], **pipes) as process:
        assert process.stdout.readline() == b"holds\n"
        suspend(process.pid)
        try:
            with local.semaphore("s", 1, timeout=20):
                pass
        finally:
            process.send_signal(signal.SIGCONT)
        assert process.communicate(b"\n")[0] == b"lost\n"


def test_a_permit_is_renewed_beyond_its_ttl(local):
    with local.semaphore("s", 1, ttl=4):
        assert not local.semaphore("s", 1).acquire(timeout=4.2)
    for ttl in (0, 601, "1"):
        with pytest.raises(DataError):
            local.semaphore("s", 1, ttl=ttl)


def test_release_raises_if_the_lock_was_lost(local):
    lock = local.lock("l")
    lock.acquire()
    local.delete("lock:l")
    with pytest.raises(LockLost):
        lock.release()


def new_threads(before):
    return [thread for thread in threading.enumerate() if thread not in before]


@pytest.mark.parametrize("end", ["close", "drop", "idle"])
def test_the_idle_renewal_thread_ends(instance, prefix, monkeypatch, end):
    monkeypatch.setattr(background, "RENEWAL_IDLE_S", 0.05 if end == "idle" else 600)
    cache, before = shmcache.Cache(instance.url, prefix=prefix, timeout=20), threading.enumerate()
    with cache.lock("l", 600), cache.semaphore("s", 1):
        (thread,) = new_threads(before)
    if end == "close":
        cache.close()
    elif end == "drop":
        del cache
        gc.collect()
    thread.join(20)
    assert not thread.is_alive()


def test_a_sleeping_thread_is_woken_only_for_an_earlier_renewal(monkeypatch):
    monkeypatch.setattr(background, "RENEWAL_IDLE_S", 600)
    sent, wakes = threading.Event(), []
    renewals = background.Renewals(lambda commands: sent.set() or commands)
    renewer, wake = renewals._renewer, background.Latch.set
    monkeypatch.setattr(
        background.Latch, "set", lambda own: (own is renewer.alarm and wakes.append(own), wake(own))
    )
    for every_s in [1000] * 5 + [300] * 5:
        renewals.add(renewal := background.Renewal([("PING",)], every_s))
        renewals.remove(renewal)
        wait_until(lambda: (alarm := renewer.alarm)._wakers and not alarm.is_set)
    assert len(wakes) == 1
    renewals.add(renewal := background.Renewal([("PING",)], 0.01))
    assert sent.wait(20)
    renewals.remove(renewal)
    renewals.end_idle_thread()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_successive_locks_share_one_thread_which_a_fork_ends(local, monkeypatch):
    monkeypatch.setattr(background, "RENEWAL_IDLE_S", 600)
    before, used = threading.enumerate(), set()
    for _ in range(20):
        with local.lock("l"):
            used.update(new_threads(before))
    assert len(used) == 1
    (thread,) = new_threads(before)
    if not (child := os.fork()):
        os._exit(0)
    assert not os.path.exists(f"/proc/self/task/{thread.native_id}")
    os.waitpid(child, 0)
