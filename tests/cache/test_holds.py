"""Locks and semaphores."""

import asyncio
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache
from shmcache.errors import LockLost, LockTimeout
from tests.client.test_patched_sockets import PATCHES
from tests.support.instance import wait_until
from tests.support.tiers import scaled


def test_one_holder_at_a_time_with_growing_tokens(cache):
    lock, tokens = cache.lock("l"), []

    def hold(_):
        with lock:
            tokens.append(lock.token)
            time.sleep(0.001)
            assert tokens[-1] == lock.token

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(hold, range(20)))
    assert tokens == sorted(set(tokens)) and len(tokens) == 20


@pytest.mark.needs_server
def test_locks_of_redis_py_and_ours_exclude_each_other(local, instance, prefix):
    with redis.Redis(port=instance.resp_port) as other:
        theirs = other.lock(prefix + "lock:l", timeout=60)
        with local.lock("l"):
            assert not theirs.acquire(blocking=False)
        for timeout in (0, 0.05):
            with theirs, pytest.raises(LockTimeout), local.lock("l", timeout=timeout):
                pass


@pytest.mark.needs_server
def test_a_lock_is_renewed_and_outlives_workers(local, instance, client, prefix):
    with local.lock("l", 3) as lock:
        for shard in range(2):
            instance.wait_healed(shard, instance.kill_worker(shard))
        wait_until(lambda: client.key_stamp(prefix + "lock:l") > lock.token)
    assert "lock:l" not in local


def test_a_lost_lock_is_told_and_left_to_its_new_holder(local):
    with pytest.raises(LockLost), local.lock("l"):
        local.client.set(local.lock("l").name, "another")
    assert local["lock:l"] == "another"
    with pytest.raises(KeyError), local.lock("m"):
        local.delete("lock:m")
        raise KeyError


def test_a_semaphore_admits_so_many(cache, monkeypatch):
    monkeypatch.setattr("shmcache.cache.holds.LEASE_REMOTE_MS", 20_000)
    with cache.semaphore("s", 2):
        # A worker that another test has restarted grants no new permit for 2 s.
        permit = cache.semaphore("s", 2, timeout=0.02)
    for _ in range(2):
        with permit, permit, pytest.raises(LockTimeout), permit:
            pass


@pytest.mark.parametrize("way", ["url", "tcp"])
@pytest.mark.needs_server
def test_all_that_a_killed_process_held_comes_free(local, instance, prefix, way):
    program = f"""import shmcache
cache = shmcache.Cache({getattr(instance, way)!r}, prefix={prefix!r})
with cache.lock("l", 0.5), cache.semaphore("s", 1):
    cache.get_or_compute("k", lambda: input("loads\\n"), load_timeout=600)"""
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"loads\n"
        process.kill()
    with local.lock("l", timeout=20), local.semaphore("s", 1, timeout=20):
        assert local.get_or_compute("k", lambda: "next") == "next"


@pytest.mark.parametrize(("kind", "argument"), [("lock", 600), ("semaphore", 1)])
def test_a_cancelled_waiter_takes_nothing(instance, prefix, kind, argument):
    async def main():
        async with shmcache.aio.Cache(instance.url, prefix=prefix) as cache:
            guard = getattr(cache, kind)("g", argument, timeout=20)
            async with guard:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(guard.__aenter__(), 0.05)
            async with guard:
                return True

    assert asyncio.run(main())


def test_a_cancelled_request_that_arrives_after_its_withdrawal_leaves_no_lock(instance, client, prefix, monkeypatch):
    cache, delayed, arrived = shmcache.aio.Cache(instance.url, prefix=prefix), [], []
    send = cache._state.renewals._send

    def overtake(commands):
        results = send(commands)
        if delayed:
            arrived.append(client.execute_command(*delayed.pop()))
        return results

    monkeypatch.setattr(cache.client, "_unchecked_run", lambda command, _: delayed.append(command) or asyncio.Future())
    monkeypatch.setattr(cache._state.renewals, "_send", overtake)
    with pytest.raises(TimeoutError):
        asyncio.run(asyncio.wait_for(cache.lock("l", 600).__aenter__(), 0.05))
    wait_until(lambda: any(arrived) and not client.exists(prefix + "lock:l"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("library", "result", "way"),
    [
        ("gevent", "get", "url"),
        ("eventlet", "wait", "tcp"),
        *scaled([], [("gevent", "get", "tcp"), ("eventlet", "wait", "url")]),
    ],
)
def test_a_waiting_greenlet_lets_the_holder_run(instance, prefix, way, library, result):
    program = f"""{PATCHES[library]}
import {library} as green, shmcache
def work(number):
    cache = shmcache.Cache({getattr(instance, way)!r}, prefix={prefix!r})
    for guard in (cache.lock("l", 600, timeout=10), cache.semaphore("s", 1, timeout=10)):
        with guard:
            green.sleep(0.03)
    return cache.get_or_compute("k", lambda: green.sleep(0.2) or number)
print(len(set(one.{result}() for one in [green.spawn(work, number) for number in range(3)])))"""
    assert subprocess.check_output([sys.executable, "-c", program]) == b"1\n"
