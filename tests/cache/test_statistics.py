"""The server's hits and misses are the application's, and its table of functions counts their loads."""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from shmcache import _engine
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


def row_of(instance, name):
    return next((row for row in read_functions(instance.name) if row["name"].endswith(name)), None)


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


def test_memoized_functions_have_rows(make, client, instance, prefix):
    def function(number):
        time.sleep(0.01)
        return number

    cache, function.__qualname__ = make(), f"f{prefix[:-1]}"
    memoized = cache.memoize(function, ttl=60)
    with counted(client, cache, 6, 3), cache.lock("l"), cache.semaphore("s", 1):
        assert [memoized(number % 3) for number in range(9)] == [0, 1, 2] * 3
    row = row_of(instance, f".{function.__qualname__}(*)")
    assert (row["hits"], row["loads"], row["waits"]) == (6, 3, 0)
    assert row["mean_load_s"] >= 0.01 and row["saved_s"] == 6 * row["mean_load_s"]
    tag = f"{prefix}tag:{row['tag']}".encode()
    assert client.exists(tag) and described_key(tag, [row]) == f"tag of {row['name']}".encode()


def test_waiters_count_once(make, instance, prefix):
    # A name with digits would count as an id.
    name = "w" + prefix.translate(str.maketrans("0123456789:", "ghijklmnopq"))
    one, other, loading = make(), make(), threading.Event()

    def load():
        loading.set()
        wait_until(lambda: other.stats()["waits"])

    with ThreadPoolExecutor(1) as pool:
        pool.submit(one.get_or_compute, f"{name}:1", load)
        assert loading.wait(30) and other.get_or_compute(f"{name}:1", pytest.fail) is None
    wait_until(
        lambda: (
            [(row_of(instance, f"{name}:*") or {}).get(field) for field in ("hits", "loads", "waits")]
            == [0, 1, 1]
        )
    )


def test_many_hits_are_estimated(local, instance):
    for name, share in (("often", 3), ("seldom", 1)):
        local.get_or_compute(f"{name}:1", lambda share=share: share)
    for number in range(2_000_000):
        local.get("often:1" if number % 4 else "seldom:1")
    found = [row_of(instance, f"{name}:*")["hits"] for name in ("often", "seldom")]
    assert found == pytest.approx([1_500_000, 500_000], rel=0.2)


@pytest.mark.parametrize(
    ("key", "name"),
    [
        (b"shop:app.price('a:1', 2)", b"shop:app.price(*)"),
        (b"app.f2#" + b"a" * 32, b"app.f2(*)"),
        (b"app.f.<locals>.g.0123456789ab(1)~" + b"a" * 32, b"app.f.<locals>.g(*)"),
        (b"user:17:cart", b"user:*:cart"),
        (b"price:abc", b"price:*"),
    ],
)
def test_the_row_of_a_key(key, name):
    assert _engine.function_of(key) == name


def test_keys_of_many_shapes_leave_room_for_functions():
    with running_instance() as instance, shmcache.Cache(instance.url) as cache:
        for number in range(1000):
            cache.get_or_compute(f"{chr(0x4E00 + number)}:1", int)
        cache.get_or_compute("app.f(1)", int)
        rows = {row["name"]: row["loads"] for row in read_functions(instance.name)}
    assert len(rows) <= 66 and sum(rows.values()) == 1001 and rows["app.f(*)"] == 1 and rows["(others)"]


def test_a_slow_fill_shows_its_key_alone():
    assert described_command([b"FILL", b"app.f(1)", b"7", b"\xc1S\x01"]) == b"FILL app.f(1)"
