"""An invalidation at an active-active peer also reaches the keys that only the other peer still has."""

import os
import signal
import time

import pytest
import redis

import shmcache
from tests.persistence.calls import keeper_call
from tests.replication.test_returning_peers import connect, fill, peers, power_off, settle
from tests.support.instance import wait_until
from tests.support.signals import stopped

pytestmark = pytest.mark.slow
NAMES = [f"key{number}" for number in range(40)]


def evict(small, *probes):
    """The other peer has room for everything. `probes` count keys that have to go."""
    with connect(small) as client:
        for turn in range(20):
            fill(client, f"filler{turn}.", 2_500)
            if not any(probe() for probe in probes):
                return
    pytest.fail("the keys were not evicted")


@pytest.fixture
def pair(tmp_path):
    with peers(tmp_path, memory="256MB", workers=2) as (small, large):
        small.stop()
        small.start(memory="16MB", workers=3, resp="127.0.0.1:0", cold=True)
        settle(small, large)
        yield small, large


def test_a_write_that_misses_an_evicted_key_deletes_it_everywhere(pair):
    small, large = pair
    with connect(small) as client, connect(large) as other:
        for name in ("expire", "xx", "read"):
            client.set(name, "old")
        for name in ("hdel", "multi", "script"):
            client.hset(name, mapping={"old": 1, "other": 1})
        client.rpush("pop", "job")
        evict(small, lambda: client.keys("[^{]*"))
        settle(small, large)
        assert not any(
            [client.expire("expire", 0), client.set("xx", "new", xx=True), client.hdel("hdel", "old")]
        )
        assert client.pipeline(transaction=True).hdel("multi", "old").set("last", 1).execute() == [0, True]
        assert client.eval("return redis.call('HDEL', KEYS[1], 'old')", 1, "script") == 0
        assert client.get("read") is client.getex("read") is client.lpop("pop") is None
        assert not client.copy("read", "copy")
        settle(small, large)
        assert sorted(other.keys("[^{]*")) == [b"last", b"pop", b"read"]


@pytest.mark.parametrize("absence", ["none", "restart", "reboot"])
def test_a_cache_deletes_evicted_keys_by_pattern(pair, absence):
    small, large = pair
    with (
        connect(small) as client,
        shmcache.Cache(small.url, prefix="cleared:") as cleared,
        shmcache.Cache(small.url, prefix="kept:") as matched,
    ):
        for cache in (cleared, matched):
            cache.set_many(dict.fromkeys([*NAMES, "other"], "old"))
        evict(small, lambda: client.keys("[ck]*"))
        settle(small, large)
        if absence != "none":
            large.stop() if absence == "restart" else power_off(large)
        cleared.clear()
        assert matched.delete_matching("key*") == 0
        cleared.set("key0", "new")
        if absence != "none":
            large.start()
        settle(small, large)
        with connect(large) as other:
            # A full sync cannot tell this eviction from a deletion.
            found = {*other.keys("[ck]*")} | ({b"kept:other"} if absence == "reboot" else set())
            assert found == {b"cleared:key0", b"kept:other"}


def test_a_pattern_spares_tags_locks_tuples_and_other_types():
    with peers() as (a, b), connect(b) as other, shmcache.Cache(a.url) as cache, cache.lock("job"):
        cache.set("tag:of the user", "value", tags=["group"])
        cache.set(("user", 1), "value")
        other.sadd("set", 1)
        settle(a, b)
        kept = {*other.keys()} - {b"tag:of the user"}
        assert cache.delete_matching("?*") == 1
        settle(a, b)
        assert {*other.keys()} == kept and len(kept) == 4


@pytest.mark.parametrize("is_transaction", [False, True])
def test_flushdb_and_swapdb_reach_evicted_keys(pair, is_transaction):
    small, large = pair
    own, others = ([shmcache.connect(one.url, db=number) for number in (1, 2, 3, 4)] for one in pair)
    for client in own:
        client.mset(dict.fromkeys(NAMES, "old"))
    evict(small, *(client.dbsize for client in own))
    own[1].set("moved", 1)
    time.sleep(1.1)
    with redis.Redis(port=small.resp_port, db=1) as client:
        client.pipeline(is_transaction).flushdb().execute()
        client.pipeline(is_transaction).swapdb(2, 3).mset(dict.fromkeys("abcdef", "later")).execute()
    settle(small, large)
    assert [client.dbsize() for client in others] == [6, 0, 1, len(NAMES)]
    for client in (*own, *others):
        client.close()


def test_a_crash_does_not_end_a_deletion():
    with peers(memory="256MB") as (a, b), connect(a) as client, connect(b) as other:
        for first in range(0, 400_000, 5_000):
            client.mset(dict.fromkeys((f"{{{first}}}{number}" for number in range(5_000)), 1))
        settle(a, b)
        client.execute_command("PEERDEL", "*")
        wait_until(lambda: other.dbsize() < 400_000, pause_s_max=0.001)
        b.kill()
        b.start()
        settle(a, b)
        assert other.dbsize() == 0


def test_a_clear_deletes_the_older_writes_that_are_still_on_their_way_but_no_lock():
    with (
        peers() as (a, b),
        connect(a) as first,
        connect(b) as second,
        shmcache.Cache(a.url, prefix="c:") as cache,
    ):
        settle(a, b)
        with stopped(b.child_pid("relay")):
            second.mset({f"c:{name}": "old" for name in NAMES})
            second.lock("c:export").acquire()
            time.sleep(0.01)
            cache.clear()
        settle(a, b)
        assert first.keys() == second.keys() == [b"c:export"]


def test_a_miss_spares_what_the_other_peer_may_not_evict():
    with peers(memory="16MB", policy="volatile-lru") as (a, b), connect(a) as first, connect(b) as second:
        settle(a, b)
        with stopped(b.child_pid("relay")):
            second.hset("hash", "field", 1)
            second.rpush("queue", *range(5_000))
            for number in range(6_000):
                first.set(number, bytes(4_000), ex=1_000)
            # Its successor does not know which keys were evicted.
            os.kill(worker := a.snapshot().shards[0].owner_pid, signal.SIGKILL)
            wait_until(lambda: a.snapshot().shards[0].owner_pid not in (0, worker) and first.set("up", 1))
            assert first.hdel("hash", "other") == first.lrem("queue", 1, "other") == 0
        settle(a, b)
        assert [(one.hlen("hash"), one.llen("queue")) for one in (first, second)] == [(1, 5_000)] * 2


def test_a_miss_reaches_a_key_that_was_evicted_before_a_snapshot(pair):
    small, large = pair
    with connect(small) as client, connect(large) as other:
        client.mset(dict.fromkeys(NAMES, "old"))
        evict(small, lambda: client.keys("key*"))
        client.delete(*client.keys())
        settle(small, large)
        keeper_call(small, "save")
        small.stop()
        small.start()
        settle(small, large)
        with shmcache.Cache(small.url) as cache:
            assert not any(cache.touch(name, 0) for name in NAMES)
        settle(small, large)
        assert not other.exists(*NAMES)
