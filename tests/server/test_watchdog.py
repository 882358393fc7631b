"""The supervisor replaces a worker that makes no progress, and no other."""

import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import psutil
import pytest

import shmcache
from shmcache.config import load
from shmcache.errors import ConfigError, ShmcacheError
from shmcache.observation.history import read_history
from shmcache.server.supervisor.restarting import watchdog
from shmcache.server.supervisor.restarting.watchdog import ThreadState, Watchdog
from tests.support.instance import running_instance, wait_until
from tests.support.signals import suspend

KEYS = "b", "c", "a"  # Of shards 0, 1 and 2.
SLOW_WRITE = """
for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end
for _ = 1, tonumber(ARGV[2]) do end
"""


def first_kill(monkeypatch, thread, heartbeat=lambda _: 7, times=range(1, 60), ready=True, timeout_s=10):
    """The time at which a simulated worker is killed; `thread` and `heartbeat` are functions of the time."""
    now = 0
    monkeypatch.setattr(watchdog, "read_main_thread", lambda _: thread(now))
    monkeypatch.setattr(watchdog, "read_heartbeat", lambda *_: heartbeat(now))
    worker = SimpleNamespace(pid=1, ready=ready, settings=SimpleNamespace(instance="x"))
    dog = Watchdog([worker], timeout_s, lambda: now)
    for now in times:
        if dog.check():
            return now
    return None


@pytest.mark.parametrize("state", "TtSD")
def test_a_stopped_or_blocked_worker_is_killed_after_the_timeout(monkeypatch, state):
    assert first_kill(monkeypatch, lambda now: ThreadState(state, min(now, 5))) == 15
    assert first_kill(monkeypatch, lambda _: ThreadState(state, 0), timeout_s=0) is None
    while_starting = first_kill(monkeypatch, lambda _: ThreadState(state, 0), ready=False)
    assert while_starting == (11 if state in "Tt" else None)


def test_each_sign_of_progress_is_enough(monkeypatch):
    assert first_kill(monkeypatch, lambda _: ThreadState("R", 0)) is None
    assert first_kill(monkeypatch, lambda now: ThreadState("S", now // 9)) is None
    assert first_kill(monkeypatch, lambda _: ThreadState("S", 0), heartbeat=lambda now: now // 9) is None
    assert first_kill(monkeypatch, lambda _: None) is None


def test_a_pause_of_the_supervisor_does_not_count(monkeypatch):
    times = [1, 2, *range(3600, 3660)]
    assert first_kill(monkeypatch, lambda _: ThreadState("T", 0), times=times) == 3607


def test_a_timeout_in_the_wrong_unit_is_refused():
    assert load({}, environ={}).instance.worker_timeout == 10_000
    with pytest.raises(ConfigError, match="worker_timeout"):
        load({"worker_timeout": "10"}, environ={})


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=3, script_time=600_000, worker_timeout="1s") as found:
        yield found


@pytest.fixture
def client(instance):
    with shmcache.connect(instance.url, timeout=60) as found:
        found.mset(dict.fromkeys(KEYS, "old"))
        yield found


def worker_pids(instance):
    return [record.owner_pid for record in instance.snapshot().shards]


@pytest.mark.slow
def test_a_coordinator_is_replaced_when_stopped_but_not_when_busy(instance, client):
    """The workers that wait for it stay, and none of its writes are applied."""
    pids = worker_pids(instance)
    coordinator = psutil.Process(pids[0])
    with ThreadPoolExecutor(1) as pool:
        before_s = coordinator.cpu_times().user
        script = pool.submit(client.eval, SLOW_WRITE, 3, *KEYS, "new", 10**12)
        try:
            wait_until(lambda: coordinator.cpu_times().user > before_s + 0.1, 60)
            time.sleep(1.8)
            assert worker_pids(instance) == pids
            assert not script.done()
            suspend(coordinator.pid)
            assert client.append(KEYS[2], "!") == 4
        finally:
            if coordinator.is_running():
                coordinator.kill()
        assert isinstance(script.exception(), ShmcacheError)
    assert client.append(KEYS[0], "!") == 4
    assert client.mget(KEYS) == [b"old!", b"old", b"old!"]
    assert worker_pids(instance)[1:] == pids[1:]
    wait_until(lambda: "without progress" in str(read_history(instance.name)["events"]), 30)


@pytest.mark.alone
def test_workers_stay_after_a_pause_of_the_whole_instance(instance, client):
    """The supervisor resumes first, and finds the workers still stopped."""
    pids = worker_pids(instance)
    supervisor = psutil.Process(instance.pid)
    for pid in (instance.pid, *pids):
        suspend(pid)
    try:
        time.sleep(1.3)
        switches = supervisor.num_ctx_switches().voluntary
        supervisor.resume()
        wait_until(lambda: supervisor.num_ctx_switches().voluntary > switches + 1, 60)
    finally:
        for pid in (instance.pid, *pids):
            os.kill(pid, signal.SIGCONT)
    assert client.mset(dict.fromkeys(KEYS, "new"))
    assert worker_pids(instance) == pids


@pytest.mark.slow
def test_shards_take_writes_again_after_a_worker_stopped_during_an_mset():
    """With the default timeout. The worker is stopped again and again, until it has locked another shard."""
    with (
        running_instance(workers=3) as instance,
        shmcache.connect(instance.url, timeout=60) as client,
        ThreadPoolExecutor(1) as pool,
    ):
        coordinator = psutil.Process(instance.worker_pid(0))

        def write():
            for number in range(10**9):
                if not coordinator.is_running():
                    return
                client.mset({key: b"%09d" % number * 20_000 for key in KEYS})

        def has_locked_a_shard():
            suspend(coordinator.pid)
            try:
                client.set(f"{{{KEYS[1]}}}probe", 1, timeout=1)
            except ShmcacheError:
                return True
            coordinator.resume()
            return False

        writing = pool.submit(write)
        try:
            wait_until(has_locked_a_shard, 100)
            assert client.set(f"{{{KEYS[1]}}}probe", 2)
        finally:
            if coordinator.is_running():
                coordinator.kill()
        writing.result()
        assert len(set(client.mget(KEYS))) == 1
