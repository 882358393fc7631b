"""`pop`, `ttl`, `len`, iteration, and tuple and UUID keys."""

import asyncio
import collections
import enum
import math
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from uuid import UUID

import numpy as np
import pytest

import shmcache
from shmcache.errors import DataError, InstanceNotFound
from tests.support.instance import wait_until

ID = UUID(int=7)
KEYS = [
    *(
        "a",
        "('a', 1)",
        b"\xff",
        b"\xc1\x01",
        str(ID),
        ID,
        (),
        ((),),
        (ID,),
        ("a", 1),
        ("a", "1"),
        ("a", b"1"),
    ),
    *(("a:b", "c"), ("a", "b:c"), ("a", ("b", "c")), ("a", None), ("a", 1.5), (date(2026, 1, 1), 2**70)),
]


def test_pop(cache):
    cache.set_many({"k": [1], "none": None})
    cache.set("tagged", 1, tags=["t"])
    cache.delete_tag("t")
    assert [cache.pop(key, "default") for key in ("k", "k", "none", "tagged")] == [
        [1],
        "default",
        None,
        "default",
    ]
    assert (cache.pop("k"), cache.get_many(["k", "none"])) == (None, {})


def test_each_value_is_popped_once(make):
    caches = [make() for _ in range(3)]
    caches[0].set_many({key: key for key in range(100)})
    with ThreadPoolExecutor(3) as threads:
        popped = threads.map(lambda cache: [cache.pop(key) for key in range(100)], caches)
        assert sorted(value for values in popped for value in values if value is not None) == list(range(100))


def test_ttl(cache):
    cache.set("ends", "", 1000)
    cache.set("stays", 1)
    cache.set("tagged", 1, tags=["t"])
    cache.delete_tag("t")
    cache.get_or_compute("refreshed", int, 1000, stale=5000)
    assert 900 < cache.ttl("ends") <= 1000 and 800 < cache.ttl("refreshed") <= 1000
    assert list(map(cache.ttl, ["stays", "tagged", "missing"])) == [math.inf, None, None]


def test_tuples_and_uuids_are_keys_of_their_own(cache):
    cache.set_many({key: number for number, key in enumerate(KEYS)})
    assert [cache.get(key) for key in KEYS] == list(range(len(KEYS)))
    assert cache.get_many(KEYS) == {key: number for number, key in enumerate(KEYS)}
    same = collections.namedtuple("Pair", "kind number")(enum.StrEnum("Kind", "a").a, np.int64(1))
    assert cache.pop(same) == KEYS.index(("a", 1))
    assert cache.get_or_compute(("a", 1), lambda: "text", tags=[ID]) == "text"
    assert bytes(cache.view(("a", 1))) == b"text"
    cache.delete_tag(ID)
    assert (cache.get(("a", 1)), cache.incr((ID, 1)), cache.delete(ID)) == (None, 1, True)


@pytest.mark.parametrize("key", [("a", [1]), (object(),), (frozenset("ab"),)], ids=["list", "object", "set"])
def test_a_tuple_without_a_stable_form_is_refused(local, key):
    with pytest.raises(DataError, match="a tuple key can contain only"):
        local.set(key, 1)


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_iteration_and_len_agree_with_get(instance, client, prefix, way, monkeypatch):
    monkeypatch.setattr("shmcache.cache.scans.CACHE_SCAN_KEYS", 5)

    async def listed():
        async with shmcache.aio.Cache(getattr(instance, way), prefix=prefix) as cache:
            return {key async for key in cache}, await cache.count()

    with shmcache.Cache(getattr(instance, way), prefix=prefix) as cache:
        assert (len(cache), list(cache), bool(cache)) == (0, [], True)
        cache.set_many(dict.fromkeys([*KEYS, 5, "lock:own"], ""), tags=["t"])
        cache.set("invalidated", 1, tags=["gone"])
        cache.delete_tag("gone")
        cache.get_or_compute("stale", int, 0.001, stale=600)
        wait_until(lambda: "stale" not in cache)
        client.rpush(prefix + "list", 1)
        client.set("other" + prefix, 1)
        expected = {*KEYS, "5", "lock:own"}
        with cache.lock("held"):
            assert (dict(cache), len(cache)) == (dict.fromkeys(expected, ""), len(expected))
            assert asyncio.run(listed()) == (set(cache), len(cache))


def test_without_a_server():
    with shmcache.Cache("shm://never-ran") as cache:
        assert cache and cache.ttl("k") is None
        for call in (cache.count, lambda: next(iter(cache)), lambda: cache.pop("k")):
            with pytest.raises(InstanceNotFound):
                call()
