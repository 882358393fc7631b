"""The near cache: what it serves, and what ends its copies."""

import contextlib
import os
import pickle
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from fractions import Fraction

import pytest
import redis

import shmcache
from shmcache.cache import near, near_copies
from shmcache.client.routing.exchange import calling
from shmcache.errors import ConfigError, DataError
from shmcache.limits import NEAR_STALE_S_MAX, NEAR_VALUE_BYTES_MAX
from tests.cache.conftest import Awaited
from tests.security.conftest import make_keys
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped

pytestmark = pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2, channels=True, resp="127.0.0.1:0") as found:
        yield found


@pytest.fixture
def cache(request, instance, prefix):
    options = {"prefix": prefix, "near": 20, "when_down": "raise", "timeout": 20, "pickle": [b"k" * 32]}
    if getattr(request, "param", "") == "asyncio":
        made = Awaited(shmcache.aio.Cache(instance.tcp, **options))
    else:
        made = shmcache.Cache(instance.tcp, **options)
    with contextlib.closing(made):
        yield made


both = pytest.mark.parametrize("cache", ["threads", "asyncio"], indirect=True)


def is_near(cache, key):
    before = cache.stats()["near_hits"]
    cache.get(key)
    return cache.stats()["near_hits"] > before


def warm(cache, *keys):
    wait_until(lambda: all([is_near(cache, key) for key in keys]), 30, "near hits")


def sees(cache, key, value):
    """The promise itself, which holds under any load."""
    due = time.monotonic() + NEAR_STALE_S_MAX
    while True:
        began = time.monotonic()
        if cache.get(key) == value:
            return
        assert began < due, "a stale value"
        time.sleep(0.002)


@both
def test_hits_equal_what_was_stored_and_belong_to_their_caller(cache):
    values = {"text": "é", b"\xff": b"raw", 1: 7, "none": None, "list": ([1],), "pickle": [Fraction(1, 3)]}
    cache.set_many(values)
    warm(cache, *values)
    cache.get("list")[0].clear()
    cache.get("pickle").clear()
    assert cache.get_many(values) == values
    assert cache.get_or_compute("1", pytest.fail) == 7
    for key in (True, 1.0, []):
        with pytest.raises(DataError):
            cache.get(key)


@pytest.mark.parametrize(
    ("command", "value"),
    [
        ("SET {}k new", "new"), ("DEL {}k", None), ("DEL {}tag:t", None), ("PEXPIRE {}k 1", None),
        ("PEXPIRE {}tag:t 1", None), ("RENAME {}k other", None), ("FLUSHALL", None), ("SWAPDB 0 1", None),
        ("FLUSHDB", None), ("MOVE {}k 2", None),
    ],
)  # fmt: skip
def test_writes_of_others_end_a_copy(cache, instance, prefix, command, value):
    cache.set("k", "old" * 1000, tags=["t"])
    warm(cache, "k")
    with redis.Redis("127.0.0.1", instance.resp_port) as other:
        other.execute_command(*command.format(prefix).split())
    sees(cache, "k", value)


@both
def test_own_writes_are_seen_without_the_hub(cache, local, instance):
    cache.set_many(dict.fromkeys("abcdef", 1))
    cache.set("g", 1, tags=["t"])
    warm(cache, *"abcdefg")
    with stopped(instance.hub_pid()):
        cache.set("a", 2)
        cache.incr("b", ttl=60)
        cache.delete("c")
        cache.touch("d", 0)
        local.set("e", 2)
        cache.delete_tag("t")
        assert cache.get_many(list("abcdefg")) == {"a": 2, "b": 2, "e": 2, "f": 1}
        with shmcache.Cache(instance.tcp) as whole:
            whole.clear()
        assert cache.get("f") is None


def test_reads_under_a_lock_see_the_last_holders_writes(cache, client, instance, prefix):
    cache.set("k", 1)
    warm(cache, "k")
    with stopped(instance.hub_pid()):
        client.set(prefix + "k", 2)
        with cache.lock("k"):
            assert cache.get("k") == 2
    warm(cache, "k")


def test_a_writer_reads_its_writes_while_other_threads_read(cache):
    done = threading.Event()

    def read():
        while not done.wait(0.0002):
            cache.get("k")

    with ThreadPoolExecutor() as pool:
        readers = [pool.submit(read) for _ in range(2)]
        try:
            for number in range(100):
                cache.set("k", number)
                for _ in range(number % 10):
                    assert cache.get("k") == number
                    time.sleep(0.001)
        finally:
            done.set()
    for reader in readers:
        reader.result()


def test_an_own_write_outdates_a_confirmation_on_its_way(cache, monkeypatch):
    ask, seen = near._ask, []

    def overtaken(client, **arguments):
        if seen == ["written"] and threading.current_thread() is overtaken.thread:
            seen.append(cache.get("k"))
        answer = ask(client, **arguments)
        if arguments.get("add") and not seen:
            overtaken.thread = threading.current_thread()
            cache.set("k", "new")
            seen.append("written")
        return answer

    monkeypatch.setattr(near, "_ask", overtaken)
    cache.set("k", "old")
    assert cache.get("k") == cache.get("k") == "old"
    assert wait_until(lambda: seen[1:]) == ["new"]


def test_copies_end_on_time_without_the_hub(cache, instance):
    def store_and_warm():
        cache.delete("stale")
        cache.set("ttl", 1, ttl=0.6)
        cache.get_or_compute("stale", lambda: 1, ttl=0.6, stale=60)
        ends = time.monotonic() + 0.602
        while time.monotonic() < ends:
            if is_near(cache, "ttl") & is_near(cache, "stale"):
                return ends
        return None

    ends = wait_until(store_and_warm, 30)
    with stopped(instance.hub_pid()):
        time.sleep(max(0, ends - time.monotonic()))
        assert cache.get_many(["ttl", "stale"]) == {}
    assert cache.get_or_compute("stale", lambda: 2, ttl=60, stale=60, background=True) == 1
    wait_until(lambda: cache.get("stale") == 2)


def test_a_release_refuses_a_copy_without_a_fingerprint(instance, prefix):
    with shmcache.Cache(instance.tcp, prefix=prefix, near=20, release="a", timeout=20) as cache:
        double = cache.memoize(ttl=30)(lambda number: 2 * number)
        cache.set(double.key(1), "of an unknown release")
        warm(cache, double.key(1))
        assert double(1) == 2


def test_new_results_of_a_memoized_function_leave_the_others_near(cache, client, prefix):
    double = cache.memoize(ttl=30)(lambda number: 2 * number)
    double(1)
    cache.set("marker", 1)
    warm(cache, double.key(1), "marker")
    double(2)
    client.delete(prefix + "marker")
    sees(cache, "marker", None)
    assert cache.stats()["near_entries"] == 1
    double.cache_clear()
    assert cache.get(double.key(1)) is None


def test_a_starved_thread_extends_no_trust(cache, client, prefix, monkeypatch):
    """Also when it then takes an answer from before the write."""
    cache.set_many({"a": 1, "b": 1})
    warm(cache, "a", "b")
    wait_until(lambda: sum(thread.name == "shmcache near cache" for thread in threading.enumerate()) == 1)
    ask, held, go = near._ask, threading.Semaphore(0), threading.Semaphore(0)

    def starved(client, **arguments):
        answer = ask(client, **arguments)
        held.release()
        go.acquire(timeout=30)
        return answer

    monkeypatch.setattr(near, "_ask", starved)
    assert held.acquire(timeout=30)
    client.mset({prefix + "a": 2, prefix + "b": 2})
    time.sleep(NEAR_STALE_S_MAX)
    assert cache.get("a") == 2
    go.release()
    assert held.acquire(timeout=30)
    assert cache.get("b") == 2
    monkeypatch.undo()
    go.release()
    warm(cache, "a", "b")


def test_a_forked_child_has_its_own(cache, client, prefix):
    cache.set("k", 1)
    warm(cache, "k")
    if not (pid := os.fork()):
        try:
            assert not is_near(cache, "k")
            warm(cache, "k")
            client.set(prefix + "k", 2)
            sees(cache, "k", 2)
            os._exit(0)
        finally:
            os._exit(1)
    assert os.waitpid(pid, 0)[1] == 0
    sees(cache, "k", 2)


def test_entries_and_bytes_are_bounded_and_hot_keys_stay(cache, monkeypatch):
    cache.set_many(dict.fromkeys(range(60), "x" * 100) | {"large": "x" * (NEAR_VALUE_BYTES_MAX + 1)})
    cache.get_many([*range(60), "large", "large"])
    assert cache.stats()["near_entries"] == 0
    warm(cache, 0)
    for key in range(1, 60):
        cache.get_many([key, key, 0])
    assert 1 < cache.stats()["near_entries"] <= 20
    assert is_near(cache, 0)
    monkeypatch.setattr(near_copies, "NEAR_BYTES_MAX", 500)
    warm(cache, 1)
    assert cache.stats()["near_bytes"] <= 500


def test_a_log_overrun_ends_all_copies(cache, client, instance, prefix):
    cache.set("{a}", 1)
    warm(cache, "{a}")
    with stopped(instance.hub_pid()):
        client.set(prefix + "{a}", 2)
        for _ in range(100):
            client.set("{a}flood", bytes(100_000))
    sees(cache, "{a}", 2)
    wait_until(lambda: "Overtaken" in instance.log())
    warm(cache, "{a}")


@pytest.mark.parametrize("role", ["hub", "worker", "router"])
def test_it_recovers_from_a_kill(cache, client, instance, prefix, role):
    cache.set("k", 1)
    warm(cache, "k")
    for pid in instance.pids_of(role):
        os.kill(pid, signal.SIGKILL)
    for value in (2, 3):
        client.set(prefix + "k", value, timeout=30)
        sees(cache, "k", value)
        warm(cache, "k")


@pytest.mark.slow
def test_with_curve_and_eviction(tmp_path):
    keys = make_keys(tmp_path)
    with (
        running_instance(curve="on", channels=True, memory="32MB", policy="allkeys-lru", **keys.of_server) as secured,
        shmcache.Cache(secured.tcp, near=10, **keys.of_client()) as cache,
        shmcache.connect(secured.url) as client,
    ):
        cache.set("k", bytes(300_000))
        warm(cache, "k")
        wait_until(lambda: client.set(os.urandom(8), bytes(300_000)) and not client.keys("k"), 30)
        sees(cache, "k", None)
        assert "near caches are emptied" not in secured.log()


@pytest.mark.slow_after_first
@pytest.mark.parametrize("reason", ["no channels", "unknown control call"])
def test_without_a_hub_that_knows_the_call_it_warns_once(instance, prefix, caplog, monkeypatch, reason):
    attempts = []

    def unknown(_call, **arguments):
        attempts.extend([1] * (not arguments))
        return calling("later", **arguments)

    monkeypatch.setattr(near, "calling", unknown)
    monkeypatch.setattr(near, "NEAR_RETRY_S", 0.01)
    server = running_instance() if reason == "no channels" else contextlib.nullcontext(instance)
    with server as found, shmcache.Cache(found.tcp, prefix=prefix, near=10) as cache:
        cache.set("k", 1)
        wait_until(lambda: cache["k"] == 1 and len(attempts) >= 3)
        assert cache.stats()["near_hits"] == 0
    (warning,) = caplog.messages
    assert ("pub/sub" if reason == "no channels" else reason) in warning


def test_an_idle_cache_gives_up_its_copies(cache, monkeypatch):
    cache.set("k", 1)
    warm(cache, "k")
    monkeypatch.setattr(near, "NEAR_IDLE_S", 0)
    wait_until(lambda: not cache.stats()["near_entries"])


def test_the_argument(instance, monkeypatch):
    for wrong in (-1, True, 1.5, "10", None, 10**9):
        with pytest.raises(ConfigError, match="near must be a number"):
            shmcache.Cache(instance.tcp, near=wrong)
    assert "near_hits" not in shmcache.Cache(instance.tcp).stats()
    assert "near_hits" not in shmcache.Cache(instance.url, near=10).stats()
    assert "near_hits" in pickle.loads(pickle.dumps(shmcache.Cache(instance.tcp, near=10))).stats()
    monkeypatch.setenv("SHMCACHE_URL", instance.tcp)
    assert "near_hits" in shmcache.Cache(near=10).stats()
