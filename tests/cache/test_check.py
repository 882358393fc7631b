"""`Cache.check` raises at start-up what later calls would raise or hide."""

import os
import signal

import pytest

import shmcache
from shmcache.errors import CacheTimeout, ConfigError, InstanceNotFound, ReadOnly, ShmcacheError, Unavailable
from tests.support.instance import instance_folder, running_instance, wait_until
from tests.support.ports import free_port
from tests.support.signals import suspend


@pytest.mark.needs_server
def test_a_missing_pickle_key_is_found_and_nothing_stays(make, client, prefix):
    with pytest.raises(ConfigError, match=r"export SHMCACHE_PICKLE_KEY=.*pickle=False"):
        make().check()
    make().check(pickle=False)
    make(pickle="key").check()
    assert client.keys(f"{prefix}*") == []


@pytest.mark.needs_server
def test_a_policy_that_cannot_evict_is_found(make, client):
    try:
        client.config_set("maxmemory-policy", "noeviction")
        with pytest.raises(ConfigError, match=r"noeviction.*--policy allkeys-density"):
            make(ttl=60).check(pickle=False)
        make().check(pickle=False, eviction=False)
        client.config_set("maxmemory-policy", "volatile-lru")
        with pytest.raises(ConfigError, match=r"Cache\(ttl="):
            make().check(pickle=False)
        make(ttl=60).check(pickle=False)
    finally:
        client.config_set("maxmemory-policy", "allkeys-density")


def test_a_wrong_address_raises_although_reads_would_miss():
    for url, error in (
        ("shm://no-such-name", InstanceNotFound),
        (f"tcp://127.0.0.1:{free_port()}", Unavailable),
    ):
        with shmcache.Cache(url, timeout=0.1) as cache:
            assert cache.get("key") is None
            with pytest.raises(error):
                cache.check()


@pytest.mark.parametrize("shard", [0, 1])
@pytest.mark.needs_server
def test_a_stopped_worker_is_found(instance, shard):
    with shmcache.Cache(instance.url, timeout=0.2) as cache:
        suspend(pid := instance.worker_pid(shard))
        try:
            with pytest.raises((CacheTimeout, Unavailable)):
                cache.check(pickle=False)
        finally:
            os.kill(pid, signal.SIGCONT)


@pytest.mark.needs_server
def test_an_ack_that_no_replica_gives_is_found(instance):
    with (
        shmcache.Cache(instance.url, ack=1, timeout=0.3) as cache,
        pytest.raises(ShmcacheError, match="replica"),
    ):
        cache.check(pickle=False)


@pytest.mark.slow
def test_a_private_instance_needs_no_key():
    with instance_folder() as instance:
        del instance.options["listen"]
        with shmcache.Cache(instance.start().url) as cache:
            cache.check()


@pytest.mark.slow
@pytest.mark.parametrize("forwards", [False, True])
def test_a_replica_must_forward_writes(forwards):
    with (
        running_instance(relay_listen="tcp://127.0.0.1:0") as primary,
        running_instance(replica_of=primary.tcp, forward_writes=forwards) as replica,
        shmcache.Cache(primary.url) as writer,
        shmcache.Cache(replica.url, pickle="key") as cache,
    ):
        writer.set("copied", True)
        wait_until(lambda: cache.get("copied"))
        if forwards:
            cache.check()
        else:
            with pytest.raises(ReadOnly, match="--forward-writes"):
                cache.check()
