"""A cache whose server is away."""

import contextlib

import pytest

import shmcache
from shmcache.errors import CacheTimeout, InstanceNotFound, Unavailable
from tests.support.instance import running_instance, wait_until

AWAY = (InstanceNotFound, Unavailable, CacheTimeout)


def goes_on_alone(cache):
    assert (cache.get("k", 0), cache.get_many(["k"])) == (0, {})
    assert (cache.add("k", 1), cache.touch("k", 1)) == (False, False)
    for value, tags in ((1, ["t"]), (object(), ())):
        with pytest.raises(AWAY):
            cache.set("k", value, tags=tags)
    assert cache.get_or_compute("k", lambda: 2, tags=["t"]) == 2
    assert cache.get_or_compute_many([1, 2], list) == {1: 1, 2: 2}
    for needed in (cache.delete, cache.delete_tag, cache.incr, lambda name: cache.lock(name).__enter__()):
        with pytest.raises(AWAY):
            needed("k")


def stores(cache, key):
    with contextlib.suppress(*AWAY):
        cache.set(key, 1)
    return cache.get(key)


def test_an_instance_that_never_ran(caplog):
    with shmcache.Cache("shm://never-ran") as cache:
        goes_on_alone(cache)
    assert caplog.text.count("cannot be reached") == 1
    with shmcache.Cache("shm://never-ran", when_down="raise") as cache:
        for call in (cache.get, cache.set, cache.get_or_compute):
            with pytest.raises(InstanceNotFound):
                call("k", int)


@pytest.mark.slow
def test_an_instance_that_stops_and_comes_back():
    with running_instance() as instance, shmcache.Cache(instance.url, timeout=0.1) as local, shmcache.Cache(instance.tcp, timeout=0.1) as remote:
        for cache in (local, remote):
            wait_until(lambda cache=cache: stores(cache, "k"))
        instance.stop()
        for cache in (local, remote):
            goes_on_alone(cache)
            # With a timeout for each this would take longer than a test may.
            assert not any(map(cache.get, range(2000)))
        instance.start()
        for cache in (local, remote):
            wait_until(lambda cache=cache: stores(cache, id(cache)), 30)
