"""The exception of a signal handler leaves no lock held, and stops no background thread."""

import asyncio
import contextlib
import json
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import shmcache
from shmcache.cache import holds
from tests.support.instance import running_instance
from tests.support.tiers import scaled

LOCKING = """
import random, signal, threading
from shmcache.protocol.threads import locked

def repeat():
    while True:
        locked(lock, abs, 1)

signal.signal(signal.SIGALRM, signal.default_int_handler)
random.seed(1)
lock = threading.RLock()
for _ in range(500):
    try:
        signal.setitimer(signal.ITIMER_REAL, random.uniform(0.00001, 0.00005))
        repeat()
    except KeyboardInterrupt:
        assert not lock.locked()
"""


def test_an_internal_lock_is_never_left_held():
    subprocess.run([sys.executable, "-c", LOCKING], check=True)


@pytest.mark.slow
@pytest.mark.timeout(scaled(180, 1800))
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_interrupted_calls_leave_no_hang_and_no_second_holder(way):
    total, program = scaled(500, 50_000), Path(__file__).with_name("signalled.py").read_text()
    with running_instance(workers=2, channels=True) as instance:
        command = [sys.executable, "-c", program, getattr(instance, way), str(total), "1"]
        counts = json.loads(subprocess.check_output(command))
    assert sum(counts.values()) == total
    assert min(counts.values()) > total / 20


@pytest.mark.parametrize(("kind", "argument"), [("lock", 600), ("semaphore", 1)])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_block_whose_exit_is_interrupted_frees_its_hold(local, monkeypatch, kind, argument, is_async):
    def interrupt(*_):
        raise InterruptedError

    async def block():
        with contextlib.suppress(InterruptedError):
            if is_async:
                async with getattr(local, kind)("g", argument):
                    monkeypatch.setattr(holds._Guard, "_release", interrupt)
            else:
                with getattr(local, kind)("g", argument):
                    monkeypatch.setattr(holds._Guard, "_release", interrupt)

    asyncio.run(block())
    monkeypatch.undo()
    with getattr(local, kind)("g", argument, timeout=20):
        pass


def test_a_block_that_ends_in_another_thread_frees_only_its_own_permit(instance, prefix):
    """FastAPI runs the two halves of a dependency in any threads of its pool."""

    def dependency():
        with shared:
            yield

    with shmcache.Cache(instance.url, prefix=prefix, timeout=20) as cache:
        shared, first, second = cache.semaphore("s", 2), dependency(), dependency()
        next(first), next(second)
        kept = shared._holds[0]
        thread = threading.Thread(target=list, args=[first])
        thread.start()
        thread.join()
        assert len(shared._holds) == 1
        assert shared._holds[0] is not kept
        list(second)


def interrupt(*_):
    raise KeyboardInterrupt


@pytest.mark.needs_server
def test_a_permit_outlasts_the_channel_that_an_interrupted_call_drops(instance, prefix):
    with shmcache.Cache(instance.url, prefix=prefix) as cache, cache.semaphore("s", 1):
        channels = cache.client._channels
        dropped = [line for pool in channels._lines.values() for line in iter(pool.take, None)]
        assert any(line.may_hold_leases for line in dropped)
        dropped.clear()
        assert not cache.semaphore("s", 1).acquire(timeout=0.5)


@pytest.mark.parametrize("step", ["set", "get_stamped", "release"])
def test_an_interrupted_block_frees_a_lock_of_the_client(instance, prefix, monkeypatch, step):
    with shmcache.connect(instance.url) as client:
        lock, write = client.lock(f"{prefix}job"), client.set
        failing = (lambda *args, **named: interrupt(write(*args, **named))) if step == "set" else interrupt
        monkeypatch.setattr(lock if step == "release" else lock.client, step, failing)
        with pytest.raises(KeyboardInterrupt), lock:
            pass
        assert not lock.locked()
