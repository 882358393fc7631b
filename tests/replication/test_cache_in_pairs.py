"""Without a cluster, the cache object behaves across a change of the primary as it does in one."""

import contextlib
import os
import signal

import pytest

import shmcache
from cli.replication import relay_call
from shmcache.cache import drivers
from shmcache.errors import LockLost
from tests.replication.pairs import pair, primary, replica, role, wait_caught_up
from tests.support.instance import running_instance, wait_until

FORWARDING = {"workers": 2, "forward_writes": True, "relay_listen": "tcp://127.0.0.1:0"}
PAST_THE_RECLAIM_S = 3
"""A new primary grants no new permits for two seconds."""


@pytest.fixture
def caches():
    with contextlib.ExitStack() as stack:
        yield lambda url: stack.enter_context(shmcache.Cache(url, timeout=30))


def switch(former, successor):
    relay_call(former.name, "switchover", {"to": successor.name}, 30)
    wait_until(lambda: (role(former), role(successor)) == ("replica", "primary"), 30)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["switchover", "promote"])
def test_a_permit_keeps_its_only_holder(caches, change):
    with pair(FORWARDING, FORWARDING) as (one, two):
        urls = [two.url, two.tcp, *([one.url, one.tcp] if change == "switchover" else [])]
        held = [caches(url).semaphore(url, 1) for url in urls]
        held.append(caches(two.url).lock("lock", ttl=60))
        assert all(guard.acquire(timeout=30) for guard in held)
        if change == "switchover":
            switch(one, two)
        else:
            wait_caught_up(two)
            os.kill(one.snapshot().supervisor_pid, signal.SIGKILL)
            relay_call(two.name, "promote", {}, 30)
        rival = caches(two.url)
        for url, wait_s in zip(urls, [PAST_THE_RECLAIM_S, 0, 0, 0], strict=False):
            assert not rival.semaphore(url, 1).acquire(timeout=wait_s), url
        assert not rival.lock("lock").acquire(blocking=False)
        for guard in held:
            guard.release()
        for url in urls:
            with rival.semaphore(url, 1, timeout=30):
                pass


@pytest.mark.slow
def test_a_holder_that_cannot_reach_the_new_primary_is_told(caches):
    """Its instance does not forward writes. It had no replica when the permits were granted."""
    with running_instance() as one:
        held = [caches(url).semaphore("permit", 2) for url in (one.url, one.tcp)]
        assert all(guard.acquire(timeout=30) for guard in held)
        with replica(one, relay_listen="tcp://127.0.0.1:0") as two:
            switch(one, two)
            for guard in held:
                with pytest.raises(LockLost, match="became a replica"):
                    guard.release()


@pytest.mark.parametrize("start", [primary, running_instance], ids=["relay", "no relay yet"])
def test_values_are_loaded_while_the_replica_is_down(caches, start):
    with start(ack=1, ack_timeout=50) as one:
        for url in (one.url, one.tcp):
            cache = caches(url)
            assert cache.get_or_compute(url, lambda: 7) == 7
            assert cache.get_or_compute(f"tagged {url}", lambda: 8, tags=["tag"]) == 8
            assert cache.get_or_compute(f"none {url}", lambda: None) is None
            with cache.semaphore(url, 1, timeout=30):
                pass


def test_a_lock_holder_at_a_replica_waits_for_every_shard(caches, monkeypatch):
    """Near its timeout a forwarded write waits only for its own shard, so the holder probes them all."""
    probed, probe = set(), drivers.probe

    def noting(target, slots, shards, timeout):
        probed.update(shards)
        return probe(target, slots, shards, timeout)

    monkeypatch.setattr(drivers, "probe", noting)
    with pair(FORWARDING, FORWARDING) as (_, two), caches(two.url).lock("lock"):
        assert probed == {0, 1}
