"""No wake-up is lost, and a request that waits at its worker sleeps."""

import asyncio
import os
import signal
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

import shmcache
from shmcache.client.routing import exchange
from shmcache.errors import WrongType
from shmcache.protocol.wire import codec, frames
from shmcache.protocol.wire.lines import Opening
from tests.support.instance import running_instance, wait_until

PING = codec.encode_commands([("PING",)])


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2) as found:
        yield found


def open_line(instance):
    """A line of a sync client, and a copy of its socket."""
    line = wait_until(Opening(instance.snapshot().shards[0].endpoints[-1], waits=True).line)
    return line, socket.socket(fileno=os.dup(line.fileno()))


def test_checking_a_line_for_a_reply_does_not_wait_on_its_socket(instance):
    """A call over several shards checks each line before it sleeps. Until then no worker sends a wake-up."""
    line, bell = open_line(instance)
    with bell:
        bell.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("@ll", 0, 0))
        # `take` holds the GIL, so only a signal could end its wait.
        alarms = []
        former = signal.signal(signal.SIGALRM, lambda *_: alarms.append(1))
        timer = signal.setitimer(signal.ITIMER_REAL, 10)
        try:
            assert line.take() is None
        finally:
            signal.signal(signal.SIGALRM, former)
            signal.setitimer(signal.ITIMER_REAL, *timer)
    assert not alarms


def test_wakeups_that_arrive_together_do_not_fill_the_socket(instance):
    """The worker gets one event for them. If it read one byte per event, a full socket would wake nobody."""
    line, bell = open_line(instance)
    worker = psutil.Process(instance.worker_pid())
    with bell:
        for number in range(1, 700):
            # One event for each send: the protocol, too, wakes only a worker that sleeps.
            while worker.status() != psutil.STATUS_SLEEPING:
                os.sched_yield()
            bell.send(bytes(4), socket.MSG_DONTWAIT)
            line.send(frames.pack_header(request_id=number), PING)
            wait_until(line.wait, 20)


def test_an_error_reply_keeps_the_connection(instance):
    with shmcache.connect(instance.tcp) as client:
        client.rpush("list", 1)
        line = (pool := client._channels.lines(instance.tcp)).take()
        pool.give(line)
        with pytest.raises(WrongType):
            client.incr("list")
        assert pool.take() is line


def wait_for_lock(url, is_asyncio, name, timeout):
    """Whether the lock was acquired."""

    async def main():
        async with shmcache.aio.Cache(url) as cache, cache.lock(name, timeout=timeout):
            return True

    if is_asyncio:
        return asyncio.run(main())
    with shmcache.Cache(url) as cache, cache.lock(name, timeout=timeout):
        return True


@pytest.fixture
def reviews(monkeypatch):
    """For each thread, how often its lock request was reviewed because a timer ran out."""
    found, review = {}, exchange._review

    def counted(route, search, waiting, *rest):
        if any(exchange.wait_ms(request.commands) for request in waiting.values()):
            found[threading.get_ident()] = found.get(threading.get_ident(), 0) + 1
        review(route, search, waiting, *rest)

    monkeypatch.setattr(exchange, "_review", counted)
    return found


def test_lock_waiters_sleep(instance, reviews):
    """A waiter that polled every 50 ms would be reviewed 20 times a second."""
    ways = [(url, is_asyncio) for url in (instance.url, instance.tcp) for is_asyncio in (False, True)]
    with shmcache.Cache(instance.url) as cache, ThreadPoolExecutor(len(ways)) as threads:
        with cache.lock("sleep", 60):
            waiters = [threads.submit(wait_for_lock, *way, "sleep", 60) for way in ways]
            wait_until(lambda: len(reviews) == len(ways), 30)
            reviews.clear()
            began = time.monotonic()
            time.sleep(0.6)
            assert max(reviews.values(), default=0) <= 2 + 4 * (time.monotonic() - began)
        assert all(waiter.result() for waiter in waiters)


def test_the_death_of_a_worker_wakes_its_lock_waiters(instance, reviews, monkeypatch):
    monkeypatch.setattr(exchange, "CLIENT_PARKED_POLL_MS", 600_000, raising=False)
    shard = instance.snapshot().slots[2 * shmcache._engine.key_slot("lock:death")]
    with shmcache.Cache(instance.url) as cache, ThreadPoolExecutor(2) as threads:
        with cache.lock("death", 60):
            waiters = [threads.submit(wait_for_lock, instance.url, way, "death", 50) for way in (False, True)]
            wait_until(lambda: len(reviews) == 2, 30)
            instance.wait_healed(shard, instance.kill_worker(shard), 30)
        assert all(waiter.result(30) for waiter in waiters)
