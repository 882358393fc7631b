"""`memoize`: recursion, `cache_info`, `ignore`, a function as `key`, and annotations."""

import asyncio
import functools
import pickle
import sys
import threading

import pytest

import shmcache
from shmcache.errors import DataError

FIB_300 = 222232244629420445529739893461909967206666939096499764990979600


@pytest.mark.parametrize("make", ["shm", pytest.param("tcp", marks=pytest.mark.slow)], indirect=True)
def test_recursion_reaches_a_depth_of_300(cache):
    @cache.memoize
    def fib(n):
        return n if n < 2 else fib(n - 1) + fib(n - 2)

    assert (sys.getrecursionlimit(), fib(300), fib.cache_info()) == (1000, FIB_300, (298, 301, None, None))
    fib.cache_clear()
    assert (fib(1), fib(1), fib.cache_info()[:2]) == (1, 1, (1, 1))


def test_recursion_of_a_coroutine_function_reaches_a_depth_of_300(local):
    @local.memoize
    async def fib(n):
        return n if n < 2 else await fib(n - 1) + await fib(n - 2)

    assert (asyncio.run(fib(300)), fib.cache_info().misses) == (FIB_300, 301)


@pytest.mark.parametrize("error", [KeyError(), StopIteration(), KeyboardInterrupt()], ids=repr)
def test_an_exception_reaches_the_caller_and_releases_the_leases(local, error):
    @local.memoize(load_timeout=600, ignore=["fails"])
    def down(depth, fails):
        if fails and not depth:
            raise error
        return depth and down(depth - 1, fails) + 1

    with pytest.raises(type(error)) as raised:
        down(3, True)
    assert (raised.value, down(3, False)) == (error, 3)


def test_a_cancelled_load_or_waiter_leaves_the_key_to_the_next_caller(local):
    @local.memoize(load_timeout=600, ignore=["entered"])
    async def load(entered):
        if entered:
            entered.set()
            await asyncio.Future()
        return "loaded"

    async def main():
        loading = asyncio.create_task(load(entered := asyncio.Event()))
        await entered.wait()
        cancelled, waiting = asyncio.create_task(load(None)), asyncio.create_task(load(None))
        while local.stats()["waits"] < 2:
            await asyncio.sleep(0.01)
        cancelled.cancel()
        loading.cancel()
        return await waiting, cancelled.cancelled(), loading.cancelled()

    assert asyncio.run(main()) == ("loaded", True, True)


def test_a_plain_function_that_returns_a_coroutine_is_refused(local):
    with pytest.raises(DataError, match="coroutine"):
        local.memoize(lambda: asyncio.sleep(0))()


def test_ignored_arguments_are_not_in_the_key(cache):
    @cache.memoize(ignore=["session", 3, "verbose"])
    def load(session, uid, *args, **kwargs):
        return uid, args, kwargs

    first = load(threading.Lock(), 1, "kept", "ignored", verbose=True, page=1)
    assert load(None, 1, "kept", "other", page=1) == first
    assert first not in [load(None, 2, "kept", page=1), load(None, 1, "other", page=1), load(None, 1, "kept")]
    assert load.delete(object(), 1, "kept", page=1)


def test_a_method_may_ignore_its_object_but_not_its_class(local):
    class Repository:
        @local.memoize(ignore=[0])
        def table(self):
            return type(self).__name__

    class Users(Repository):
        pass

    assert [kind().table() for kind in (Repository, Repository, Users)] == ["Repository"] * 2 + ["Users"]
    assert Repository.table.cache_info().hits == 1


def test_a_function_may_give_the_key(cache):
    named = cache.memoize(key=lambda user, **_: f"user:{user['id']}")(lambda user, debug=False: user["name"])
    assert [named({"id": 1, "name": name}, debug=True) for name in ("ann", "bob")] == ["ann", "ann"]
    assert (cache.get("user:1"), named.delete({"id": 1})) == ("ann", True)
    double = cache.memoize(key=lambda number: (number,))(lambda number: 2 * number)
    negative = cache.memoize(key=lambda number: (number,))(lambda number: -number)
    assert ([double(1), negative(1), double(2), double(1)], double.cache_info().hits) == ([2, -1, 4, 2], 1)


@pytest.mark.parametrize(
    "options", [{"ignore": ["b"]}, {"ignore": [1]}, {"ignore": "a"}, {"version": [1]}, {"key": 1}], ids=repr
)
def test_wrong_options_are_refused(local, options):
    with pytest.raises(DataError):
        local.memoize(**options)(lambda a: 1)


def test_an_argument_that_contains_itself_is_refused(local):
    (loop := []).append(loop)
    with pytest.raises(DataError, match="contains itself"):
        local.memoize(lambda value: 1)(loop)


def test_a_decorator_can_be_pickled(local):
    assert pickle.loads(pickle.dumps(local.memoize(60, key="k")))(lambda: 1)() == local.get("k") == 1


def test_an_annotation_may_name_a_class_that_is_defined_later(local):
    @local.memoize
    def size(node: Node) -> Node:
        return 1

    assert size(None) == 1

    class Node:
        pass


def test_an_asyncio_cache_sees_a_coroutine_function_under_a_plain_decorator(instance, prefix):
    cache = shmcache.aio.Cache(instance.url, prefix=prefix)

    async def double(number):
        return 2 * number

    passed = cache.memoize(functools.wraps(double)(lambda number: double(number)))
    finished = cache.memoize(key="{number}")(
        functools.wraps(double)(lambda number: asyncio.run(double(number)))
    )

    async def call():
        async with cache:
            return await passed(1), await passed(1)

    assert (finished(2), asyncio.run(call()), passed.cache_info().hits) == (4, (2, 2), 1)
