"""`shmcache.testing`, and the pytest plugin in the test suite of a small application."""

import asyncio
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest

import shmcache
from shmcache.client.routing import memory
from shmcache.errors import ConfigError, DataError, LockLost, Unsupported
from shmcache.testing import Clock, disabled, reset
from tests.support.instance import running_instance
from tests.support.markdown import code_in
from tests.support.words import environment

HOUR = 3600


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=1) as found:
        yield found


def test_a_clock_expires_the_values_of_one_cache():
    cache, other = shmcache.Cache("memory://"), shmcache.Cache("memory://")
    client = cache.client
    for one in (cache, other):
        one.set("k", "value", ttl=HOUR, tags=["tag"])
        assert one.get("k") == "value"
    client.hset("hash", mapping={"short": 1, "long": 2})
    client.hexpire("hash", HOUR, "short")
    clock = Clock(cache)
    clock.advance(HOUR - 100)
    assert (cache.get("k"), client.hlen("hash")) == ("value", 2)
    assert 0 < cache.ttl("k") <= 100
    assert 0 < client.ttl("k") <= 100
    clock.advance(timedelta(seconds=100))
    assert (cache.get("k"), client.get("k"), client.mget("k"), list(cache)) == (None, None, [None], [])
    assert client.hgetall("hash") == {b"long": b"2"}
    clock.advance(HOUR)
    assert (client.dbsize(), client.keys("*"), other.get("k")) == (1, [b"hash"], "value")


def test_a_clock_makes_values_stale():
    cache, results = shmcache.aio.Cache("memory://"), [3, 2, 1]

    @cache.memoize(ttl=HOUR, stale=HOUR, background=True, key="k")
    async def function():
        return results.pop()

    async def main():
        seen = [await function(), await function()]
        Clock(cache).advance(HOUR)
        seen.append(await function())
        await cache.close()
        seen.append(await function())
        Clock(cache).advance(2 * HOUR)
        return [*seen, await function()]

    assert asyncio.run(main()) == [1, 1, 1, 2, 3]


@pytest.mark.parametrize("kind", ["lock", "semaphore"])
def test_a_clock_frees_a_lock_for_its_waiter(kind):
    cache = shmcache.Cache("memory://")
    held, wanted = (
        cache.lock("k", ttl=600) if kind == "lock" else cache.semaphore("k", 1, ttl=600) for _ in "ab"
    )
    assert held.acquire()
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(wanted.acquire, timeout=50)
        assert not cache.lock("k").acquire(blocking=False) or kind == "semaphore"
        Clock(cache).advance(601)
        assert waiter.result(20)
    wanted.release()
    with pytest.raises(LockLost):
        held.release()


def test_a_clock_ends_the_pause_after_a_failed_refresh():
    cache, results = shmcache.Cache("memory://"), [lambda: 2, lambda: 1 / 0, lambda: 1]
    function = cache.memoize(ttl=10, stale=HOUR, background=True, key="k")(lambda: results.pop()())
    for _ in range(3):
        assert function() == 1
        cache.close()
        Clock(cache).advance(11 if results else 0)
    assert function() == 2


def interrupt_once(monkeypatch, owner, name, action):
    """Run `action` when this method next returns, as another thread may."""
    method = getattr(owner, name)

    def interrupted(*args):
        monkeypatch.setattr(owner, name, method)
        result = method(*args)
        action()
        return result

    monkeypatch.setattr(owner, name, interrupted)


def test_a_call_under_way_does_not_undo_an_advance(monkeypatch):
    client = shmcache.connect("memory://")
    Clock(client).advance(0)
    client.set("k", 1, ex=2 * HOUR)
    interrupt_once(monkeypatch, memory.MemoryInstance, "_now_us", lambda: Clock(client).advance(HOUR))
    assert client.ttl("k") <= HOUR


@pytest.mark.parametrize("after", [(memory.Shard, "reader"), (memory.MemoryInstance, "shard")])
def test_a_call_under_way_does_not_undo_a_reset(monkeypatch, after):
    cache = shmcache.Cache("memory://")
    shmcache.connect(cache._state.url).set("k", 1)
    interrupt_once(monkeypatch, *after, cache._state.memory.reset)
    cache.get("other")
    assert (cache.get("k"), cache.client.get("k")) == (None, None)
    cache.set("k", 2)
    assert cache.get("k") == 2


def test_a_reader_from_before_a_reset_is_refused():
    client = shmcache.connect("memory://")
    client.set("k", 1)
    before = client._reader_mget
    client._route.memory.reset()
    # A preempted thread puts it back.
    client._reader_mget = before
    assert client.mget(["k"]) == [None]


def test_nobody_waits_for_a_load_from_before_a_reset():
    cache, began, may_end = shmcache.Cache("memory://"), threading.Event(), threading.Event()
    with ThreadPoolExecutor() as pool:
        old = pool.submit(cache.get_or_compute, "k", lambda: began.set() or may_end.wait(20))
        assert began.wait(20)
        cache._state.memory.reset()
        assert (cache.get_or_compute("k", lambda: "new"), cache.stats()["waits"]) == ("new", 0)
        may_end.set()
        assert (old.result(20), cache.get("k")) == (True, "new")


def test_a_clock_refuses_what_it_cannot_move(instance):
    with shmcache.Cache(instance.url) as cache, pytest.raises(Unsupported, match="memory://"):
        Clock(cache)
    with pytest.raises(ConfigError, match="takes a Cache"):
        Clock("memory://")
    with pytest.raises(DataError):
        Clock(shmcache.Cache("memory://")).advance(-1)


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_nothing_is_cached_while_caching_is_disabled(instance, way, caplog):
    with shmcache.Cache(getattr(instance, way), prefix=way) as cache:
        results = list(range(10, 0, -1))
        function = cache.memoize(key="memoized")(lambda: results.pop())
        cache.set_many({"kept": 1, "replaced": 1})
        assert (function(), function()) == (1, 1)
        with disabled():
            with disabled():
                assert (function(), function()) == (2, 3)
            assert (cache.get("kept"), cache.get_many(["kept"]), "kept" in cache) == (None, {}, False)
            assert cache.get_or_compute("kept", lambda: 2) == 2
            assert cache.get_or_compute_many(["a", "b"], lambda keys: keys, key="many:{}") == {
                "a": "a",
                "b": "b",
            }
            cache.set("replaced", 2)
            assert (cache.incr("counter"), cache.incr("counter")) == (1, 2)
            with cache.lock("lock"):
                assert not cache.lock("lock").acquire(blocking=False)
        assert (function(), cache.get("kept"), sorted(cache)) == (1, 1, ["counter", "kept", "memoized"])
    assert not caplog.text


def test_django_s_counters_work_while_caching_is_disabled():
    program = """
import shmcache.testing
from django.conf import settings
settings.configure(SECRET_KEY="k" * 40, CACHES={"default": {"BACKEND": "shmcache.django.Cache", "LOCATION": "memory://"}})
from django.core.cache import cache
with shmcache.testing.disabled():
    print(cache.add("n", 0), cache.incr("n"), cache.get("n"))
    cache.incr("missing")
"""
    done = subprocess.run(
        [sys.executable, "-c", program], env=environment(), capture_output=True, text=True, timeout=100
    )
    assert done.stdout == "True 1 None\n"
    assert "Key 'missing' not found" in done.stderr


def test_disabled_decorates_functions_and_coroutine_functions():
    cache = shmcache.Cache("memory://")
    cache.set("k", 1)

    @disabled()
    async def read():
        await asyncio.sleep(0)
        return cache.get("k")

    assert (asyncio.run(read()), disabled()(cache.get)("k"), cache.get("k")) == (None, None, 1)
    for refused in (type("Tests", (), {}), lambda: (yield)):
        with pytest.raises(ConfigError, match="decorate each test"):
            disabled()(refused)


def test_a_reset_includes_cache_info():
    double = shmcache.Cache("memory://").memoize(lambda number: 2 * number)
    for _ in range(2):
        assert (double(1), double(1), double.cache_info()[:2]) == (2, 2, (1, 1))
        reset()


def test_the_variable_disables_caching_without_a_server(monkeypatch):
    monkeypatch.setenv("SHMCACHE_DISABLED", "1")
    results = [2, 1]
    function = shmcache.Cache("shm://not-running", when_down="raise").memoize(key="k")(lambda: results.pop())
    assert (function(), function()) == (1, 2)
    monkeypatch.setenv("SHMCACHE_DISABLED", "maybe")
    with pytest.raises(ConfigError, match="must be 1 or 0"):
        shmcache.Cache("memory://")


APPLICATION = """
import shmcache

cache, named, other = shmcache.Cache(), shmcache.Cache({url!r}, ack=1), shmcache.Cache("tcp://127.0.0.1:1")
client = shmcache.connect()
cache.set("k", "at import")
calls = []

@shmcache.cached(ttl=3600, version=1)
def price(sku):
    calls.append(sku)
    return len(calls)
"""
ISOLATED = """
import pathlib, subprocess, sys
import pytest, shmcache
import application as app

@pytest.fixture
def seeded():
    app.cache.set("seeded", 1)

@pytest.mark.parametrize("again", range(2))
def test_each_test_is_empty(seeded, again, shmcache_cache):
    assert app.cache.stats()["hits"] == 0
    assert list(app.cache) == ["seeded"] and list(app.other) == []
    app.cache.set("k", "of a test")
    app.other.set("k", "other")
    assert app.named.get("k") == shmcache_cache.get("k") == app.client.get("k").decode() == "of a test"

@pytest.mark.parametrize("again", range(2))
def test_an_hour(shmcache_clock, again):
    app.calls.clear()
    assert (app.price("a"), app.price("a")) == (1, 1)
    shmcache_clock.advance(3600)
    assert app.price("a") == 2

def test_a_child_process():
    subprocess.run([sys.executable, "-c", "import shmcache; shmcache.Cache().clear()"], check=True)

@pytest.mark.parametrize("again", range(2))
def test_a_server(shmcache_server, again):
    subprocess.run([sys.executable, "-c", "import shmcache; assert shmcache.Cache().add('k', 1)"], check=True)
    with shmcache.connect(shmcache_server) as client:
        assert (client.get("k"), client.publish("channel", 1)) == (b"1", 0)
    pathlib.Path("server").write_text(shmcache_server)
    app.late = shmcache.Cache()

@pytest.mark.parametrize("again", range(2))
def test_a_cache_that_has_stayed_with_the_server_is_empty(again):
    assert app.late.add("k", 1)
"""
CLOCK_LIBRARIES = """
import contextlib, datetime, threading, pytest, shmcache
from shmcache.cache.background import Renewal, Renewals

@contextlib.contextmanager
def travel(library, year):
    start = datetime.datetime(year, 1, 1, tzinfo=datetime.UTC)
    if library == "freezegun":
        import freezegun
        with freezegun.freeze_time(start) as frozen:
            yield frozen.tick
    else:
        import time_machine
        with time_machine.travel(start, tick=False) as traveller:
            yield traveller.shift

@pytest.mark.parametrize("year", [1970, 2020, 2100])
@pytest.mark.parametrize("library", ["freezegun", "time_machine"])
def test_they_move_the_clock(shmcache_cache, library, year):
    for cache in (shmcache_cache, shmcache.Cache("memory://")):
        cache.set("before", 1, ttl=10**6)
        with travel(library, year) as shift:
            cache.set("k", 1, ttl=3600)
            assert cache.get_or_compute("stale", lambda: 1, ttl=100, stale=7200, background=True) == 1
            assert cache.get("stale") == 1
            shift(3599)
            assert (cache.get("k"), cache.ttl("k"), cache.client.pttl("k")) == (1, 1, 1000)
            assert cache.get("stale") is None
            assert cache.get_or_compute("stale", lambda: 2, 100, stale=7200, background=True) == 1
            cache.close()
            shift(1)
            assert (cache.get("k"), cache.client.get("k")) == (None, None)
            with cache.lock("lock"):
                pass
        assert cache.get("before") == 1 or year == 2100
        cache.set("after", 1, ttl=10_000)
        assert 9_940 < cache.ttl("after") <= 10_000

def test_fractions_of_a_second_are_exact(shmcache_cache):
    with travel("freezegun", 2020) as shift:
        shmcache_cache.set("k", 1, ttl=1)
        for left in range(999, 980, -1):
            shift(0.001)
            assert shmcache_cache.client.pttl("k") == left

def test_a_thread_sees_the_frozen_time(shmcache_cache):
    with travel("freezegun", 2020):
        shmcache_cache.set("k", 1, ttl=100)
        for call in (shmcache_cache.get, shmcache_cache.client.get, shmcache_cache.__contains__):
            thread = threading.Thread(target=call, args=["k"])
            thread.start(), thread.join()
            assert shmcache_cache.get("k") == 1

def test_lock_timeouts_end(shmcache_cache):
    cache, client = shmcache_cache, shmcache_cache.client
    with travel("freezegun", 2020), cache.lock("a"), client.lock("b"):
        assert not cache.lock("a").acquire(timeout=0.01)
        assert not client.lock("b").acquire(blocking_timeout=0.01)

def test_a_hold_is_renewed(shmcache_cache):
    renewed = threading.Event()
    with travel("freezegun", 2020):
        renewals = Renewals(lambda commands: renewed.set() or [None])
        renewals.add(renewal := Renewal([("PING",)], 0.01))
        assert renewed.wait(20)
        renewals.remove(renewal)
"""
UNASKED = """
import os, sys

def test_nothing_is_changed():
    assert os.environ["SHMCACHE_URL"].startswith("shm://")
    assert not {"shmcache.testing", "shmcache.client", "zmq"} & sys.modules.keys()
"""


def run_pytest(folder, files, *options, **variables):
    for name, text in files.items():
        (folder / name).write_text(text)
    # Only this plugin: the others would double the time.
    variables = environment() | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"} | variables
    command = [sys.executable, "-m", "pytest", "-q", "-W", "error", "-p", "shmcache.pytest_plugin", *options]
    done = subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, timeout=200)
    return done.stdout + done.stderr


@pytest.mark.slow
def test_isolated_tests_leave_the_running_instance_alone(instance, tmp_path):
    files = {
        "pytest.ini": "[pytest]\nshmcache_isolate = true\n",
        "application.py": APPLICATION.format(url=instance.url),
        "conftest.py": "import application",
        "test_application.py": ISOLATED,
    }
    with shmcache.connect(instance.url) as client:
        client.flushall()
        client.set("k", "of the site")
        # The temporary server must not take this option.
        output = run_pytest(
            tmp_path, files, SHMCACHE_URL=instance.url, SHMCACHE_DATA_DIR=str(tmp_path / "data")
        )
        assert "9 passed in" in output, output
        assert (client.keys("*"), client.get("k")) == ([b"k"], b"of the site")
    assert not (tmp_path / "data").exists()
    with pytest.raises(shmcache.errors.InstanceNotFound):
        shmcache.connect((tmp_path / "server").read_text())


@pytest.mark.slow
def test_freezegun_and_time_machine_move_the_clock(tmp_path):
    output = run_pytest(tmp_path, {"test_clocks.py": "import freezegun\n" + CLOCK_LIBRARIES})
    assert "10 passed in" in output, output


@pytest.mark.slow
def test_the_guide_s_tests_pass(tmp_path):
    guide = code_in(Path(__file__).parents[2] / "docs/guides/testing.md", "python")
    output = run_pytest(tmp_path, {"test_guide.py": guide}, "-o", "shmcache_isolate=true")
    assert "4 passed in" in output, output


def test_the_plugin_keeps_the_address_and_imports_no_client(tmp_path):
    output = run_pytest(tmp_path, {"test_unasked.py": UNASKED}, SHMCACHE_URL="shm://site")
    assert "1 passed in" in output, output


@pytest.mark.slow
def test_a_cache_from_before_the_isolation_is_an_error(tmp_path):
    files = {"early.py": "import shmcache\ncache = shmcache.Cache('shm://site')"}
    output = run_pytest(tmp_path, files, "-p", "early", "-o", "shmcache_isolate=true")
    assert "ERROR: shmcache_isolate: a cache or client of instance 'site' exists already" in output, output
