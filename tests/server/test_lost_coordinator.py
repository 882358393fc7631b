"""A coordinator dies while it holds another shard. The test plays the coordinator, so that the moment is exact."""

import os
import signal
import struct
import time

import psutil
import pytest

import shmcache
from shmcache import _engine
from shmcache.protocol.wire import codec, frames
from shmcache.protocol.wire.lines import SCHEME, Opening
from tests.support.instance import running_instance, wait_until
from tests.support.signals import suspend

ASK, ASK_AND_PREPARE = 1, 5
KEY = "{a}counter"
"""Of the second of two shards."""
INCREMENTS = {
    "command": (0, ("INCR", KEY)),
    "transaction": (frames.TRANSACTION, ("INCR", KEY)),
    "script": (frames.SCRIPTS, ("EVAL", "return redis.call('INCR', KEYS[1])", 1, KEY)),
    "script in a transaction": (frames.SCRIPTS | frames.TRANSACTION, ("EVAL", "return redis.call('INCR', KEYS[1])", 1, KEY)),
}


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2) as found:
        yield found


def line_to(instance, **how):
    endpoint = next(found for found in instance.snapshot().shards[1].endpoints if found.startswith(SCHEME))
    return wait_until(Opening(endpoint, waits=True, **how).line)


def ask(line, kind, *commands):
    now_us = time.time_ns() // 1000
    line.send(struct.pack("<BBHHHQQ", _engine.PEERS_VERSION, kind, 0, 0, 0, now_us, now_us), codec.encode_commands(commands))


@pytest.mark.parametrize("way", INCREMENTS)
def test_requests_of_the_same_turn_wait_until_the_prepared_part_has_ended(instance, way):
    """They neither see the part, nor are they lost with it."""
    flags, command = INCREMENTS[way]
    with shmcache.connect(instance.url) as cache:
        cache.set(KEY, 0)
        before, coordinator, after = line_to(instance), line_to(instance, is_peer=True), line_to(instance)
        worker = psutil.Process(instance.worker_pid(1))
        time.sleep(0.05)
        suspend(worker.pid)
        try:
            request = frames.pack_header(flags, slot=frames.SLOT_MAX), codec.encode_commands([command])
            before.send(*request)
            ask(coordinator, ASK_AND_PREPARE, ("INCRBY", KEY, 1000))
            after.send(*request)
        finally:
            os.kill(worker.pid, signal.SIGCONT)
        wait_until(coordinator.wait)
        del coordinator
        assert sorted(codec.decode_results(wait_until(line.wait)[1]) for line in (before, after)) == [[1], [2]]
        assert cache.incr(KEY) == 3
        assert instance.worker_pid(1) == worker.pid
        # The log has no gap, either.
        instance.wait_healed(1, instance.kill_worker(1))
        assert cache.get(KEY) == b"3"


@pytest.mark.parametrize("kind", [ASK, ASK_AND_PREPARE])
def test_a_coordinator_that_dies_during_a_long_answer_leaves_nothing(instance, kind):
    with shmcache.connect(instance.url) as cache:
        cache.mset({KEY: 0, "{a}long": bytes(1 << 20)})
        coordinator = line_to(instance, is_peer=True)
        ask(coordinator, kind, ("INCRBY", KEY, 1000), ("GET", "{a}long"))
        while coordinator.taken < coordinator.sent:
            time.sleep(0.001)
        del coordinator
        assert cache.incr(KEY) == 1
        assert cache.get(KEY) == b"1"
