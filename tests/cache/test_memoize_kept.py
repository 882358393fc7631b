"""`memoize(copy=False)` returns the same object while, and only while, a decoded hit would equal it."""

import asyncio
import importlib
import multiprocessing
import random
import sys
import threading
import uuid
import weakref
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import cloudpickle
import numpy as np
import pytest

import shmcache
from shmcache import testing
from shmcache.cache.loading import kept
from shmcache.errors import DataError
from shmcache.limits import MEMO_KEPT_RESULTS_MAX
from tests.cache.test_views import figures, is_shared
from tests.support.instance import running_instance, wait_until
from tests.support.memory import MEMORY, memory_cache
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

pytestmark = pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
PADDINGS = [None, range(3), "x" * 2000, np.zeros(20_000)]


def token():
    return uuid.uuid4().hex


def unique(number):
    """Each call has another result of the same size: small or large, as msgpack or as a pickle."""
    return [token(), PADDINGS[int(number) % len(PADDINGS)]]


def kept_result(function, *args):
    """A call that meets a busy bucket asks the worker, and so decodes again."""
    return wait_until(lambda: (result := function(*args)) is function(*args) and result)


def in_child(work):
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join()
    assert child.exitcode == 0


def signed(url, **options):
    return shmcache.Cache(url, pickle=["secret"], when_down="raise", timeout=60, **options)


@pytest.fixture
def local(instance, prefix):
    with signed(instance.url, prefix=prefix) as cache:
        yield cache


@pytest.mark.parametrize("number", range(len(PADDINGS)))
def test_a_result_is_kept_until_it_changes(local, number):
    function = local.memoize(unique, tags=["tag"], copy=False)
    other = local.memoize(unique, tags=["tag"])
    for change in (other.refresh, other.delete, lambda _: local.delete_tag("tag"), lambda _: local.clear()):
        old = kept_result(function, number)
        change(number)
        assert old[0] != function(number)[0] == other(number)[0]


def test_kept_hits_are_counted(local):
    def counts():
        return np.array([function.cache_info().hits, local.stats()["hits"], info()["keyspace_hits"]])

    function, info = local.memoize(unique, copy=False), local.client.info
    kept_result(function, 0)
    before = counts()
    for _ in range(5):
        function(0)
    assert list(counts() - before) == [5, 5, 5]


@pytest.mark.parametrize("instance", [MEMORY], indirect=True)
def test_the_least_recently_used_result_is_decoded_again(local):
    function = local.memoize(unique, copy=False)
    used, unused = kept_result(function, 1), kept_result(function, 2)
    for number in range(MEMO_KEPT_RESULTS_MAX - 1):
        kept_result(function, number * len(PADDINGS))
        assert function(1) is used
    assert (again := function(2)) == unused and again is not unused


def test_calls_with_one_key_and_two_fingerprints_share_no_result(local):
    function = local.memoize(unique, key="k{number}", copy=False)
    assert kept_result(function, 0) != function("0")


def test_a_result_that_was_stored_with_a_shorter_ttl_is_kept(local):
    stored = local.memoize(unique, ttl=600)(0)
    assert kept_result(local.memoize(unique, ttl=6000, copy=False), 0) == stored


def test_mocks_and_disabled_caches_bypass_a_kept_result(local):
    function = local.memoize(unique, copy=False)
    kept_result(function, 0)
    with mock.patch(f"{__name__}.token", return_value="mocked"):
        assert kept_result(function, 0)[0] == "mocked"
    real = kept_result(function, 0)
    assert real[0] != "mocked"
    with testing.disabled():
        assert function(0) != real


def test_a_dropped_write_hides_a_kept_result(local):
    function = local.memoize(unique, copy=False)
    old = kept_result(function, 0)
    local._state.dropped.add([local._state.name(function.key(0))])
    assert function(0) != old


def test_coroutines_and_pickled_functions_keep_results(instance, prefix):
    async def load():
        return [token()]

    async def main():
        async with shmcache.aio.Cache(instance.url, prefix=prefix, timeout=60) as cache:
            function = cache.memoize(load, copy=False)
            first = await function()
            hits = [await function() for _ in range(20)]
            assert hits == [first] * 20 and len(set(map(id, hits))) < 20
            assert first != await function.refresh() == await function()

    asyncio.run(main())
    with signed(instance.url, prefix=prefix) as cache:
        function = cache.memoize(lambda: [token()], copy=False)
        assert kept_result(function) == kept_result(cloudpickle.loads(cloudpickle.dumps(function)))


@pytest.mark.parametrize("stale", [0, 6000])
def test_a_kept_result_expires(stale):
    with memory_cache() as memory, signed(memory.url) as cache:
        function = cache.memoize(unique, ttl=600, stale=stale, background=True, copy=False)
        old = kept_result(function, 0)
        testing.Clock(cache).advance(601)
        assert (function(0) == old) == bool(stale)
        wait_until(lambda: function(0) != old)


def test_threads_never_get_a_result_that_they_have_replaced(local, monkeypatch):
    def work(number):
        for _ in range(scaled(20, 2000)):
            new = function.refresh(number)[0]
            for other in range(4):
                function(other)
                assert function(number)[0] == new

    monkeypatch.setattr(kept, "MEMO_KEPT_RESULTS_MAX", 3)
    function = local.memoize(unique, copy=False)
    list(map(function, range(4)))
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(4)))


@pytest.mark.parametrize(
    "options", [{"copy": "no"}, {"copy": None}, {"copy": False, "view": "private"}, {"copies": False}]
)
def test_a_bad_option_is_named(options):
    with signed("memory://") as cache, pytest.raises(DataError, match="copy"):
        cache.memoize(unique, **options)


@pytest.mark.slow
def test_an_idle_process_releases_kept_views(monkeypatch):
    monkeypatch.setattr(kept._sweeper._tick, "every_s", 0.02)
    monkeypatch.setattr(kept, "MEMO_KEPT_VIEW_SWEEPS_MAX", 10**9)

    def is_released_after(change):
        array = kept_result(function, 3)[1]
        assert is_shared(array)
        array = weakref.ref(array)
        change()
        return wait_until(lambda: array() is None)

    with running_instance() as server, signed(server.url) as cache:
        function = cache.memoize(unique, tags=["tag"], view=True, copy=False)
        threads = set(threading.enumerate())
        assert is_released_after(lambda: function.refresh(3))
        assert is_released_after(lambda: cache.delete_tag("tag"))
        assert is_released_after(lambda: cache.client.pexpire(function.key(3), 50))
        assert is_released_after(lambda: in_child(lambda: is_released_after(lambda: function.delete(3))))
        assert is_released_after(cache.close)
        assert is_released_after(lambda: monkeypatch.setattr(kept, "MEMO_KEPT_VIEW_SWEEPS_MAX", 2))
        wait_until(lambda: figures(cache)["viewed_bytes"] == 0 and set(threading.enumerate()) <= threads)


def test_a_view_that_had_to_be_a_copy_is_shared_again(monkeypatch):
    monkeypatch.setattr(kept._sweeper._tick, "every_s", 0.02)
    with running_instance(memory="32MB") as server, signed(server.url) as cache:
        function = cache.memoize(lambda: np.zeros(1_200_000), view=True, copy=False)
        old = function()
        function.refresh()
        assert is_shared(old) and not is_shared(function())
        del old
        wait_until(lambda: is_shared(function()))


@pytest.mark.parametrize("options", [{}, {"version": 1}])
def test_a_result_has_the_class_of_the_reloaded_module(local, tmp_path, monkeypatch, request, options):
    (tmp_path / "kept_shapes.py").write_text("class Point: pass\ndef origin(): return Point()\n")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("kept_shapes")
    request.addfinalizer(lambda: sys.modules.pop("kept_shapes"))
    function = local.memoize(module.origin, copy=False, **options)
    kept_result(function)
    importlib.reload(module)
    assert type(function()) is module.Point


@pytest.mark.slow
def test_kept_hits_count_for_eviction():
    with running_instance(policy="allkeys-lfu") as server, signed(server.url) as cache:
        function = cache.memoize(unique, copy=False)
        kept_result(function, 0)
        before = cache.client.execute_command("OBJECT", "FREQ", function.key(0))
        for _ in range(10_000):
            function(0)
        assert cache.client.execute_command("OBJECT", "FREQ", function.key(0)) > before


class Story:
    """One cache changes the results, and others with `copy=False` must agree with its decoded hits."""

    def __init__(self, primary, replica, writer, readers):
        self.primary, self.replica, self.writer, self.readers = primary, replica, writer, readers
        options = {"ttl": 3600, "stale": 60, "tags": ["n{number}"], "version": 1}
        self.decoded = writer.memoize(unique, **options)
        self.functions = [reader.memoize(unique, copy=False, **options) for reader in readers]
        self.last, self.kept_hits = {}, [0] * len(readers)

    def catch_up(self):
        self.writer.set("mark", mark := token())
        wait_until(lambda: all(reader.get("mark") == mark for reader in self.readers), 60)

    def check(self, first):
        """The `first` reader meets missing results before another cache has stored them again."""
        self.catch_up()
        numbers = range(len(PADDINGS))
        expected = [self.functions[first](number)[0] for number in numbers]
        assert [self.decoded(number)[0] for number in numbers] == expected
        self.catch_up()
        for at, function in enumerate(self.functions):
            for number in numbers:
                result = function(number)
                assert result[0] == expected[number]
                self.kept_hits[at] += result is self.last.get((at, number))
                self.last[at, number] = result

    def refresh(self, number):
        self.decoded.refresh(number)

    def overwrite(self, number):
        self.writer.set(self.decoded.key(number), unique(number))

    def delete(self, number):
        self.decoded.delete(number)

    def delete_tag(self, number):
        self.writer.delete_tag(f"n{number}")

    def clear(self, number):
        (self.writer.clear if number % 2 else self.decoded.cache_clear)()

    def expire(self, number):
        self.writer.client.pexpire(key := self.decoded.key(number), 10)
        wait_until(lambda: not self.writer.client.exists(key))

    def evict(self, number):
        client, fillers = self.writer.client, []
        while client.exists(self.decoded.key(number)):
            fillers.append(token())
            client.set(fillers[-1], bytes(200_000))
            if len(fillers) % 5 == 0:
                # After a log overrun, the mark might reach the replica before the evictions.
                self.catch_up()
        client.delete(*fillers)

    def fork(self, number):
        in_child(lambda: (self.check(0), self.refresh(number), self.check(0)))

    def kill_worker(self, _):
        self.primary.wait_healed(0, self.primary.kill_worker())

    def restart_primary(self, _):
        self.primary.stop()
        self.primary.start()

    def restart_replica(self, number):
        self.replica.stop()
        self.refresh(number)
        self.replica.start()


@pytest.mark.slow
def test_a_kept_hit_always_equals_a_decoded_hit():
    chance = random.Random(run_seed())
    steps = ["refresh", "overwrite", "delete", "delete_tag", "clear", "expire"] * 8 + ["evict", "fork"] * 2
    steps = [*steps, "kill_worker", "restart_primary", "restart_replica"] * scaled(1, 10)
    chance.shuffle(steps)
    with (
        running_instance(memory="8MB", policy="allkeys-random", ephemeral=False) as primary,
        running_instance(replica_of=primary.tcp, forward_writes=True) as replica,
        signed(primary.url) as writer,
        signed(primary.url) as on_primary,
        signed(replica.url) as on_replica,
        signed(primary.tcp) as remote,
    ):
        story = Story(primary, replica, writer, [on_primary, on_replica, remote])
        story.check(0)
        for step in steps:
            print(step, number := chance.randrange(len(PADDINGS)))
            getattr(story, step)(number)
            story.check(chance.randrange(2))
        assert min(story.kept_hits[:2]) > len(steps)


def test_an_expired_result_is_freed_without_a_call(local):
    function = local.memoize(ttl=60, copy=False, key="array")(lambda: np.zeros(10))
    function()
    result = weakref.ref(function())
    assert result() is not None
    local.client.pexpire(local._state.name("array"), 1)
    wait_until(lambda: result() is None)
