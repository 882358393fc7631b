"""The server's hits and misses are the application's, and its table of functions counts their loads."""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

import shmcache
from shmcache.observation.functions import described_command, described_key, read_functions
from tests.support.instance import running_instance, wait_until


@pytest.fixture(scope="module")
def instance():
    with running_instance(workers=2) as found:
        yield found


@contextlib.contextmanager
def counted(client, cache, hits, misses):
    def totals():
        info, own = client.info(), cache.stats()
        return info["keyspace_hits"], info["keyspace_misses"], own["hits"], own["misses"]

    before = totals()
    yield
    if cache._state._reports:
        cache._state._reports.flush()
    assert [new - old for new, old in zip(totals(), before, strict=True)] == [hits, misses] * 2


def row_of(instance, prefix, function):
    name = f"{prefix}{__name__}.{function.__qualname__}(*)"
    return next((row for row in read_functions(instance.name) if row["name"] == name), {})


def test_only_the_applications_reads_count(cache, client):
    def compute(key, **how):
        return cache.get_or_compute(key, lambda: b"1", tags=["t", "u"], **how)

    with counted(client, cache, 0, 20):
        for number in range(20):
            compute(number)
    with counted(client, cache, 21, 1):
        assert len(cache.get_many(range(21))) == 20 and compute(0)
    with counted(client, cache, 0, 0):
        cache.set("other", b"1", ttl=60, tags=["v"])
        assert not cache.add("other", 2) and cache.touch("other", 90) and cache.ttl("other")
        assert cache.incr("n", ttl=60) == 1 and cache.count() == 22
        cache.delete_tag("t")
    with counted(client, cache, 0, 3):
        assert cache.get(0) is cache.view(1) is None and compute(2)
    with counted(client, cache, 3, 2):
        assert compute("view", view=True) == compute("view", view=True)
        assert cache.view("other") and cache.pop("other") and not cache.pop("other")


def test_the_commands_refuse_bad_arguments(client):
    client.set("text", "abc")
    assert client.execute_command("UNCOUNTED", "text", "getrange", 1, 2) == b"bc"
    for words in (["DEL"], ["GET", "more"], ["GETRANGE", 0], ["GETRANGE", 0, 1, 2], ["UNCOUNTED", "GET"]):
        with pytest.raises(shmcache.errors.CommandFailed, match="syntax"):
            client.execute_command("UNCOUNTED", "text", *words)
    for hits in (-1, 1 << 62, "many"):
        with pytest.raises(shmcache.errors.CommandFailed, match="a count must be"):
            client.execute_command("CACHECOUNT", "text", hits, 0, 0, 0, 0, 0)
    with pytest.raises(shmcache.errors.CommandFailed, match="syntax"):
        client.execute_command("CACHECOUNT", "text", 1, 0, 0, 0, 0, 0, "app.f(*)", "more")


@pytest.mark.parametrize("options", [{}, {"key": "n:{number}"}, {"copy": False}, {"view": True}], ids=str)
def test_memoized_functions_have_rows(cache, client, instance, prefix, options):
    def function(number):
        time.sleep(0.01)
        return bytes(number)

    memoized = cache.memoize(function, ttl=60, **options)
    with counted(client, cache, 6, 3), cache.lock("l"), cache.semaphore("s", 1):
        assert [len(memoized(number % 3)) for number in range(9)] == [0, 1, 2] * 3
    row = row_of(instance, prefix, function)
    assert (row["hits"], row["loads"], row["waits"]) == (6, 3, 0)
    assert row["mean_load_s"] >= 0.01 and row["saved_s"] == 6 * row["mean_load_s"]
    tag = f"{prefix}tag:{row['tag']}".encode()
    assert client.exists(tag) and described_key(tag, [row]) == row["name"].encode()


def test_hits_alone_name_a_functions_tag(cache, client, instance, prefix):
    """As at a replica or after a start from disk, the result is there, but the table has seen no load."""

    def function():
        return 1

    memoized = cache.memoize(function, ttl=60)
    with mock.patch.object(type(cache._state), "count_function"), counted(client, cache, 1, 1):
        assert memoized() == memoized()
    row = row_of(instance, prefix, function)
    assert row["loads"] == 0 and client.exists(f"{prefix}tag:{row['tag']}")


@pytest.mark.parametrize("make", ["shm", "tcp"], indirect=True)
def test_loaders_have_the_hits_of_their_own_calls(cache, client, instance, prefix):
    def load(*keys):
        return keys[0] if keys else b"1"

    with counted(client, cache, 6, 5):
        for _ in range(2):
            cache.get_or_compute("text", load)
            cache.get_or_compute(("tuple", 1), load)
            cache.get_or_compute("view", load, view=True)
            cache.get_or_compute_many([1, 2], load, key="many:{}")
        assert cache.get("text")
    row = row_of(instance, prefix, load)
    assert (row["hits"], row["loads"]) == (5, 5)


@pytest.mark.parametrize("make", ["shm", "tcp"], indirect=True)
def test_waiters_count_once(make, instance, prefix):
    one, other, loading = make(), make(), threading.Event()

    def load():
        loading.set()
        wait_until(lambda: other.stats()["waits"])

    with ThreadPoolExecutor(1) as pool:
        pool.submit(one.get_or_compute, "key", load)
        assert loading.wait(30) and other.get_or_compute("key", load) is None
    wait_until(lambda: list(map(row_of(instance, prefix, load).get, ("hits", "loads", "waits"))) == [0, 1, 1])


def test_many_hits_are_estimated(local, instance, prefix):
    def often():
        return 3

    def seldom():
        return 1

    for number in range(2_000_000):
        local.get_or_compute("key", often if number % 4 else seldom)
    found = [row_of(instance, prefix, load)["hits"] for load in (often, seldom)]
    assert found == pytest.approx([1_500_000, 500_000], rel=0.2)


def test_a_slow_fill_shows_its_key_alone():
    assert described_command([b"FILL", b"app.f(1)", b"7", b"\xc1S\x01"]) == b"FILL app.f(1)"
