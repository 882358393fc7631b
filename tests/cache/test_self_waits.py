"""A failed load leaves nothing behind, and no caller waits for a load that it holds up itself."""

import asyncio
import contextlib
import math
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

import shmcache
from shmcache.errors import LoadFailed
from shmcache.limits import LOAD_TIMEOUT_S
from tests.cache.test_loads import Gate, never
from tests.support.instance import wait_until


@pytest.fixture(autouse=True)
def no_load_times_out():
    began = time.monotonic()
    yield
    assert time.monotonic() - began < LOAD_TIMEOUT_S


@pytest.fixture
def in_loop(instance, prefix):
    """Runs a coroutine function, which gets an asyncio cache with the keys of `local`."""

    async def main(function):
        async with shmcache.aio.Cache(instance.url, prefix=prefix) as cache:
            return await function(cache)

    return lambda function: asyncio.run(main(function))


# --- RecursionError ---------------------------------------------------------------------------------
@contextlib.contextmanager
def frames_left(count):
    depth, frame, limit = 0, sys._getframe(2), sys.getrecursionlimit()
    while frame:
        depth, frame = depth + 1, frame.f_back
    sys.setrecursionlimit(depth + count)
    try:
        yield
    finally:
        sys.setrecursionlimit(limit)


def countdown(cache, way):
    def step(n):
        return n and count(n - 1) + 1

    def single(n):
        return cache.get_or_compute(f"n{n}", lambda: step(n))

    def batch(n):
        return cache.get_or_compute_many(
            [n, -n - 1], lambda ids: [step(max(ids[0], 0))] * len(ids), key="n{}"
        )[n]

    count = (
        cache.memoize(key="n{n}", version=1)(step)
        if way == "memoize"
        else {"single": single, "batch": batch}[way]
    )
    return count


@pytest.mark.parametrize("way", ["memoize", "single", "batch"])
def test_a_recursion_error_leaves_no_load_behind(local, way):
    count, errors = countdown(local, way), []
    assert count(1) == 1
    # The stack ends at each step of a load in turn. The errors keep the frames alive.
    for frames in range(70, 84):
        with pytest.raises(RecursionError) as raised, frames_left(frames):
            count(60)
        errors.append(raised)
    assert [count(n) for n in range(61)] == list(range(61))
    assert len(local.get_many(f"n{n}" for n in range(61))) == 61 and not local.stats()["waits"]


def test_a_call_at_the_end_of_the_stack_leaves_no_load_behind(local):
    for frames in range(5, 70):
        with contextlib.suppress(RecursionError), frames_left(frames):
            local.get_or_compute(frames, int)
        assert (local.get_or_compute(frames, int), local.get(frames)) == (0, 0)


def test_nor_does_the_end_of_the_native_stack(local):
    keys = []

    def deeper():
        keys.append(len(keys))
        return local.get_or_compute(keys[-1], deeper)

    with ThreadPoolExecutor(1) as pool, frames_left(1_000_000):
        usual = threading.stack_size(256 << 10)
        try:
            outcome = pool.submit(deeper)
        finally:
            threading.stack_size(usual)
        assert isinstance(outcome.exception(), RecursionError)
    assert [local.get_or_compute(key, int) for key in keys[-3:]] == [0] * 3


def test_a_recursion_error_in_a_task_leaves_no_load_behind(in_loop):
    async def main(cache):
        @cache.memoize(key="n{n}", version=1)
        async def count(n):
            return n and await count(n - 1) + 1

        await count(1)
        for frames in range(70, 74):
            with pytest.raises(RecursionError), frames_left(frames):
                await count(60)
        assert [await count(n) for n in range(61)] == list(range(61)) and not cache.stats()["waits"]

    in_loop(main)


# --- blocking calls in an event loop ----------------------------------------------------------------
async def started(call):
    """A task whose load has begun, and the event that lets it return "task"."""
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    async def load(ids=None):
        has_begun.set()
        await may_end.wait()
        return ["task"] * len(ids) if ids else "task"

    task = asyncio.create_task(call(load))
    await has_begun.wait()
    return task, may_end


@pytest.mark.parametrize("is_batch", [False, True])
def test_a_blocking_call_does_not_wait_for_a_task_of_its_thread(local, in_loop, is_batch):
    async def main(cache):
        task, may_end = await started(
            lambda load: (
                cache.get_or_compute_many([1, 2], load, key="k{}")
                if is_batch
                else cache.get_or_compute("k1", load)
            )
        )
        assert (local.get_or_compute("k1", lambda: "own"), local.get("k1")) == ("own", None)
        found = local.get_or_compute_many([1, 2, 3], lambda ids: ["own"] * len(ids), key="k{}")
        assert (list(found.values()), local.get("k3")) == (["own"] * 3, "own")
        may_end.set()
        await task

    in_loop(main)
    assert local.get("k1") == "task"


def test_nor_for_a_task_of_the_same_cache(in_loop):
    async def main(cache):
        task, may_end = await started(lambda load: cache.get_or_compute("k", load))
        own = cache.memoize(key="k", load_timeout=1)(lambda: "own")
        assert (own(), own.refresh()) == ("own", "own")
        may_end.set()
        assert await task == "task"

    in_loop(main)


def test_nor_for_a_thread_whose_load_needs_the_event_loop(local, in_loop):
    async def main(_):
        loop, has_begun = asyncio.get_running_loop(), threading.Event()

        def load():
            has_begun.set()
            return asyncio.run_coroutine_threadsafe(asyncio.sleep(0, "thread"), loop).result()

        other = loop.run_in_executor(None, local.get_or_compute, "k", load)
        has_begun.wait()
        assert (local.get_or_compute("k", lambda: "own"), await other) == ("own", "thread")

    in_loop(main)


def test_threads_with_event_loops_of_their_own_share_a_load(local):
    async def view(load):
        return local.get_or_compute("k", load)

    with ThreadPoolExecutor(2) as pool:
        pool.submit(asyncio.run, view(gate := Gate("first")))
        assert gate.entered.wait(30)
        second = pool.submit(asyncio.run, view(never))
        wait_until(lambda: local.stats()["waits"] or second.done())
        gate.open.set()
        assert second.result() == "first"


def test_nor_for_a_thread_that_waits_for_such_a_task(local, in_loop):
    async def main(cache):
        task, may_end = await started(lambda load: cache.get_or_compute("inner", load))
        with ThreadPoolExecutor(1) as pool:
            outer = pool.submit(local.get_or_compute, "outer", lambda: local.get_or_compute("inner", never))
            wait_until(lambda: local.stats()["waits"])
            assert local.get_or_compute("outer", lambda: "own") == "own"
            may_end.set()
            assert await task == outer.result() == "task"

    in_loop(main)


def test_a_blocking_call_in_a_loop_waits_for_other_processes(local, in_loop, prefix):
    def release():
        wait_until(lambda: local.stats()["waits"])
        local.set("k", "other")

    async def main(cache):
        return await cache.get_or_compute("outer", lambda: local.get_or_compute("k", never))

    local.client.execute_command("LEASE", f"{prefix}k", "other", 30_000)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(release)
        assert in_loop(main) == "other"


# --- tasks and threads that a load has started ------------------------------------------------------
@pytest.mark.parametrize("way", ["memoize", "single", "batch"])
def test_a_load_may_prefetch_its_neighbours(in_loop, way):
    async def main(cache):
        tasks, loaded, all_have_begun = [], [], asyncio.Barrier(4)

        async def load(n):
            loaded.append(n)
            tasks.extend(asyncio.create_task(page(other)) for other in ((n - 1) % 4, (n + 1) % 4))
            await all_have_begun.wait()
            await asyncio.sleep(0.01)
            return n

        async def single(n):
            return await cache.get_or_compute(n, lambda: load(n))

        async def batch(n):
            return (await cache.get_or_compute_many([n], lambda ids: asyncio.gather(load(n)), key="p{}"))[n]

        page = (
            cache.memoize(key="p{n}", version=1)(load)
            if way == "memoize"
            else {"single": single, "batch": batch}[way]
        )
        assert await page(0) == 0
        assert sorted(await asyncio.gather(*tasks)) == [0, 0, 1, 1, 2, 2, 3, 3]
        assert sorted(loaded) == [0, 1, 2, 3]

    in_loop(main)


def test_a_load_may_prefetch_in_threads(local):
    async def main():
        loop, futures, is_asked = asyncio.get_running_loop(), [], threading.Event()

        def load(n):
            futures.append(asyncio.run_coroutine_threadsafe(asyncio.to_thread(page, 1 - n), loop))
            if len(futures) > 2:
                is_asked.set()
            assert is_asked.wait(10)
            return n

        def page(n):
            return local.get_or_compute(n, lambda: load(n))

        assert await asyncio.to_thread(page, 0) == 0
        assert {await asyncio.wrap_future(future) for future in futures} == {0, 1}

    asyncio.run(main())


async def later(call):
    task = asyncio.create_task(call)
    await asyncio.sleep(0.01)
    return await task


async def grouped(call):
    async with asyncio.TaskGroup() as group:
        task = group.create_task(call)
    return task.result()


@pytest.mark.parametrize("awaited", [asyncio.create_task, asyncio.shield, later, grouped])
def test_a_task_does_not_wait_for_the_load_that_awaits_it(in_loop, awaited):
    async def main(cache):
        assert await cache.get_or_compute("k", lambda: awaited(cache.get_or_compute("k", lambda: 1))) == 1

        def endless():
            return cache.get_or_compute("endless", lambda: awaited(endless()))

        with pytest.RaisesGroup(LoadFailed, flatten_subgroups=True, allow_unwrapped=True):
            await endless()

    in_loop(main)


def test_nor_does_a_thread_or_an_inner_loop(local, in_loop):
    async def in_thread(cache):
        return await cache.get_or_compute(
            "a", lambda: asyncio.to_thread(local.get_or_compute, "a", lambda: 1)
        )

    assert in_loop(in_thread) == 1
    assert local.get_or_compute("b", lambda: in_loop(lambda cache: cache.get_or_compute("b", lambda: 2))) == 2


def test_the_same_task_is_recursion(in_loop):
    with pytest.raises(LoadFailed, match="its own key"):
        in_loop(lambda cache: cache.get_or_compute("k", lambda: cache.get_or_compute("k", never)))


# --- ttl functions ----------------------------------------------------------------------------------
@pytest.mark.parametrize("ttl", [-1, -0.0001, -math.inf, math.nan, timedelta(seconds=-5)])
def test_a_result_whose_time_is_over_is_returned_and_not_stored(local, ttl):
    assert local.get_or_compute("k", lambda: 1, lambda _: ttl) == 1
    assert local.memoize(key="m", ttl=lambda _: ttl)(lambda: 2)() == 2
    found = local.get_or_compute_many([0, 1], list, key="k{}", ttl=lambda value: 60 if value else ttl)
    assert (found, list(local.keys())) == ({0: 0, 1: 1}, ["k1"])


def test_a_result_with_a_distant_end_is_stored(local):
    assert (local.get_or_compute("k", lambda: 1, lambda _: timedelta.max), local.get("k")) == (1, 1)
