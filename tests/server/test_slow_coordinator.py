"""A transaction stays whole if its coordinator pauses, or dies and has no successor for long."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from unittest.mock import Mock

import psutil
import pytest

import shmcache
from shmcache import _engine
from shmcache.protocol.wire import codec
from shmcache.server.common import shard_regions
from shmcache.server.worker import prepared_parts
from tests.support.instance import remove_objects, running_instance, wait_until
from tests.support.signals import suspend

TOKEN = 7
READ_SLOWLY = """
local first = redis.call('GET', ARGV[1])
for _ = 1, tonumber(ARGV[3]) do end
return {first, redis.call('GET', ARGV[2])}
"""


@pytest.fixture
def name(monkeypatch):
    """Of regions whose prepared parts are overdue at once."""
    for module in (shard_regions, prepared_parts):
        monkeypatch.setattr(module, "TRANSACTION_HELD_S_MAX", 0)
    name = f"overdue{os.getpid()}"
    yield name
    remove_objects(name)


def prepared(name, shard):
    settings = SimpleNamespace(instance=name, shard=shard, create=True, gid=-1)
    fds = shard_regions.open_regions(settings)
    owner = _engine.Owner.create(*fds, memory_bytes=16 << 20, shard=shard, shards=2, log_bytes=64 << 10)
    owner.prepare(codec.encode_commands([("SET", "key", "new")]), TOKEN, 0)
    return settings, fds, owner


@pytest.fixture(params=["worker", "successor"])
def commits(request, name):
    """A function that waits as shard 1 does, and says whether its part is committed."""
    settings, fds, owner = prepared(name, 1)

    def wait():
        if request.param == "successor":
            return shard_regions.was_decided(settings, fds[0], Mock())
        part = prepared_parts.Preparing(owner, Mock(), Mock(), settings, Mock())
        part.adopt(TOKEN, 0)
        while part.token:
            time.sleep(part.wait_ms() / 1000)
            part.look()
        return owner.command("GET", "key") == b"new"

    yield wait
    for fd in fds:
        os.close(fd)


def start_decider(name, point=None, pause_s=0.0):
    """The pid of a process that has prepared shard 0, and commits after the pause unless it dies at the point."""
    reading, writing = os.pipe()
    if not (pid := os.fork()):
        try:
            _, _, owner = prepared(name, 0)
            os.write(writing, b"x")
            time.sleep(pause_s)
            if point:
                _engine.arm_fail_point(point, 0)
            owner.commit_prepared([1])
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading, "rb") as pipe:
        assert pipe.read(1)
    return pid


@pytest.mark.parametrize(("point", "is_committed"), [("DecisionNoted", False), ("PreparedPublished", True)])
def test_the_log_of_a_dead_decider_decides(name, commits, point, is_committed):
    os.waitpid(start_decider(name, point), 0)
    assert commits() is is_committed


def test_a_living_decider_is_awaited(name, commits):
    pid = start_decider(name, pause_s=0.2)
    try:
        assert commits()
    finally:
        os.waitpid(pid, 0)


def test_a_part_waits_for_the_function_libraries_of_its_transaction(name, tmp_path):
    settings = SimpleNamespace(instance=name, shard=1, gid=-1, folder=tmp_path)

    def outcome(seconds_left):
        return shard_regions.outcome_of_part(settings, 0, TOKEN, time.monotonic() + seconds_left, Mock())

    os.waitpid(start_decider(name), 0)
    assert outcome(60) is True
    (tmp_path / f"{name}.functions.pending").touch()
    assert (outcome(60), outcome(0)) == (None, True)


def test_a_decider_without_regions_is_not_awaited(commits):
    assert not commits()


@pytest.mark.slow
def test_a_read_from_a_killed_worker_is_not_mixed_with_later_ones():
    """The successor is not held, so an MSET can pass between two reads of a script."""
    keys = "b", "c", "a"  # Of shards 0, 1 and 2.
    with (
        running_instance(workers=3, script_time=60_000, worker_timeout=0) as instance,
        shmcache.connect(instance.url, timeout=60) as reader,
        shmcache.connect(instance.url) as writer,
        ThreadPoolExecutor(1) as pool,
    ):
        writer.mset(dict.fromkeys(keys, "old"))
        assert reader.eval(READ_SLOWLY, 1, *keys, 0) == [b"old", b"old"]
        coordinator = psutil.Process(instance.worker_pid(0))
        before_s = coordinator.cpu_times().user
        reading = pool.submit(reader.eval, READ_SLOWLY, 1, *keys, 50_000_000)
        wait_until(lambda: reading.done() or coordinator.cpu_times().user > before_s + 0.03)
        suspend(coordinator.pid)
        try:
            instance.wait_healed(1, instance.kill_worker(1))
            writer.mset(dict.fromkeys(keys[1:], "new"))
        finally:
            coordinator.send_signal(signal.SIGCONT)
        first, second = reading.result()
        assert first == second
