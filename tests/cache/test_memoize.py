"""`memoize`: keys of calls, and the methods of a memoized function."""

import asyncio
import dataclasses
import functools
import itertools
import subprocess
import sys
import threading
from decimal import Decimal

import numpy as np
import pytest

from shmcache.errors import DataError


@dataclasses.dataclass
class Query:
    id: int


def test_results_are_kept_deleted_and_refreshed(cache):
    calls = itertools.count(1)

    @cache.memoize(60, tags=["sku:{sku}"])
    def price(sku, amount=1, *, net=False):
        """A price."""
        return next(calls)

    assert [price("a"), price(sku="a"), price("a", net=False, amount=1), price("b"), price("a", 2)] == [1, 1, 1, 2, 3]
    assert (cache.get(price.key("b")), price.delete("b"), price("b"), price.refresh("b"), price("b")) == (2, True, 4, 5, 5)
    cache.delete_tag("sku:a")
    assert (price("a"), price("b")) == (6, 5)
    cache.set("other", 1)
    price.cache_clear()
    assert (price("b"), price.__wrapped__("b"), price.__doc__, cache.get("other")) == (7, 8, "A price.", 1)
    with pytest.raises(TypeError, match=r"price\(\) missing 1 required"):
        price()


def test_coroutine_functions(local):
    calls = itertools.count(1)

    @local.memoize
    async def load(_):
        await asyncio.sleep(0.01)
        return next(calls)

    async def main():
        return await asyncio.gather(*map(load, "aaa")), await load.refresh("a"), await load.delete("a")

    assert (asyncio.run(main()), asyncio.run(main())) == (([1] * 3, 2, True), ([3] * 3, 4, True))


def test_different_arguments_have_different_keys(local):
    key = local.memoize(lambda *args, **kwargs: 0).key
    large = np.zeros(10_000)
    given = [1, "1", b"1", 1.0, True, Decimal(1), (1,), [1], {1}, {1: 1}, Query(1), Query(2), "x" * 500, "x" * 501, "1, 1"]
    given += [large, np.where(np.arange(10_000) == 5000, 1, large), range(1), range(2)]
    keys = [*map(key, given), key(1, 1), key(a=1), key(), local.memoize(lambda *args, **kwargs: 1).key()]
    assert len(set(keys)) == len(keys) and max(map(len, keys)) < 400
    assert key({"a": 1, "b": 2}, x=1, y=2) == key({"b": 2, "a": 1}, y=2, x=1)
    with pytest.raises(DataError, match="lock cannot be part of a key"):
        key(threading.Lock())
    with pytest.raises(DataError, match=r"<lambda> cannot be part of a key: .*`def` at the top level"):
        key(lambda: 0)


@pytest.mark.slow
def test_a_script_has_the_same_keys_in_each_run_and_others_than_another_script(tmp_path):
    def key_of(name):
        (tmp_path / name).write_text("import shmcache\n@shmcache.cached\ndef f(x): ...\nprint(f.key(set('abcdefg')))")
        return subprocess.check_output([sys.executable, tmp_path / name])

    assert key_of("a.py") == key_of("a.py") != key_of("b.py")


def test_methods_need_a_pattern(local):
    class Row(Query):
        @local.memoize(key="row:{self.id}:{factor}")
        def times(self, factor=2):
            return self.id * factor

    assert (Row(1).times(), Row(2).times(), local.get("row:2:2"), Row.times.delete(Row(2))) == (2, 4, 4, True)
    for options, function, says in [({}, lambda self: 1, "is a method"), ({"key": "{b}"}, lambda a: 1, "names 'b'"), ({}, lambda: (yield), "generator")]:
        with pytest.raises(DataError, match=says):
            local.memoize(**options)(function)


def test_closures_of_one_function_have_their_own_results(local):
    def made(constant):
        @local.memoize
        def shown(depth):
            return shown(depth - 1) if depth else repr(constant)

        return shown

    constants = [1, 2, "1", (1, 2), (1, 3), int, Query, lambda: 1, lambda: 2]
    assert [made(constant)(1) for constant in constants] == list(map(repr, constants))
    assert made(1).delete(1)


def test_a_decorator_may_supply_an_argument(local):
    def row(session, number):
        return session, number

    decorated = local.memoize(functools.wraps(row)(lambda number: row("session", number)))
    assert (decorated(1), decorated(2), decorated.delete(1)) == (("session", 1), ("session", 2), True)


@pytest.mark.slow
def test_equal_objects_have_one_key_in_all_processes(tmp_path):
    (tmp_path / "a.py").write_text("""import dataclasses, multiprocessing, typing, shmcache
@dataclasses.dataclass
class Row: id: int
class Filter(typing.NamedTuple): fields: set; first: str; last: str
@shmcache.cached
def f(*_): ...
def show(name): print(f.key(Row(1), Filter(set("abcdefg"), name, "text")), flush=True)
if __name__ == "__main__":
    show("text")
    multiprocessing.get_context("spawn").Process(target=show, args=["text"]).start()""")
    parent, child = subprocess.check_output([sys.executable, tmp_path / "a.py"]).splitlines()
    assert parent == child


def test_refresh_never_leaves_the_old_result(local, client, prefix):
    results = ["old", None, "next", "newest"]
    load = local.memoize(key="k", none_ttl=0)(lambda: results.pop(0))
    assert (load(), load.refresh(), load()) == ("old", None, "next")
    _, token = client.execute_command("LEASE", prefix + "k", "other", 60_000, "SEEN", client.key_stamp(prefix + "k"))
    client.execute_command("LEAVE", prefix + "k", token, "ERROR", "a failed refresh", 200)
    assert (load.refresh(), load()) == ("newest", "newest")
