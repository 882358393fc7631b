"""A loaded value is stored however long its load takes, unless its key was invalidated."""

import asyncio
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from tests.cache.test_loads import Gate
from tests.support.instance import wait_until


def test_a_load_beyond_load_timeout_is_stored(cache):
    assert cache.get_or_compute("k", lambda: time.sleep(0.05) or 1, load_timeout=0.01) == 1
    assert cache.get_or_compute_many([2, 3], lambda ids: time.sleep(0.05) or ids, load_timeout=0.01)
    assert cache.get_or_compute("day", lambda: 4, load_timeout=86_400) == 4
    assert cache.get_many(["k", 2, 3, "day"]) == {"k": 1, 2: 2, 3: 3, "day": 4}


def test_both_of_two_overlapping_loads_are_stored(make):
    first, second, reader = make(), make(), make()
    with ThreadPoolExecutor(2) as threads:
        early = threads.submit(first.get_or_compute, "k", one := Gate("early"), load_timeout=0.01)
        assert one.entered.wait(30)
        late = threads.submit(second.get_or_compute, "k", two := Gate("late"))
        assert two.entered.wait(30)
        found = []
        for gate, load in ((one, early), (two, late)):
            gate.open.set()
            found.append((load.result(), reader.get("k")))
    assert found == [("early", "early"), ("late", "late")]


@pytest.mark.parametrize(("method", "args"), [("delete", ["k"]), ("pop", ["k"]), ("clear", [])])
def test_an_invalidated_slow_load_is_dropped_counted_and_logged(cache, local, caplog, method, args):
    def load():
        time.sleep(0.03)
        getattr(local, method)(*args)
        return "outdated"

    assert cache.get_or_compute("k", load, load_timeout=0.01) == "outdated"
    assert (cache.get("k"), cache.stats()["dropped"]) == (None, 1)
    assert "not stored" in caplog.text


def test_tags_outlast_a_slow_load(instance, client, prefix):
    with shmcache.Cache(instance.url, prefix=prefix) as cache:

        @cache.memoize(ttl=60, tags=["t"], load_timeout=0.01)
        def function():
            first = client.pexpiretime(prefix + "tag:t")
            wait_until(lambda: client.pexpiretime(prefix + "tag:t") > first, 20)
            return sorted(map(client.ttl, client.keys(prefix + "tag:*")))[-1]

        assert function() > 86_400


@pytest.mark.needs_server
def test_a_blocked_event_loop_loses_no_result(instance, prefix, monkeypatch):
    monkeypatch.setattr("shmcache.cache.loading.leases.LEASE_REMOTE_MS", 20)

    async def main():
        async with shmcache.aio.Cache(instance.tcp, prefix=prefix) as cache:
            await cache.get("connect")
            tasks = [asyncio.create_task(cache.get_or_compute(key, int)) for key in range(20)]
            while not all(task.done() for task in tasks):
                time.sleep(0.03)
                await asyncio.sleep(0)
            return await cache.get_many(range(20))

    assert asyncio.run(main()) == dict.fromkeys(range(20), 0)


def test_a_refresh_that_does_not_fit_removes_the_old_value(local):
    sizes = [63 << 20, 1]
    function = local.memoize(key="k")(lambda: bytes(sizes.pop()))
    assert (len(function()), len(function.refresh()), "k" in local) == (1, 63 << 20, False)


SCRIPT = """
import asyncio, concurrent.futures, sys, time, shmcache
url, prefix = sys.argv[1:]

def load():
    time.sleep(0.2)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        return pool.submit(str, "new").result()

async def load_async():
    return (await asyncio.gather(asyncio.sleep(0.2, "new")))[0]

async def main(key):
    cache = shmcache.aio.Cache(url, prefix=prefix)
    assert await cache.get_or_compute(key, load_async, 600, stale=600, background=True) == "old"
    if key == "aclose":
        await cache.close()

asyncio.run(main("run"))
asyncio.run(main("aclose"))
with shmcache.Cache(url, prefix=prefix) as cache:
    assert cache.get_or_compute("close", load, 600, stale=600, background=True) == "old"
cache = shmcache.Cache(url, prefix=prefix)
how = dict(stale=600, background=True, load_timeout=0.1)
assert cache.get_or_compute("hangs", lambda: time.sleep(1000), 600, **how) == "old"
assert cache.get_or_compute("exit", load, 600, stale=600, background=True) == "old"
"""


@pytest.mark.slow_after_first
@pytest.mark.parametrize("way", ["url", "tcp"])
@pytest.mark.needs_server
def test_a_short_script_finishes_its_refreshes(local, instance, prefix, way):
    keys = ["run", "aclose", "close", "exit", "hangs"]
    local.get_or_compute_many(
        keys, lambda keys: dict.fromkeys(keys, "old"), ttl=0.001, stale=600, background=True
    )
    subprocess.run([sys.executable, "-c", SCRIPT, getattr(instance, way), prefix], check=True, timeout=60)
    assert local.get_many(keys) == dict.fromkeys(keys[:-1], "new")


@pytest.mark.long("endurance: it waits for 40 s")
def test_a_load_of_40_seconds_with_the_defaults(local):
    function = local.memoize(ttl=3)(lambda: time.sleep(40) or time.time())
    assert function() == function()
