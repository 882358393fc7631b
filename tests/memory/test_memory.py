"""What is special to `memory://`. The tests of `Cache` and the client run on it too."""

import asyncio
import gc
import os
import pickle
import random
import signal
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest

import shmcache
from shmcache import _engine
from shmcache.client.routing.memory import memory_instance
from shmcache.client.transport import loop_memory as transport
from shmcache.errors import ConfigError, OutOfMemory, Unsupported
from tests.client.test_blocked import CASES, call_async, call_sync, no_timers  # noqa: F401
from tests.support.instance import wait_until
from tests.support.memory import memory_cache
from tests.support.words import environment


@pytest.fixture
def url():
    with memory_cache() as instance:
        yield instance.url


@pytest.fixture
def pool():
    threads = ThreadPoolExecutor(20)
    yield threads
    threads.shutdown(wait=False)


def python(program, **variables):
    done = subprocess.run(
        [sys.executable, "-c", program],
        env=environment() | variables,
        capture_output=True,
        text=True,
        timeout=100,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


inboxes = []
"""Of the asyncio calls that have waited in this test."""


@pytest.fixture(autouse=True)
def noted_waits(monkeypatch):
    wait = transport.wait_for_reply
    monkeypatch.setattr(transport, "wait_for_reply", lambda *args: inboxes.append(args[0]) or wait(*args))
    yield
    inboxes.clear()


def await_waiter():
    """Until a thread or a task waits for its reply."""

    def is_waiting():
        threads = [frame.f_code.co_name for frame in sys._current_frames().values()]
        return "_next_reply" in threads or any(inbox.waiter for inbox in list(inboxes))

    wait_until(is_waiting, 20, "a waiter")


def test_a_bare_address_is_private_and_a_name_is_shared(url):
    first, second = shmcache.Cache("memory://"), shmcache.Cache("memory://")
    first.set("k", 1)
    assert (first.get("k"), second.get("k"), first.client.get("k")) == (1, None, b"1")
    assert pickle.loads(pickle.dumps(first)).get("k") == 1
    first.close()
    assert first.get("k") == 1

    with shmcache.Cache(url) as named:
        named.set("k", 2)
    del named
    gc.collect()
    assert shmcache.connect(url, decode_responses=True).get("k") == "2"
    assert asyncio.run(shmcache.aio.Cache(url).get("k")) == 2


def test_the_variable_names_one_cache_and_needs_no_file_socket_or_thread():
    program = """
import os, threading, shmcache
shmcache.Cache().set("k", 1)
assert shmcache.cached(lambda: 2)() == 2
links = [os.readlink(entry.path) for entry in os.scandir("/proc/self/fd") if int(entry.name) > 2]
assert all(link.startswith(("/memfd:", "/proc")) for link in links), links
assert "/dev/shm" not in open("/proc/self/maps").read()
print(shmcache.Cache().get("k"), shmcache.connect().get("k"), threading.active_count())
"""
    assert python(program, SHMCACHE_URL="memory://") == "1 b'1' 1"


def test_a_private_cache_is_freed_with_its_last_view():
    def regions():
        gc.collect()
        return Path("/proc/self/maps").read_text().count("memfd:shmcache"), len(os.listdir("/proc/self/fd"))

    before, cache = regions(), shmcache.Cache("memory://")
    cache.set("k", np.arange(100_000))
    view = cache.view("k")
    del cache
    assert regions() > before
    assert view.sum() == np.arange(100_000).sum()
    del view
    assert regions() == before


def test_a_lack_of_descriptors_names_the_remedy():
    program = """
import resource, shmcache
shmcache.Cache("memory://").set("k", 1)
for limit in range(30, 40):
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, 40))
    caches = [shmcache.Cache("memory://") for _ in range(10)]
    try:
        for cache in caches:
            cache.set("k", 1)
    except shmcache.errors.NoSpace as error:
        print("ulimit -n" in str(error))
"""
    assert python(program).split() == ["True"] * 10


@pytest.mark.slow
def test_a_forked_child_is_empty_and_keeps_its_views():
    program = """
import os, multiprocessing, numpy as np, shmcache
cache = shmcache.Cache("memory://")
cache.set("array", np.full(100_000, 7))
cache.set("k", "parent")
view, (here, there) = cache.view("array"), multiprocessing.Pipe()
if os.fork() == 0:
    found = [cache.get("k"), cache.client.get("k"), cache.client.dbsize()]
    cache.set("k", "child")
    there.send(found + [cache.get("k")])
    there.recv()
    there.send(bool((view == 7).all()))
    os._exit(0)
print(here.recv(), cache.get("k"))
del view
for number in range(300):
    cache.set("array", np.full(100_000, number))
here.send(0)
print(here.recv())
os.wait()
"""
    assert python(program, SHMCACHE_MEMORY="8MB") == "[None, None, 0, 'child'] parent\nTrue"


def test_a_fork_without_python_s_hooks_does_not_write_to_the_parent():
    program = """
import ctypes, os, shmcache
cache = shmcache.Cache("memory://")
cache.set_many({"k": "parent", "other": "parent"})
if ctypes.PyDLL(None).fork() == 0:
    cache.set("k", "child")
    print(cache.get("k"), cache.get("other"), flush=True)
    os._exit(0)
os.wait()
print(cache.get("k"))
"""
    assert python(program) == "child None\nparent"


@pytest.mark.slow
def test_a_greenlet_s_wait_lets_others_run():
    program = """
import shmcache
client = shmcache.connect("memory://")
import gevent.monkey
gevent.monkey.patch_all()
gevent.spawn_later(0.01, client.rpush, "k", "x")
print(client.blpop(["k"], 20))
"""
    assert python(program) == "(b'k', b'x')"


@pytest.mark.parametrize("words", [["set", "k", "1"], ["status"]])
def test_the_command_line_says_that_it_cannot_reach_it(words):
    command, variables = [sys.executable, "-m", "shmcache.cli", *words], environment(SHMCACHE_URL="memory://")
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stdout) == (1, "")
    assert "inside one Python process" in done.stderr


@pytest.mark.parametrize(("drive", "db"), [(call_sync, 0), (call_async, 3)])
def test_a_write_wakes_a_blocked_client(url, pool, drive, db):
    with shmcache.connect(url, db=db) as writer:
        for name, (prepare, call, _, write, expected) in CASES.items():
            key = uuid.uuid4().hex
            prepare(writer, key)
            result = pool.submit(drive, url, lambda c, k=key, f=call: f(c, k), db)
            await_waiter()
            writer.delete(key) if write == "delete" else write(writer, key)
            assert expected in str(result.result(20)), name


@pytest.mark.parametrize("drive", [call_sync, call_async])
def test_a_wait_ends_by_itself(url, drive):
    began = time.monotonic()
    assert drive(url, lambda client: client.blpop(["k"], 0.06)) is None
    assert time.monotonic() - began >= 0.06
    shmcache.connect(url).set("lock", 1, px=30)
    assert drive(url, lambda client: client.lock("lock", sleep=100).acquire())


def test_a_consumer_that_is_gone_takes_no_element(url):
    client = shmcache.connect(url)

    async def consume():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(shmcache.aio.Client(url).blpop(["k"], 0), 0.02)

    asyncio.run(consume())

    def interrupt(*_):
        raise KeyboardInterrupt

    former = signal.signal(signal.SIGUSR1, interrupt)
    timer = threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGUSR1))
    try:
        with pytest.raises(KeyboardInterrupt):
            timer.start() or client.blpop(["k"], 0)
    finally:
        signal.signal(signal.SIGUSR1, former)
    assert (client.rpush("k", "x"), client.lrange("k", 0, -1)) == (1, [b"x"])


def test_a_wait_moves_to_the_emptied_cache(url, pool):
    result = pool.submit(call_sync, url, lambda client: client.blpop(["k"], 0))
    await_waiter()
    memory_instance(url.removeprefix("memory://")).reset()
    shmcache.connect(url).rpush("k", "x")
    assert result.result(20) == (b"k", b"x")


@pytest.mark.slow
def test_threads_and_loops_lose_no_write_and_load_once(url, pool):
    cache, loads, taken = shmcache.Cache(url), [], []

    def load(key):
        loads.append(key)
        time.sleep(0.001)
        return key

    def in_thread():
        own = shmcache.Cache(url)
        for number in range(100):
            with own.lock("lock"):
                own.set("guarded", own.get("guarded", 0) + 1)
            assert own.get_or_compute(number, lambda n=number: load(n)) == number
            own.client.rpush("queue", number)

    async def in_loop():
        own = shmcache.aio.Cache(url)
        for _ in range(200):
            async with own.lock("lock"):
                await own.set("guarded", await own.get("guarded", 0) + 1)
            taken.append(int((await own.client.blpop(["queue"], 0))[1]))

    jobs = [pool.submit(in_thread) for _ in range(4)]
    jobs += [pool.submit(asyncio.run, in_loop()) for _ in range(2)]
    for job in jobs:
        job.result(60)
    assert (cache.get("guarded"), sorted(loads)) == (800, list(range(100)))
    assert sorted(taken) == sorted([*range(100)] * 4)


def test_it_evicts_and_expires_without_a_thread(monkeypatch):
    monkeypatch.setenv("SHMCACHE_MEMORY", "4MB")
    client, chance = shmcache.connect("memory://"), random.Random(1)
    for number in range(3000):
        client.set(number, bytes(chance.choice([100, 3000, 40_000])))
    info = client.info()
    assert info["evicted_keys"] > 1000
    assert info["used_memory"] <= info["maxmemory"] == 4 << 20
    client.flushall()
    client.set("k", 1, px=1)
    wait_until(lambda: client.dbsize() == 0, 20, "the key to expire")

    monkeypatch.setenv("SHMCACHE_POLICY", "noeviction")
    full = shmcache.connect("memory://")
    with pytest.raises(OutOfMemory):
        full.mset({number: bytes(40_000) for number in range(200)})


@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.save(),
        lambda client: client.config_set("maxmemory", "1gb"),
        lambda client: client.with_options(ack=1),
    ],
)
def test_what_needs_a_server_says_so(url, call):
    with pytest.raises(Unsupported, match=r"memory:// has none: (connect|use)"):
        call(shmcache.connect(url))


def test_replication_options_that_no_replica_satisfies(url):
    client = shmcache.connect(url, ack="all", max_staleness=1)
    assert (client.set("k", 1), client.get("k"), client.wait(1, 0)) == (True, b"1", 0)


def test_scripts_log(url, caplog):
    client = shmcache.connect(url)
    for _ in range(2):
        client.eval("redis.log(redis.LOG_WARNING, 'seen')", 0)
    assert caplog.text.count("seen") == 2


@pytest.mark.slow
def test_an_endless_script_is_stopped_without_the_application_s_alarm():
    program = """
import signal, shmcache
signal.alarm(1000)
client = shmcache.connect("memory://")
try:
    client.eval("redis.call('SET', 'k', 1) while true do end", 0)
except shmcache.errors.ResponseError:
    print(client.get("k"), signal.alarm(0) > 900)
"""
    assert _engine.SCRIPT_NOTICE_S < 4
    assert python(program) == "None True"


@pytest.mark.parametrize(
    ("address", "variables", "says"),
    [
        ("memory", {}, "is memory:// meant"),
        ("memory:", {}, "is memory:// meant"),
        ("memory://a b", {}, "takes a name"),
        ("memory://?size=1GB", {}, "SHMCACHE_MEMORY"),
        (["memory://", "tcp://127.0.0.1:1"], {}, "inside one Python process"),
        ("memory://", {"SHMCACHE_MEMORY": "much"}, "such as 4GB"),
        ("memory://", {"SHMCACHE_MEMORY": "1"}, "or more"),
        ("memory://", {"SHMCACHE_POLICY": "lru"}, "allkeys-lru"),
    ],
)
def test_wrong_settings_name_the_remedy(monkeypatch, address, variables, says):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(ConfigError, match=says):
        shmcache.Cache(address).get("k")


def test_the_client_for_threads_does_not_import_asyncio():
    program = (
        "import sys, shmcache; shmcache.connect('memory://').set('k', 1); print('asyncio' in sys.modules)"
    )
    assert python(program) == "False"
