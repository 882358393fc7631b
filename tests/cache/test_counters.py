"""`Cache.incr` acts alike with servers that have INCREX and with those that lack it."""

import pytest

import shmcache
from tests.replication.pairs import primary, replica


def check_counters(url):
    with shmcache.Cache(url, timeout=30) as cache:
        cache.clear()
        assert [cache.incr("new", by, ttl=ttl) for by, ttl in ((2, 900), (0, 9000), (-3, 0))] == [2, 2, -1]
        assert 0 < cache.ttl("new") <= 900
        cache.set("lasting", 0, ttl=None)
        assert [cache.incr("lasting", ttl=ttl) for ttl in (900, 0)] == [1, 2]
        assert cache.client.ttl("lasting") == -1
        for key, by in (("overflowing", 2**62), ("huge", 2**70)):
            assert [cache.incr(key, by, ttl=900) for _ in "123"] == [by, 2 * by, 3 * by]
            assert 0 < cache.ttl(key) <= 900
        cache.set("tagged", 1, tags=["tag"])
        assert cache.incr("tagged", ttl=900) == 2


def test_only_a_new_counter_gets_the_ttl():
    check_counters("memory://")


@pytest.mark.slow
def test_a_server_counts_also_behind_a_forwarding_replica():
    with primary(workers=2) as one, replica(one, workers=1, forward_writes=True) as two:
        for url in (one.url, one.tcp, two.url, two.tcp):
            check_counters(url)
