"""`keys(pattern)` and `delete_matching`."""

import asyncio
import time
import uuid

import pytest

import shmcache
from shmcache.errors import DataError, InstanceNotFound

KEYS = ["user:1", "user:2", "user:10", "users", "a*b", "axb", "é", 42, ("user:1",), uuid.UUID(int=7)]


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("user:*", {"user:1", "user:2", "user:10"}),
        (b"user:?", {"user:1", "user:2"}),
        ("user:[^1]", {"user:2"}),
        ("*user*", {"user:1", "user:2", "user:10", "users"}),
        (r"a\*b", {"a*b"}),
        ("é", {"é"}),
        ("4*", {"42"}),
        ("", set()),
        ("*", {*KEYS, "42"} - {42}),
    ],
)
def test_both_methods_match_the_same_keys(instance, prefix, pattern, expected):
    with (
        shmcache.Cache(instance.url, prefix=f"{prefix}[a]*") as cache,
        shmcache.Cache(instance.url, prefix=f"{prefix}a") as neighbour,
    ):
        for each in (cache, neighbour):
            each.set_many(dict.fromkeys(KEYS, 1))
        assert set(cache.keys(pattern)) == expected
        assert cache.delete_matching(pattern) == len(expected)
        assert (len(cache), len(neighbour)) == (len(KEYS) - len(expected), len(KEYS))


def test_more_keys_than_one_step_of_the_scan(cache):
    cache.set_many({f"{kind}:{number}": 1 for kind in "ab" for number in range(1500)})
    assert cache.delete_matching("a:*") == 1500
    assert cache.count() == 1500


def test_asyncio_keys(instance, local, prefix):
    async def found():
        async with shmcache.aio.Cache(instance.url, prefix=prefix) as cache:
            return [key async for key in cache.keys("a*")]

    local.set_many({"ab": 1, "ba": 2})
    assert asyncio.run(found()) == ["ab"]


def test_tags_locks_and_other_types_stay(local, client, prefix):
    local.set_many({"post": 1, "tag:own": "8 bytes."}, tags=["rust"])
    client.hset(f"{prefix}hash:1", "field", 1)
    with local.lock("import"):
        assert local.delete_matching("*:*") == 1
    assert local.get("post") == 1 and client.exists(f"{prefix}hash:1")


def test_a_stale_value_is_deleted(local):
    local.get_or_compute("page", lambda: "old", ttl=0.001, stale=60)
    time.sleep(0.005)
    assert local.delete_matching("p*") == 1
    assert local.get_or_compute("page", lambda: "new", ttl=60, stale=60) == "new"


@pytest.mark.parametrize("pattern", ["user:*", "*:seven", "user:7"])
def test_a_running_load_is_not_stored(instance, prefix, pattern):
    with shmcache.Cache(instance.url) as cache:
        key = f"user:{prefix}seven" if "*" in pattern else pattern
        assert cache.get_or_compute(key, lambda: cache.delete_matching(pattern)) == 0
        assert key not in cache


def test_other_loads_are_stored(local):
    local.get_or_compute("post", lambda: local.delete_matching("user:*"))
    assert "post" in local


def test_errors(local):
    for pattern in (None, 7, ["a*"]):
        with pytest.raises(DataError, match="a pattern must be"):
            local.delete_matching(pattern)
    with shmcache.Cache("shm://no-such-name", timeout=0.05) as cache, pytest.raises(InstanceNotFound):
        cache.delete_matching("*")
