"""`get_or_compute`: one load per miss, and never a value that was loaded before a deletion."""

import asyncio
import contextlib
import contextvars
import multiprocessing
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache.cache import drivers
from shmcache.cache.failures import Failure
from shmcache.cache.loading import loads
from shmcache.cache.loading.leases import Leases
from shmcache.errors import CacheTimeout, DataError, LoadFailed
from tests.replication.pairs import primary, replica
from tests.replication.test_forwarding import wait_forwarding
from tests.support.instance import wait_until
from tests.support.tiers import scaled


class Gate:
    """A load that waits until it is let go."""

    def __init__(self, result="old"):
        self.result, self.entered, self.open = result, threading.Event(), threading.Event()

    def __call__(self, *_):
        self.entered.set()
        assert self.open.wait(60)
        if isinstance(self.result, Exception):
            raise self.result
        return self.result


def never(*_):
    raise AssertionError("a load too many")


@pytest.fixture
def threads():
    with ThreadPoolExecutor(8) as pool:
        yield pool


@pytest.fixture
def long_leases(monkeypatch):
    """Otherwise a remote loader that stalls for a second loses its lease, and a waiter loads too."""
    monkeypatch.setattr("shmcache.cache.loading.leases.LEASE_REMOTE_MS", 20_000)


@pytest.fixture
def crowd(make, threads, long_leases):
    """A loader at its gate, and waiters in its own process and in another one."""

    def gather(gate, load=never, **how):
        first, other = make(), make()
        loader = threads.submit(first.get_or_compute, "k", gate, **how)
        assert gate.entered.wait(30)
        waiters = [threads.submit(cache.get_or_compute, "k", load, **how) for cache in (first, other, other)]
        wait_until(lambda: first.stats()["waits"] + other.stats()["waits"] == 3, 30)
        return loader, waiters

    return gather


def test_one_loads_and_all_get_a_copy(crowd, client, prefix):
    loader, waiters = crowd(gate := Gate([1]), ttl=1000)
    gate.open.set()
    values = [one.result() for one in (loader, *waiters)]
    assert values == [[1]] * 4 and len(set(map(id, values))) == 4
    assert 900 < client.ttl(prefix + "k") <= 1000


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("method", "args"), [("delete", ["k"]), ("delete_tag", ["t"]), ("clear", []), ("set", ["k", "new"])])
@pytest.mark.parametrize("old", ["old", None])
def test_what_was_loaded_before_a_change_goes_to_its_caller_alone(crowd, local, method, args, old):
    loader, waiters = crowd(gate := Gate(old), lambda: "new", tags=["t"] * (method == "delete_tag"), none_ttl=0)
    getattr(local, method)(*args)
    gate.open.set()
    assert (loader.result(), [one.result() for one in waiters], local.get("k")) == (old, ["new"] * 3, "new")


def test_waiters_hear_of_a_failed_load(crowd, local):
    def fails_too():
        # A waiter that is between its first and second question misses the failure.
        raise Failure.of(KeyError("no row")).exception()

    loader, waiters = crowd(gate := Gate(KeyError("no row")), fails_too)
    gate.open.set()
    assert loader.exception() is gate.result
    assert [(one.exception().kind, one.exception().text) for one in waiters] == [("KeyError", "'no row'")] * 3
    assert local.get_or_compute("k", lambda: 1) == 1


def test_none_is_kept_as_asked(cache, client, prefix):
    assert cache.get_or_compute("kept", lambda: None, 1000, none_ttl=100) is None
    assert cache.get_or_compute("kept", never) is None and client.ttl(prefix + "kept") <= 100
    assert cache.get_or_compute("k", lambda: None, none_ttl=0) is None
    assert cache.get_or_compute("k", lambda: 1) == 1


def test_a_value_that_cannot_be_stored_frees_the_lease(cache):
    with pytest.raises(DataError, match=r"needs pickle|cannot store"):
        cache.get_or_compute("k", threading.Lock, load_timeout=600)
    assert cache.get_or_compute("k", lambda: 1) == 1


@pytest.mark.slow_after_first
def test_a_value_without_room_is_returned(local, caplog):
    assert len(local.get_or_compute("k", lambda: bytes(63 << 20), load_timeout=600)) == 63 << 20
    assert "not stored" in caplog.text
    assert local.get_or_compute("k", lambda: 1) == 1


def test_a_slow_load_loses_its_lease(make, threads):
    loader = threads.submit(make().get_or_compute, "k", gate := Gate(), load_timeout=0.1)
    assert gate.entered.wait(30)
    assert (cache := make()).get_or_compute("k", lambda: "new") == "new"
    gate.open.set()
    assert (loader.result(), cache.get("k")) == ("old", "new")


def test_a_waiter_gives_up(cache, client, prefix):
    client.execute_command("LEASE", prefix + "k", "other", 60_000)
    with pytest.raises(CacheTimeout, match="twice load_timeout"):
        cache.get_or_compute("k", never, load_timeout=0.05)


@pytest.fixture
def short_default_timeout(monkeypatch):
    monkeypatch.setattr("shmcache.cache.arguments.LOAD_TIMEOUT_S", 0.02)


def test_by_default_a_waiter_loads_in_the_end(cache, client, prefix, caplog, short_default_timeout):
    """Without a lease it would not notice a deletion, so it stores nothing."""
    for key in ("k", "k1", "k2", "k3"):
        client.execute_command("LEASE", prefix + key, "other", 600_000)
    assert (cache.get_or_compute("k", lambda: 1), cache.get("k")) == (1, None)
    assert "load_timeout" in caplog.text and "did not grant" not in caplog.text
    sizes = []
    values = cache.get_or_compute_many([1, 2, 3], lambda ids: sizes.append(len(ids)) or ids, key="k{}")
    assert (values, sizes) == ({1: 1, 2: 2, 3: 3}, [1, 2])


def test_all_callers_of_a_long_step_get_its_result(local, short_default_timeout):
    everyone = threading.Barrier(6)

    @local.memoize(ignore=["everyone"])
    def step():
        everyone.wait(30)
        return "done"

    with ThreadPoolExecutor(6) as pool:
        assert list(pool.map(lambda _: step(), range(6))) == ["done"] * 6
    assert local.get(step.key()) == "done"


@pytest.mark.needs_server
def test_a_remote_lease_is_renewed(instance, prefix):
    with shmcache.Cache(instance.tcp, prefix=prefix) as cache:
        # Tried again if this process was kept from running for most of a second.
        wait_until(lambda: cache.get_or_compute("k", lambda: time.sleep(1.2) or 1) and "k" in cache)


def test_a_load_that_asks_for_its_own_key(local):
    with pytest.raises(LoadFailed, match="its own key"):
        local.get_or_compute("a", lambda: local.get_or_compute("b", lambda: local.get_or_compute("a", never)))


def test_a_stale_value_is_served_while_one_refreshes(make, long_leases):
    first, other = make(), make()
    first.get_or_compute("k", lambda: "old", 0.001, stale=600, background=True)
    wait_until(lambda: first.get("k") is None)
    gate = Gate("new")
    assert first.get_or_compute("k", gate, 600, stale=600, background=True) == "old"
    assert gate.entered.wait(30)
    assert [cache.get_or_compute("k", never, 600, stale=600, background=True) for cache in (first, other)] == ["old"] * 2
    gate.open.set()
    wait_until(lambda: other.get("k") == "new")
    assert (first.stats()["loads"], other.stats()["loads"], other.stats()["stale"]) == (2, 0, 1)
    assert other.touch("k", None) and first.get("k") == "new"


def test_a_failed_refresh_leaves_the_stale_value_and_rests(local, caplog):
    request, tries = contextvars.ContextVar("request"), []
    request.set(7)

    def fails():
        tries.append((time.monotonic(), request.get()))
        raise OSError("the source is down")

    local.get_or_compute("k", lambda: "old", 0.001, stale=600, background=True, tags=["t"])
    wait_until(lambda: local.get_or_compute("k", fails, 1, stale=600, background=True) == "old" and len(tries) == 2)
    assert tries[1][0] - tries[0][0] > 0.95 and tries[0][1] == 7
    assert caplog.text.count("OSError") == 1
    local.delete_tag("t")
    with pytest.raises((LoadFailed, OSError), match="the source is down"):
        local.get_or_compute("k", fails, 1, stale=600, background=True)


def test_many_are_loaded_by_one_call(cache):
    asked = []
    cache.set("user:2", "cached")
    found = cache.get_or_compute_many([3, 2, 1, 3], lambda ids: asked.append(ids) or {3: "c"}, key="user:{}")
    assert (list(found.items()), asked) == ([(3, "c"), (2, "cached"), (1, None)], [[3, 1]])
    assert cache.get_or_compute_many([1, 3, 4], lambda ids: map(str, ids), key="user:{}") == {1: None, 3: "c", 4: "4"}
    with pytest.raises(DataError, match="1 values for 2"):
        cache.get_or_compute_many([5, 6], lambda ids: [1])


@pytest.mark.parametrize("is_void", [False, True])
def test_many_load_their_own_part_before_they_wait(make, threads, local, is_void, long_leases):
    asked = []
    first = threads.submit(make().get_or_compute_many, range(50), gate := Gate(range(50)), key="{:d}")
    assert gate.entered.wait(30)
    second = threads.submit((other := make()).get_or_compute_many, range(52), lambda ids: asked.append(ids) or ids, key="{:d}")
    wait_until(lambda: other.stats()["waits"], 30)
    assert asked == [[50, 51]]
    local.client.delete(*(local._state.name(key) for key in range(50))) if is_void else gate.open.set()
    assert second.result() == {number: number for number in range(52)}
    assert len(asked) == (3 if is_void else 1)
    gate.open.set()
    assert len(first.result()) == 50


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_cancelled_tasks_leave_no_lease(instance, prefix, way):
    async def main():
        caches = [shmcache.aio.Cache(getattr(instance, way), prefix=prefix) for _ in range(2)]
        tasks = []
        for cache, counter in zip(caches, ("loads", "waits"), strict=True):
            tasks.append(asyncio.create_task(cache.get_or_compute("k", asyncio.Event().wait, load_timeout=600)))
            while not cache.stats()[counter]:
                await asyncio.sleep(0.01)
        joiner = asyncio.create_task(caches[0].get_or_compute("k", lambda: "new"))
        await asyncio.sleep(0.01)
        for task in tasks:
            task.cancel()
        assert await joiner == "new"
        for cache in caches:
            await cache.close()

    asyncio.run(main())


def test_stop_iteration_of_a_load_reaches_its_caller(local):
    with pytest.raises(StopIteration):
        local.get_or_compute("k", iter(()).__next__)
    assert local.get_or_compute("k", lambda: 1) == 1


def test_results_in_an_order_of_their_own_are_refused(local):
    class Series(list):
        """As that of pandas: no mapping, but with labels."""

        def keys(self):
            return [2, 1]

    for result in (Series("ba"), set("ba")):
        with pytest.raises(DataError, match="in the arguments' order"):
            local.get_or_compute_many([1, 2], lambda _, result=result: result)


def test_many_keys_go_in_parts(cache, monkeypatch):
    monkeypatch.setattr(loads, "CACHE_BATCH_KEYS", 3)
    monkeypatch.setattr(drivers, "CACHE_BATCH_KEYS", 3)
    asked, values = [], {number: number for number in range(7)}
    assert cache.get_or_compute_many(values, lambda ids: asked.append(ids) or ids) == values
    assert (asked, cache.get_many(values), cache.delete_many(values)) == ([[0, 1, 2], [3, 4, 5], [6]], values, 7)


@pytest.mark.slow
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_more_keys_than_the_server_has_leases_are_all_stored(instance, prefix, way):
    """A shard has 65,536 leases."""
    count = scaled(70_000, 100_000)
    with shmcache.Cache(getattr(instance, way), prefix=f"{{{prefix}}}", timeout=60) as cache:
        cache.get_or_compute_many(range(count), list)
        assert cache.delete_many(range(count)) == count


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
@pytest.mark.needs_server
def test_a_process_that_a_load_has_forked_may_ask_for_its_key(local):
    child = multiprocessing.get_context("fork").Process(target=local.get_or_compute, args=("k", never))
    local.get_or_compute("k", lambda: child.start() or child.join(0.3))
    child.join()
    assert child.exitcode == 0


def test_a_none_is_not_handed_over_after_its_tag_was_deleted(local, instance, prefix, threads, monkeypatch):
    end, late = Leases.end, []

    def end_late(*args):
        monkeypatch.undo()
        other.delete_tag("t")
        late.append(threads.submit(other.get_or_compute, "k", lambda: "new", tags=["t"]))
        wait_until(lambda: other.stats()["waits"], 30)
        time.sleep(0.1)
        return end(*args)

    monkeypatch.setattr(Leases, "end", end_late)
    with shmcache.Cache(instance.url, prefix=prefix) as other:
        assert (local.get_or_compute("k", lambda: None, tags=["t"], none_ttl=0), late[0].result()) == (None, "new")


@pytest.mark.slow
def test_three_hosts_load_once_and_a_read_only_one_for_itself(threads, long_leases):
    with contextlib.ExitStack() as stack:
        hosts = [stack.enter_context(primary(workers=1))]
        hosts += [stack.enter_context(replica(hosts[0], workers=1, forward_writes=on)) for on in (True, True, False)]
        for host in hosts[1:3]:
            wait_forwarding(host)
        *caches, alone = (stack.enter_context(shmcache.Cache(host.url, when_down="raise", timeout=20)) for host in hosts)
        loader = threads.submit(caches[1].get_or_compute, "k", gate := Gate(), tags=["t"])
        assert gate.entered.wait(30)
        waiters = [threads.submit(cache.get_or_compute, "k", never, tags=["t"]) for cache in caches]
        wait_until(lambda: all(cache.stats()["waits"] and cache.client.exists("tag:t") for cache in caches), 30)
        assert (alone.get_or_compute("k", lambda: "own"), alone.get_or_compute_many([1, 2], list)) == ("own", {1: 1, 2: 2})
        gate.open.set()
        assert [one.result() for one in (loader, *waiters)] == ["old"] * 4
        wait_until(lambda: alone.get("k") == "old")

        caches[1].delete_tag("t")
        assert caches[1].get_or_compute("k", lambda: caches[2].delete("k") and "outdated") == "outdated"
        with caches[2].lock("l"), caches[2].semaphore("s", 1):
            assert caches[2].get_or_compute("k", lambda: "new") == "new"
