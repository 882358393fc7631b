"""A memoized call never returns the result of another function, other arguments or other code."""

import asyncio
import dataclasses
import functools
import gc
import logging
import sqlite3
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

from shmcache.errors import DataError
from tests.support.instance import wait_until

ANN, BOB = object(), object()


@dataclasses.dataclass
class Query:
    table: str


class UserQuery(Query):
    def __init__(self, table, user):
        super().__init__(table)
        self.user = user


@pytest.fixture
def connection_to():
    """Makes connections that only the garbage collector closes."""

    def connect(name):
        connection = sqlite3.connect(":memory:")
        connection.execute("create table users as select ?", [name])
        return connection

    yield connect
    gc.collect()


def name_in(cache, connection, **options):
    @cache.memoize(**options)
    def name():
        return connection.execute("select * from users").fetchone()[0]

    return name


def test_arguments_that_share_a_key_have_separate_results(cache, caplog):
    user = cache.memoize(lambda query: query.user)
    first = cache.memoize(lambda mapping: next(iter(mapping)))
    is_ann = cache.memoize(lambda who: who is ANN)
    with caplog.at_level(logging.WARNING, "shmcache"):
        assert [user(UserQuery("orders", name)) for name in ("ann", "bob", "ann")] == ["ann", "bob", "ann"]
        assert [first({"a": 1, "b": 2}), first({"b": 2, "a": 1})] == ["a", "b"]
        assert [is_ann(ANN), is_ann(BOB)] == [True, False]
    assert not caplog.records
    assert first.delete({"a": 1, "b": 2}) and cache.get(first.key({"b": 2, "a": 1})) is None


def test_a_key_with_a_memory_address_is_refused(local):
    class User:
        pass

    for key in ("profile:{user}", "{user!r}", "{0}", "{user:{width}}", lambda user, **_: f"profile:{user}"):
        for user in (User(), [User()], len.__call__, lambda: 1):
            if key != "{user:{width}}" or isinstance(user, User):
                with pytest.raises(DataError, match="memory address"):
                    local.memoize(key=key, ignore=["width"])(lambda user, width="": 1)(user)
    with pytest.raises(DataError, match="memory address"):
        local.get_or_compute_many([User()], list, key="profile:{}")
    assert local.memoize(key="{line}")(lambda line: 1)("<User object at 0x7f0000000000>") == 1


@pytest.mark.parametrize("pattern", ["a{{b}}{x}", "{x!r:>8}|{y.real:.2f}", "{}-{}", "{1}{x[0]}", "{y:{y}}"])
def test_patterns_are_format_strings(local, pattern):
    assert local.memoize(key=pattern, ignore=["x", "y"])(lambda x, y: 1).key("ab", 3) == pattern.format(
        "ab", 3, x="ab", y=3
    )


def test_closures_and_wrappers_keep_their_results_side_by_side(cache):
    def scaled(factor):
        return cache.memoize(lambda number: int(number * factor))

    def times(factor):
        return cache.memoize(functools.wraps(abs)(lambda number: abs(number) * factor))

    for functions in (
        [scaled(factor) for factor in np.arange(1, 4)],
        [times(factor) for factor in (1, 2, 3)],
    ):
        assert [function(10) for function in functions * 2] == [10, 20, 30] * 2
        assert [function.cache_info()[:2] for function in functions] == [(1, 1)] * 3
        assert functions[2].delete(10) and not functions[2].delete(10)
        assert [function(10) for function in functions] == [10, 20, 30]
        functions[0].delete(10)
        assert cache.get_many(function.key(10) for function in functions) == {}


def test_closures_over_distinct_connections_are_kept_apart(local, connection_to):
    assert [name_in(local, connection_to(name))() for name in "abcd"] == list("abcd")


def test_a_closure_of_each_request_hits_only_if_it_ignores_its_connection(local, connection_to, caplog):
    for options, second in (({"key": "name"}, "b"), ({"ignore": ["connection"]}, "a")):
        assert name_in(local, connection_to("a"), **options)() == "a"
        gc.collect()
        assert name_in(local, connection_to("b"), **options)() == second
    assert caplog.text.count("the contents of connection cannot be read") == 1


def test_the_connection_of_a_freed_closure_is_closed(local, connection_to):
    def connections():
        # The first collection frees the closure, the second what it had captured.
        gc.collect()
        gc.collect()
        return sum(type(one) is sqlite3.Connection for one in gc.get_objects())

    before, kept = connections(), connection_to("kept")
    first = name_in(local, kept)
    assert [first(), name_in(local, connection_to("freed"))()] == ["kept", "freed"]
    assert connections() == before + 1
    again = name_in(local, kept)
    assert (again(), again.cache_info().hits) == ("kept", 1)


def test_objects_that_are_equal_at_first_may_diverge(local):
    def reader(settings):
        return local.memoize(lambda _: settings["rate"])

    settings = [{"rate": 1}, {"rate": 1}]
    readers = list(map(reader, settings))
    assert [read(0) for read in reversed(readers)] == [1, 1]
    settings[1]["rate"] = 2
    assert [read(1) for read in readers] == [1, 2]


def test_a_variable_that_changes_just_after_the_fetch_stores_nothing_for_its_old_value(local):
    settings = {"rate": 1}
    rate = local.memoize(lambda number: settings["rate"], key="rate:{number}")
    rate(0)
    memo = rate.key.__self__
    miss = memo.miss

    def overtaken(*arguments):
        del memo.miss
        settings["rate"] = 2
        rate(0)
        return miss(*arguments)

    memo.miss = overtaken
    assert rate(1) == 2
    settings["rate"] = 1
    assert rate(1) == 1


def test_a_function_may_count_its_calls_and_be_decorated_again(make):
    log, counts = [], {"calls": 0}

    def load(number):
        log.append(number)
        counts["calls"] += 1

    for cache in (make(), make()):
        cache.memoize(load)(1)
    assert log == [1]


def test_captured_objects_are_not_kept_alive_or_asked_to_pickle_themselves(local):
    class Lazy:
        def __getstate__(self):
            pytest.fail("this would run a query")

    def made(held):
        return local.memoize(lambda: len(held))

    reference = weakref.ref(lazy := Lazy())
    assert made([lazy])() == 1
    del lazy
    gc.collect()
    assert reference() is None


def test_huge_deep_and_unreadable_captured_values_raise_no_error(local):
    class Strict(type):
        def __getattr__(cls, name):
            raise RuntimeError(name)

    def nested(number):
        return functools.reduce(lambda inner, _: [inner], range(2000), number)

    def made(number, held):
        return local.memoize(lambda: (held, number[0])[1])

    terabyte = np.broadcast_to(np.zeros(1, "u1"), 1 << 40)
    for held in (terabyte, nested(1), Strict("Odd", (), {}), iter([])):
        functions = [made([number], held) for number in (1, 2)]
        assert [function() for function in functions * 2] == [1, 2, 1, 2]
        assert functions[0].cache_info().hits == 1


def test_two_methods_with_one_pattern_do_not_mix(cache):
    class User:
        id = 1

        @cache.memoize(key="user:{self.id}")
        def orders(self):
            return "orders"

        @cache.memoize(key="user:{self.id}")
        def friends(self):
            return "friends"

        @cache.memoize(key="user:{self.id}")
        def summary(self):
            return self.orders() + self.friends()

    user = User()
    assert [user.summary(), user.orders(), user.friends()] == ["ordersfriends", "orders", "friends"]
    assert (cache.get("user:1"), bytes(cache.view("user:1"))) == ("friends", b"friends")
    cache.set("user:1", "set by hand")
    assert user.orders() == "orders"


def test_two_loaders_without_a_key_do_not_mix(cache):
    def load(table):
        return cache.get_or_compute_many([1, 2], lambda ids: [f"{table} {id}" for id in ids])

    assert [load("user"), load("product")] == [{1: "user 1", 2: "user 2"}, {1: "product 1", 2: "product 2"}]
    assert (load("product")[1], cache.get(1), cache.stats()["loads"]) == ("product 1", "product 1", 4)


@pytest.mark.parametrize("result", ["value", None, KeyError("missing")], ids=["value", "None", "exception"])
def test_a_waiter_does_not_take_the_outcome_of_another_function(make, result):
    entered, released, loading, waiting = threading.Event(), threading.Event(), make(), make()

    @loading.memoize(key="k", none_ttl=0)
    def slow():
        entered.set()
        released.wait(30)
        if isinstance(result, Exception):
            raise result
        return result

    with ThreadPoolExecutor(3) as threads:
        threads.submit(slow)
        assert entered.wait(30)
        others = [threads.submit(cache.memoize(key="k")(lambda: "own")) for cache in (loading, waiting)]
        wait_until(lambda: loading.stats()["waits"] and waiting.stats()["waits"], 30)
        released.set()
        assert [other.result() for other in others] == ["own", "own"]


def test_the_near_cache_and_stale_values_heed_the_fingerprint(instance, make):
    near = make(near=10)
    first, second = near.memoize(key="k")(lambda: 1), near.memoize(key="k")(lambda: 2)
    if "tcp" in repr(near._state.url):
        wait_until(lambda: first() and near.stats()["near_hits"], 30)
    assert (first(), second()) == (1, 2)
    assert near.memoize(0.001, key="stale", stale=60)(lambda: 1)() == 1
    wait_until(lambda: near.get("stale") is None)
    assert near.memoize(0.001, key="stale", stale=60)(lambda: 2)() == 2


def test_touch_and_incr_keep_the_fingerprint(local):
    for change in (lambda: local.touch("k", 60), lambda: local.incr("k")):
        local.memoize(60, key="k", stale=60)(lambda: 10)()
        assert change()
        assert local.memoize(key="k")(lambda: 20)() == 20


def test_coroutine_functions_have_fingerprints(local):
    def scaled(factor):
        @local.memoize(key="k")
        async def scale():
            await asyncio.sleep(0)
            return int(factor)

        return scale()

    async def main():
        return await asyncio.gather(*map(scaled, np.arange(3)))

    assert asyncio.run(main()) == [0, 1, 2]
