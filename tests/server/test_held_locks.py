"""The locks of real clients outlive a flood of writes, also after a renewal and under the next worker."""

import redis

import shmcache
from tests.support.instance import running_instance


def test_a_flood_after_a_kill_evicts_no_held_lock():
    """`volatile-ttl` would evict the locks first, as it does the ordinary key."""
    with (
        running_instance(workers=1, memory="2MB", policy="volatile-ttl", resp="127.0.0.1:0") as instance,
        redis.Redis(port=instance.resp_port) as other,
        shmcache.Cache(instance.url, when_down="raise", timeout=30) as cache,
        cache.lock("ours", ttl=600),
    ):
        theirs = other.lock("theirs", timeout=600)
        assert theirs.acquire() and theirs.extend(60) and other.set("ordinary", 1, ex=900)
        instance.wait_healed(0, instance.kill_worker(), 30)
        for number in range(200):
            cache.client.set(f"key{number}", bytes(30_000), ex=5000)
        assert not cache.client.exists("ordinary")
        assert cache.client.get("theirs") == theirs.local.token
