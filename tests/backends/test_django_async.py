"""Django's asynchronous writes begin in the event loop, and otherwise behave as the sync methods do."""

import asyncio
import contextlib
import threading
import time
from fractions import Fraction
from pathlib import Path
from unittest import mock

import pytest
from asgiref.sync import sync_to_async

from shmcache.django import Cache, _writer_of
from tests.backends.test_django import _django  # noqa: F401
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped

WRITES = {"set": ("key", 2), "add": ("new", 2), "incr": ("key",), "delete": ("key",), "touch": ("key", 9000)}


def connected(url, kind=Cache, **options):
    cache = kind(url, {"OPTIONS": {"timeout": 30, **options}})
    cache.set("key", 1)
    _writer_of(cache._cache._state).paused_until = 0
    return cache


def outcome(call, *arguments):
    try:
        result = call(*arguments)
        return asyncio.run(result) if asyncio.iscoroutine(result) else result
    except Exception as error:
        return type(error)


@contextlib.asynccontextmanager
async def busy_thread():
    """Django's thread for synchronous code begins nothing else during the block."""
    done = threading.Event()
    task = asyncio.create_task(sync_to_async(done.wait)(60))
    await asyncio.sleep(0)
    try:
        yield
    finally:
        done.set()
        await task


def uses_thread(cache, method, *arguments):
    """On a loaded machine any reply may be late, so one call without a thread decides."""
    with mock.patch("shmcache.django.sync_to_async", wraps=sync_to_async) as spy:
        for _ in range(50):
            spy.reset_mock()
            cache.delete("new")
            asyncio.run(getattr(cache, f"a{method}")(*arguments))
            if not spy.called:
                return False
    return True


@pytest.mark.parametrize("method", WRITES)
def test_a_local_write_needs_no_thread(instance, method):
    assert not uses_thread(connected(instance.url), method, *WRITES[method])


def test_pickles_large_values_and_writes_that_wait_run_in_a_thread(instance, tmp_path):
    cache = connected(instance.url)
    for value in (Fraction(1, 2), {"rows": [Fraction(1, 2)]}, list(range(1000)), bytes(100_000)):
        assert uses_thread(cache, "set", "key", value)
        assert uses_thread(cache, "touch", "key") or type(value) is list
    assert uses_thread(connected(instance.tcp), "set", "key", 2)
    assert uses_thread(connected(instance.url, ack="all"), "set", "key", 2)
    with running_instance(data_dir=str(tmp_path), aof="always") as durable:
        assert uses_thread(connected(durable.url), "set", "key", 2)


def test_results_and_errors_equal_those_of_the_sync_methods(url):
    calls = [
        *WRITES.items(),
        ("incr", ("key",)),
        ("delete", ("key",)),
        ("add", ("new", 3)),
        ("incr", ("new", 1 << 70)),
        ("incr", ("new", 0.5)),
        ("touch", ("new", None)),
        ("set", ("key", {"a": (1, None)}, 500)),
        ("incr", ("key",)),
        ("set", ("key", 1, "soon")),
        ("set", ("key", threading.Lock())),
        ("add", ("key", 1, 0)),
        ("touch", ("key", 0)),
        ("set", ("new", 1, 0)),
        ("set", ("key", 5, 100, 2)),
    ]

    def history(start):
        cache = connected(url)
        return [
            (outcome(getattr(cache, start + method), *arguments), cache.get_many(["key", "new"]))
            for method, arguments in calls
        ]

    assert history("a") == history("")


@pytest.mark.parametrize(
    "options", [{}, {"IGNORE_EXCEPTIONS": True}, {"when_down": "raise", "IGNORE_EXCEPTIONS": True}]
)
@pytest.mark.parametrize("method", WRITES)
def test_an_outage_has_the_effects_that_it_has_on_the_sync_methods(instance, method, options):
    def effects(name):
        cache = connected(instance.url, timeout=30, prefix=name)
        hasty = Cache(instance.url, {"OPTIONS": {"timeout": 0.1, "prefix": name, **options}})
        wait_until(lambda: outcome(hasty.set, "other", 1) is True)
        with stopped(instance.worker_pid()):
            found = [outcome(getattr(hasty, name), *WRITES[method]) for _ in range(2)], cache.get("key")
        hasty._cache.close()
        return found

    found = effects(f"a{method}")
    assert found == effects(method)
    assert found[1] == (None if method in ("set", "delete") else 1)


@pytest.mark.parametrize("method", WRITES)
def test_overrides_and_tracers_see_the_call(instance, method):
    def traced(*_):
        return "traced"

    plain, own = connected(instance.url), connected(instance.url, type("Own", (Cache,), {method: traced}))
    assert outcome(getattr(own, f"a{method}"), *WRITES[method]) == "traced"
    for target in (plain, Cache):
        with mock.patch.object(target, method, traced):
            assert outcome(getattr(plain, f"a{method}"), *WRITES[method]) == "traced"


def test_a_write_that_a_thread_continues_runs_once(instance):
    cache = connected(instance.url)

    async def main():
        with stopped(instance.worker_pid()):
            task = asyncio.create_task(cache.aincr("key"))
            await asyncio.sleep(0.02)
        return await task

    assert (asyncio.run(main()), cache.incr("key")) == (2, 3)


def test_a_reply_counts_although_the_thread_is_busy_beyond_the_timeout(instance):
    cache = connected(instance.url, timeout=1)

    async def main():
        async with busy_thread():
            with stopped(instance.worker_pid()):
                task = asyncio.create_task(cache.aincr("key"))
                await asyncio.sleep(0)
            await asyncio.sleep(1.1)
        return await task

    assert asyncio.run(main()) == 2


def test_writes_of_a_key_keep_their_order(instance):
    cache = connected(instance.url)

    async def main():
        async with busy_thread():
            writes = asyncio.gather(cache.aset("key", Fraction(1, 2)), cache.aset("key", 3))
            await asyncio.sleep(0)
        await writes

    asyncio.run(main())
    assert cache.get("key") == 3 and not cache._thread_writes.concern(cache.make_key("key"))


@pytest.mark.parametrize("is_queued", [False, True])
@pytest.mark.parametrize("method", WRITES)
def test_a_cancelled_write_keeps_its_line_and_marks_only_an_outdated_value(instance, method, is_queued):
    cache = connected(instance.url)
    channels = cache._cache.client._channels

    async def main():
        with stopped(instance.worker_pid()):
            async with busy_thread() if is_queued else contextlib.nullcontext():
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(getattr(cache, f"a{method}")(*WRITES[method]), 0.08)
            assert cache.get("key") == (None if method in ("set", "delete") else 1)
        await sync_to_async(int)()

    asyncio.run(main())
    with mock.patch.object(channels, "_new", side_effect=AssertionError("the line was lost")):
        assert cache.set("other", 1)
    assert cache.get("key") == {"set": 2, "incr": 2, "delete": None}.get(method, 1)


def asleep_s():
    """A clock that runs only while this thread neither computes nor waits for a core."""
    return (
        time.monotonic()
        - time.thread_time()
        - int(Path("/proc/thread-self/schedstat").read_text().split()[1]) / 1e9
    )


@pytest.mark.alone
def test_a_stalled_worker_blocks_the_loop_once_for_a_thousand_tasks(instance):
    """Idle lines would let each task send its write and wait. The limit is for the sum of their waits."""
    cache, keys = connected(instance.url), [f"count{number}" for number in range(1000)]
    cache.set_many(dict.fromkeys(keys, 0))
    with stopped(instance.worker_pid()):
        threads = [threading.Thread(target=cache.set, args=("other", 1)) for _ in range(30)]
        for thread in threads:
            thread.start()
        time.sleep(0.2)
    for thread in threads:
        thread.join()

    async def main():
        async with busy_thread():
            with stopped(instance.worker_pid()):
                tasks, began = [asyncio.create_task(cache.aincr(key)) for key in keys], asleep_s()
                await asyncio.sleep(0)
                blocked_s = asleep_s() - began
        assert await asyncio.gather(*tasks) == [1] * len(keys)
        return blocked_s

    assert asyncio.run(main()) < 0.01
    assert cache.get_many(keys) == dict.fromkeys(keys, 1)


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("first", ["set", "set_many", "delete_many", "clear"])
def test_no_write_overtakes_one_that_the_thread_has_begun(first, is_cancelled):
    cache, has_begun, may_end = connected("memory://"), threading.Event(), threading.Event()
    # A Fraction needs pickle, and so the thread.
    arguments = {
        "set": ("key", Fraction(1)),
        "set_many": ({"key": 1},),
        "delete_many": (["key"],),
        "clear": (),
    }
    inner = {"set": "store_one", "set_many": "store"}.get(first, first)
    method = getattr(cache._cache, inner)

    def slowly(*given):
        if not has_begun.is_set():
            has_begun.set()
            may_end.wait(60)
        return method(*given)

    async def write_twice():
        earlier = asyncio.create_task(getattr(cache, f"a{first}")(*arguments[first]))
        await asyncio.to_thread(has_begun.wait, 60)
        if is_cancelled:
            earlier.cancel()
        await asyncio.sleep(0.01)
        later = asyncio.create_task(cache.aset("key", "later"))
        await asyncio.sleep(0.01)
        may_end.set()
        await asyncio.gather(earlier, later, sync_to_async(int)(), return_exceptions=True)

    with mock.patch.object(cache._cache, inner, slowly):
        asyncio.run(write_twice())
    assert cache.get("key") == "later" and not cache._thread_writes.concern(cache.make_key("key"))
