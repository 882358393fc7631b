"""The methods on streams over every way in, and redis-py against a real Redis, which proves that the expected answers are Redis'."""

import threading
from typing import Any

import pytest

import shmcache
import shmcache.errors
from tests.client.test_blocked import await_waiters
from tests.client.test_conformance import refused
from tests.support.timing import NEVER_S


def test_entries(cache: Any) -> None:
    assert cache.xadd("x", {"a": 1, b"b": "two"}, id="1-1") == b"1-1"
    assert cache.xadd("x", {"c": 1.5}, id="2-*") == b"2-0"
    assert cache.xadd("none", {"a": 1}, nomkstream=True) is None
    assert cache.xlen("x") == 2
    assert cache.xrange("x") == [(b"1-1", {b"a": b"1", b"b": b"two"}), (b"2-0", {b"c": b"1.5"})]
    assert cache.xrevrange("x", count=1) == cache.xrange("x", min="(1-1") == [(b"2-0", {b"c": b"1.5"})]
    assert cache.xread({"x": "1-1"}) == [[b"x", [(b"2-0", {b"c": b"1.5"})]]]
    assert cache.xread({"x": "2"}, block=5) == cache.xread({"x": "$"}, block=5) == []
    assert cache.xdel("x", "1-1", "9") == 1
    assert cache.xadd("x", {"a": 1}, id=3, maxlen=1, approximate=False) == b"3-0"
    assert (cache.xlen("x"), cache.xtrim("x", minid=4, approximate=False), cache.xtrim("x", maxlen=0)) == (1, 1, 0)
    ids = [cache.xadd("y", {"n": n}) for n in range(3)]
    assert [entry[0] for entry in cache.xrange("y")] == ids
    refused(cache, "equal or smaller", "xadd", "x", {"a": 1}, id=2)
    for arguments in ({}, {"maxlen": 1, "minid": 1}):
        with pytest.raises((shmcache.errors.DataError, Exception)):
            cache.xtrim("x", **arguments)


def test_groups(cache: Any) -> None:
    assert cache.xgroup_create("x", "g", id=0, mkstream=True) is True
    refused(cache, "already exists", "xgroup_create", "x", "g")
    for n in range(1, 5):
        cache.xadd("x", {"n": n}, id=n)
    entry = lambda n: (b"%d-0" % n, {b"n": b"%d" % n})  # noqa: E731
    assert cache.xreadgroup("g", "bob", {"x": ">"}, count=2) == [[b"x", [entry(1), entry(2)]]]
    assert cache.xreadgroup("g", "eve", {"x": ">"}) == [[b"x", [entry(3), entry(4)]]]
    assert cache.xreadgroup("g", "eve", {"x": ">"}, block=5) == []
    assert cache.xreadgroup("g", "bob", {"x": 0}) == [[b"x", [entry(1), entry(2)]]]
    assert cache.xack("x", "g", 1, 9) == 1
    of_each = [{"name": b"bob", "pending": 1}, {"name": b"eve", "pending": 2}]
    assert cache.xpending("x", "g") == {"pending": 3, "min": b"2-0", "max": b"4-0", "consumers": of_each}
    (found,) = cache.xpending_range("x", "g", "-", "+", 10, consumername="bob")
    assert (found["message_id"], found["consumer"], found["times_delivered"]) == (b"2-0", b"bob", 2)
    assert cache.xclaim("x", "g", "eve", 0, [2, 1]) == [entry(2)]
    assert cache.xclaim("x", "g", "bob", 0, [2], justid=True) == [b"2-0"]
    assert cache.xautoclaim("x", "g", "bob", 0, count=1) == [b"3-0", [entry(2)], []]
    assert cache.xautoclaim("x", "g", "bob", 0, start_id="(2", justid=True) == [b"3-0", b"4-0"]
    (group,) = cache.xinfo_groups("x")
    assert (group["name"], group["consumers"], group["pending"], group["entries-read"], group["lag"]) == (b"g", 2, 3, 4, 0)
    assert [consumer["pending"] for consumer in cache.xinfo_consumers("x", "g")] == [3, 0]
    info = cache.xinfo_stream("x")
    assert (info["length"], info["groups"], info["first-entry"], info["last-entry"]) == (4, 1, entry(1), entry(4))
    full = cache.xinfo_stream("x", full=True)
    assert full["entries"] == dict(map(entry, range(1, 5))) and full["groups"][0]["pel-count"] == 3
    assert cache.xgroup_createconsumer("x", "g", "new") == 1
    assert cache.xgroup_delconsumer("x", "g", "bob") == 3
    assert cache.xgroup_setid("x", "g", 0) is True
    assert cache.xgroup_destroy("x", "g") == 1


def test_an_entry_that_comes_later(three_workers: Any) -> None:
    """Who waits for what comes from now on gets it, whatever was there."""
    with shmcache.connect(three_workers.url) as cache, shmcache.connect(three_workers.url) as other:
        cache.delete("later")
        cache.xadd("later", {"a": 1}, id=1)

        def add_later() -> None:
            await_waiters(three_workers, 1)
            other.xadd("later", {"b": 2}, id=2)

        await_waiters(three_workers, 0)
        writer = threading.Thread(target=add_later)
        writer.start()
        try:
            assert cache.xread({"later": "$"}, block=NEVER_S * 1000) == [[b"later", [(b"2-0", {b"b": b"2"})]]]
        finally:
            writer.join()
