"""The cache's methods that load nothing."""

import inspect
import pickle
from datetime import timedelta

import pytest

import shmcache
from shmcache.errors import ConfigError, DataError, WrongType


def test_both_caches_have_the_same_methods():
    def methods(kind):
        found = inspect.getmembers(kind, inspect.isfunction)
        return {name: list(inspect.signature(one).parameters) for name, one in found if name[0] != "_" and name != "aclose"}

    assert methods(shmcache.Cache) == methods(shmcache.aio.Cache)


def test_set_get_delete(cache):
    assert (cache.get("k"), cache.get("k", 5), cache.delete("k")) == (None, 5, False)
    assert (cache.add("k", None), cache.add("k", 1), cache.get("k", 5)) == (True, False, None)
    cache.set_many({1: "one", b"\xff": "bytes"})
    assert cache.get_many(iter(["1", b"\xff", "other"])) == {"1": "one", b"\xff": "bytes"}
    assert (cache.delete_many([1, "k", "other"]), cache.delete_many([]), cache.delete(b"\xff")) == (2, 0, True)
    assert cache.stats() == {"hits": 3, "misses": 3, "loads": 0, "waits": 0, "stale": 0, "refused": 0, "dropped": 0}


def test_as_a_dict(local):
    local["k"] = None
    assert ("k" in local, local["k"]) == (True, None)
    with pickle.loads(pickle.dumps(local)) as copy:
        del copy["k"]
    for fails in (local.__getitem__, local.__delitem__):
        with pytest.raises(KeyError):
            fails("k")


def test_times(make, client, prefix):
    cache = make(ttl=1000)

    def left(key="k"):
        return round(client.ttl(prefix + key), -2) or client.ttl(prefix + key)

    for given, seconds in [((), 1000), ((None,), -1), ((timedelta(seconds=500),), 500), ((0,), -2)]:
        cache.set("k", 1, *given)
        assert left() == seconds
        cache.set("k", 1, 9000)
        assert (cache.touch("k", *given), left()) == (True, seconds)
    assert not cache.touch("k", 5)
    assert (cache.incr("n", ttl=300), cache.incr("n", -3, ttl=900), left("n")) == (1, -2, 300)


def test_tags(cache, client, prefix):
    cache.set("a", 1, 100, tags=["x"])
    cache.set("b", 2, 1000, tags=["x", "y"])
    cache.set("c", 3, 100, tags=["y"])
    assert min(client.ttl(prefix + "tag:x"), client.ttl(prefix + "tag:y")) > 900
    assert cache.touch("c", None) and client.ttl(prefix + "tag:y") == -1
    assert cache.incr("a") == 2
    cache.delete_tag("x")
    cache.set("d", 4, tags=["x"])
    assert cache.get_many("a b c d".split()) == {"c": 3, "d": 4}
    assert (cache.touch("a", 5), cache.incr("a"), cache.add("b", 9)) == (False, 1, True)
    client.delete(prefix + "tag:y")
    assert cache.get_many("a b c".split()) == {"a": 1, "b": 9}


def test_clear_keeps_to_its_prefix(make):
    starred, other = make(prefix="a*[\\"), make(prefix="ab[\\")
    starred.set_many(dict.fromkeys(range(2500), 1))
    other.set(1, 1)
    starred.clear()
    assert (starred.get_many(range(2500)), other.get(1)) == ({}, 1)
    make(prefix="").clear()
    assert other.get(1) is None


@pytest.mark.parametrize(
    ("call", "says"),
    [
        (lambda cache: cache.get(["a", 1]), "not list"),
        (lambda cache: cache.get(True), "not bool"),
        (lambda cache: cache.set("k" * 70_000, 1), "at most"),
        (lambda cache: cache.get_many("abc"), "must be a list"),
        (lambda cache: cache.set_many([1]), "mapping"),
        *[(lambda cache, ttl=ttl: cache.set("k", 1, ttl), "ttl must be") for ttl in (-1, "60", float("nan"), True, 1e30)],
        (lambda cache: cache.set("k", 1, tags="prices"), "must be a list"),
        (lambda cache: cache.set("k", 1, tags=range(17)), "16 tags"),
        (lambda cache: cache.set("k", 1, tags=["t" * 97]), "96 bytes.*from an id"),
        (lambda cache: (cache.set("tag:t", 1), cache.set("k", 1, tags=["t"])), "reserved for tags"),
        (lambda cache: (cache.set("n", "a"), cache.incr("n")), "holds a str"),
        (lambda cache: cache.incr("n", 1.5), "not float"),
        (lambda cache: cache.get_or_compute("k", 5), "not int"),
        (lambda cache: cache.get_or_compute("k", int, stael=5), "unknown option stael"),
        (lambda cache: cache.get_or_compute_many([1], list, key="user"), "the same key"),
        (lambda cache: cache.semaphore("s", 0), "1 or more"),
    ],
)
def test_wrong_arguments_are_named(local, call, says):
    with pytest.raises(DataError, match=says):
        call(local)
    assert "k" not in local


@pytest.mark.parametrize("options", [{"when_down": "x"}, {"ttl": -1}, {"prefix": None}, {"pickle": True}, {"timeout": 0}], ids=str)
def test_wrong_options_are_named(options):
    with pytest.raises(ConfigError, match=next(iter(options))):
        shmcache.Cache("shm://none", **options)


def test_a_collection_is_no_value(cache, client, prefix):
    client.rpush(prefix + "k", 1)
    for _ in range(2):
        with pytest.raises(WrongType):
            cache.get("k")
