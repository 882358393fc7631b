"""The requests that a cache's calls send, and when shared memory may answer in their place."""

import asyncio
import itertools
import threading

import pytest

import shmcache
from shmcache.cache import drivers
from shmcache.errors import ReadOnly
from shmcache.limits import FUNCTION_TAG_S
from tests.replication.pairs import primary, replica
from tests.support.instance import wait_until


@pytest.fixture
def sent(monkeypatch):
    """The commands of each request. Threads of earlier tests may still try to reach their stopped servers."""
    requests = []

    def note(commands):
        if threading.current_thread().name != "shmcache repair":
            requests.append([one[0] for one in commands])

    monkeypatch.setattr(drivers, "note_sent", note)
    return requests


def double(number):
    return 2 * number


@pytest.mark.parametrize("ttl", [None, 600])
def test_a_memoized_miss_takes_two_round_trips(local, sent, ttl):
    function = local.memoize(ttl=ttl)(double)
    function(0)
    sent.clear()
    assert (function(1), function(1), sent) == (2, 2, [["LEASE"], ["FILL"]])


def test_a_miss_extends_a_functions_tag_before_it_runs_out(local, client, prefix):
    function = local.memoize(ttl=600)(double)
    function(0)
    (tag,) = client.keys(f"{prefix}tag:*")
    client.expire(tag, 86_400)
    function(1)
    assert client.ttl(tag) > FUNCTION_TAG_S


def test_a_tag_outlasts_its_longest_value(local, client, prefix):
    for ttl in (600, 6000, 60):
        local.set(ttl, 1, ttl, tags=["t"])
    assert client.ttl(f"{prefix}tag:t") > 5000
    local.set("for ever", 1, None, tags=["t"])
    assert client.ttl(f"{prefix}tag:t") == -1


def test_cache_clear_reaches_a_load_that_has_read_its_tag_locally(local):
    @local.memoize(ignore=["during"])
    def function(number, during):
        return during()

    function(0, int)
    assert function(1, lambda: function.cache_clear() or "old") == "old"
    assert function(1, lambda: "new") == "new"


def test_a_refused_add_sends_nothing_and_is_no_hit(local, sent):
    assert local.add("k", 1, tags=["t"])
    sent.clear()
    assert (local.add("k", 2), sent, local.stats()["hits"]) == (False, [], 0)
    local.delete_tag("t")
    assert (local.add("k", 3), local.get("k")) == (True, 3)


def test_a_task_that_repeats_add_lets_the_holder_run(instance, prefix):
    async def main():
        async with shmcache.aio.Cache(instance.url, prefix=prefix, timeout=20) as cache:
            await cache.add("k", 1)
            other, attempts = asyncio.create_task(asyncio.sleep(0)), itertools.count()
            while not other.done():
                assert not await cache.add("k", 2)
                assert next(attempts) < 10_000

    asyncio.run(main())


def test_get_many_keeps_the_order_of_its_keys(cache):
    cache.set_many({("a", 1): 1, "b": None})
    assert list(cache.get_many([("a", 1), "missing", "b"]).items()) == [(("a", 1), 1), ("b", None)]
    assert (cache.stats()["hits"], cache.stats()["misses"]) == (2, 1)


@pytest.mark.slow
def test_only_a_primary_refuses_add_by_a_local_read(sent):
    with (
        primary(workers=1) as first,
        replica(first, workers=1, forward_writes=False) as second,
        shmcache.Cache(first.url, timeout=20) as here,
        shmcache.Cache(second.url, timeout=20) as there,
    ):
        here.set("k", 1)
        wait_until(lambda: there.get("k"), 60)
        sent.clear()
        assert (here.add("k", 2), sent) == (False, [])
        with pytest.raises(ReadOnly):
            there.add("k", 2)
