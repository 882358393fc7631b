"""A write that was dropped in one process hides the old value from all others, and from the next server."""

import asyncio
import contextlib
import mmap
import os
import time
from unittest import mock

import limits
import pytest
from limits.errors import StorageError

import shmcache
import shmcache.ratelimit
from shmcache import _engine
from shmcache.errors import Unavailable
from shmcache.protocol.commands import slot_of_key
from shmcache.protocol.shm.names import caches_name
from shmcache.protocol.shm.regions import opened
from tests.outages import oracle
from tests.replication.pairs import pair, wait_equal
from tests.support.instance import running_instance, wait_until
from tests.support.seeds import run_seed
from tests.support.signals import stopped

TOO_LONG = "*" * 600
"""A mark has no room for this pattern, so it hides all values of the cache, and deletes none."""


def fill(url, values):
    with shmcache.connect(url) as client:
        client.mset(values)


@pytest.mark.slow
def test_an_outage_changes_only_what_it_has_made_outdated():
    findings, counts = oracle.run(oracle.FAULTS, run_seed(), calls=60)
    assert not findings
    assert counts["failed writes"] and counts["hits in outages"]


def test_the_next_server_deletes_only_the_marked_versions_before_it_serves(instance, make):
    writer, reader = make(instance.url), make(instance.url)
    fill(instance.url, {"set": 1, "deleted": 1, "untouched": 1})
    with shmcache.connect(instance.url) as client:
        client.rpush("queue", "job")
    instance.kill()
    writer.set("set", 2)
    for key in ("deleted", "queue"):
        with pytest.raises(Unavailable):
            writer.delete(key)
    writer.close()
    assert reader.get_many(["set", "deleted", "untouched"]) == {"untouched": 1}
    instance.start(workers=2)
    with shmcache.connect(instance.tcp) as client:
        assert sorted(client.keys()) == [b"queue", b"untouched"]
        client.set("set", 3)
    assert reader.get("set") == 3


def test_a_load_from_before_a_dropped_deletion_is_not_stored(instance, make):
    loader, writer = make(instance.url, timeout=30), make(instance.url)

    def load():
        with stopped(instance.worker_pid()), pytest.raises(Unavailable):
            writer.delete("key")
        return "old"

    assert loader.get_or_compute("key", load) == "old"
    assert loader.get("key") is None


def test_a_cancelled_write_counts_as_dropped(instance, make):
    async def write():
        async with shmcache.aio.Cache(instance.url, timeout=30) as cache:
            await cache.set("key", "old")
            instance.kill()
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(cache.delete("key"), 0.2)

    reader = make(instance.url)
    asyncio.run(write())
    assert reader.get("key") is None


@pytest.mark.slow
@pytest.mark.parametrize("are_stored", [True, False])
def test_a_full_table_costs_only_that_caches_values(instance, make, are_stored):
    writer, reader = make(instance.url, prefix="a:"), make(instance.url, prefix="a:")
    keys, other = range(70_000), make(instance.url, prefix="b:")
    fill(
        instance.url,
        {"a:untouched": 1, "a:counter": 5, "b:0": 1} | {f"a:{key}": 1 for key in keys if are_stored},
    )
    instance.kill()
    writer.set_many(dict.fromkeys(keys, 2))
    for _ in range(2):
        assert reader.get_many(keys) == {}
        assert (reader.get("untouched"), other.get(0)) == (None if are_stored else 1, 1)
        if instance.process is None:
            instance.start()
    assert reader.client.mget("a:untouched", "b:0") == [b"1", b"1"]
    writer = make(instance.url, prefix="a:", timeout=30)
    assert all(writer.add(key, 3) for key in keys[-100:]) and writer.incr("counter") == (
        1 if are_stored else 6
    )
    assert reader.get_many(keys) == dict.fromkeys(keys[-100:], 3)


@pytest.mark.slow
def test_a_flood_of_new_keys_costs_no_stored_value_in_any_shard(make):
    with running_instance(workers=4, ephemeral=False, worker_timeout=0) as instance:
        cache, patient, sessions = make(instance.url), make(instance.url, timeout=30), []
        for outage in (stopped(instance.worker_pid(1)), stopped(instance.worker_pid(2))):
            with outage:
                for part in range(2):
                    cache.set_many({f"new:{part}:{key}": 1 for key in range(100_000)}, ttl=1)
                    # The healthy shards store some of these.
                    cache.set_many(
                        dict.fromkeys(keys := [f"session:{len(sessions)}:{key}" for key in range(100)], 1)
                    )
                    sessions += [key for key in keys if cache.client.exists(key)]
                    assert sessions and list(cache.get_many(sessions)) == sessions
            wait_until(lambda: cache._state.outage.down is None)
            assert list(patient.get_many(sessions)) == sessions


@pytest.mark.parametrize("way", ["url", "tcp"])
def test_a_call_that_brings_no_news_costs_no_value(instance, make, way):
    cache, other = make(getattr(instance, way)), make(instance.url, timeout=30)
    kept = dict.fromkeys(["popped", "counter", "added", "extended", "persisted"], 1)
    other.set_many(kept | {"shortened": 1, "replaced": 1}, ttl=600)
    other.set("endless", 1, ttl=None)
    instance.kill()
    with contextlib.suppress(shmcache.errors.ShmcacheError):
        cache.set("replaced", 2)
    for call, key in [(cache.pop, "popped"), (cache.incr, "counter")]:
        with pytest.raises(Unavailable):
            call(key)
    ttls = {"extended": 900, "persisted": None, "shortened": 60, "endless": 60, "replaced": 900}
    assert not any([cache.add("added", 2), *(cache.touch(key, ttl) for key, ttl in ttls.items())])
    instance.start()
    wait_until(lambda: cache._state.outage.down is None)
    assert cache.get_many([*kept, "replaced"]) == kept
    wait_until(lambda: not cache._state.is_degraded)
    assert other.get_many([*kept, "replaced"]) == kept and 60 < other.ttl("extended") <= 600
    assert all((other.ttl(key) or 0) <= 60 for key in ("shortened", "endless"))


def test_many_failed_patterns_all_stay_hidden(instance, make):
    writer, reader, other = (make(instance.url, prefix=prefix) for prefix in ("a:", "a:", "b:"))
    fill(instance.url, {f"a:user:{number}:cart": 1 for number in range(200)} | {"b:counter": 7})
    instance.kill()
    with pytest.raises(Unavailable):
        writer.delete_matching("user:0:*")
    assert [reader.get(f"user:{number}:cart") for number in range(2)] == [None, 1]
    for number in range(200):
        with pytest.raises(Unavailable):
            writer.delete_matching(f"user:{number}:*")
    instance.start()
    assert not list(reader.keys()) and reader.pop("user:7:cart") is None
    reader.set("user:0:cart", 2)
    assert reader.get("user:0:cart") == 2 and other.incr("counter") == 8


def test_a_long_key_hides_only_keys_that_begin_like_it(instance, make):
    cache, long = make(instance.url), "[*\\" * 300
    fill(instance.url, {long: 1, "untouched": 1})
    instance.kill()
    cache.set(long, 2)
    assert cache.get_many([long, "untouched"]) == {"untouched": 1}


@pytest.mark.slow
def test_a_stop_that_removes_the_regions_keeps_the_marks_for_the_data_on_disk(make, tmp_path):
    with running_instance(data_dir=tmp_path, aof="everysec", worker_timeout=0) as instance:
        cache = make(instance.url)
        fill(instance.url, {"user:1": 1, "untouched": 1})
        with stopped(instance.worker_pid()), pytest.raises(shmcache.errors.ShmcacheError):
            cache.delete_matching("user:*")
        instance.stop()
        instance.start()
        assert make(instance.url).get_many(["user:1", "untouched"]) == {"untouched": 1}


def test_a_corrupt_mark_causes_only_misses(instance, make):
    writer, reader = make(instance.url), make(instance.url)
    fill(instance.url, {"victim-1": 1, "victim-2": 1})
    instance.kill()
    writer.set("victim-1", 2)
    with opened(caches_name(instance.name), writable=True) as fd, mmap.mmap(fd, 0) as region:
        at = _engine.CACHES_FIXED_BYTES
        while (found := region.find(b"victim-1", at := os.lseek(fd, at, os.SEEK_DATA), at + 4096)) < 0:
            at += 4096
        region[found : found + 8] = b"victim-2"
    assert reader.get("victim-1") is None
    instance.start()
    assert reader.get("victim-1") is None and reader.client.get("victim-2") == b"1"
    reader.set("victim-1", 3)
    assert reader.get("victim-1") == 3


@pytest.mark.slow
def test_a_replica_hides_a_value_until_it_is_replaced(make):
    with pair({"ephemeral": False}, {"forward_writes": True}) as (primary, replica):
        remote, writer, reader = make(primary.url, timeout=30), make(replica.url), make(replica.url)
        remote.set_many({"key": "old", "untouched": "old"})
        remote.set("tagged", "old", ttl=600, tags=["tag"])
        remote.set("for ever", "old", tags=["lasting"])
        remote.get_or_compute("computed", lambda: "old", ttl=600)
        wait_equal(primary, replica)
        primary.stop()
        with pytest.raises(shmcache.errors.ShmcacheError):
            writer.set_many({"key": "new", "computed": "new"})
        with pytest.raises(shmcache.errors.ShmcacheError):
            writer.delete_tag("tag", "lasting")
        writer.close()
        primary.start()
        # It extends the tag's TTL, which changes the tag's stamp.
        remote.set("later", "new", ttl=6000, tags=["tag"])
        assert all(remote.touch(key, 900) for key in ("key", "tagged", "computed", "untouched") * 2)
        wait_equal(primary, replica)
        assert reader.get_many(["key", "tagged", "computed", "untouched", "later"]) == {
            "untouched": "old",
            "later": "new",
        }
        remote.set_many({"key": "newer", "for ever": "newer"}, tags=["lasting"])
        wait_until(lambda: reader.get("key") == reader.get("for ever") == "newer")


@pytest.mark.parametrize("size", [10, 2 << 20])
def test_a_change_of_the_ttl_does_not_bring_back_a_hidden_value(instance, make, size):
    cache, old = make(instance.url, prefix="a:", timeout=30), "o" * size
    impatient = make(instance.url, prefix="a:")
    keys = ["expire", "renew", "persist", "getex", "transaction", "computed", "long" * 200]
    cache.set_many(dict.fromkeys(keys, old), ttl=600)
    cache.set("expire", old, ttl=None)
    cache.delete("computed")
    cache.get_or_compute("computed", lambda: old, ttl=600)
    instance.kill()
    with pytest.raises(Unavailable):
        impatient.delete_matching(TOO_LONG)
    instance.start()
    cache.set("later", 1, ttl=600, tags=["tag"])
    with shmcache.connect(instance.tcp) as client:
        for _ in range(2):
            assert all(client.expire(f"a:{key}", 900) for key in ("expire", "renew", "later", keys[-1]))
            client.persist("a:persist")
            client.getex("a:getex", ex=900)
            client.pipeline(transaction=True).expire("a:transaction", 900).expire(
                "a:transaction", 950
            ).execute()
            assert make(instance.tcp, prefix="a:", timeout=30).touch("computed", 900)
            assert cache.get_many([*keys, "later"]) == {"later": 1}
        instance.wait_healed(0, instance.kill_worker())
        assert cache.get_many(keys) == {} and client.exists(*[f"a:{key}" for key in keys]) == len(keys)
    cache.set_many(dict.fromkeys(keys, old))
    assert list(cache.get_many(keys)) == keys


@pytest.mark.slow
def test_more_ttl_changes_than_the_table_holds_cost_only_that_caches_values(instance, make):
    cache, other, keys = make(instance.url, prefix="a:"), make(instance.url, prefix="b:"), range(50_000)
    fill(instance.url, {"b:0": 1} | {f"a:{key}": 1 for key in keys})
    instance.kill()
    with pytest.raises(Unavailable):
        cache.delete_matching(TOO_LONG)
    instance.start()
    with shmcache.connect(instance.url, timeout=60) as client, client.pipeline(transaction=False) as pipeline:
        for key in keys:
            pipeline.expire(f"a:{key}", 900)
        assert all(pipeline.execute())
    assert cache.get_many(keys) == {} and other.get(0) == 1


@pytest.mark.parametrize("when_down", ["load", "raise"])
@pytest.mark.parametrize("way", ["url", "tcp"])
def test_no_call_waits_for_a_known_outage(instance, make, way, when_down):
    """A call that waits takes the whole timeout."""
    cache = make(getattr(instance, way), prefix="p:", when_down=when_down, timeout=1)
    storage = shmcache.ratelimit.Storage(getattr(instance, way).replace("tcp", "shm+tcp"), timeout=1)
    limiters = [strategy(storage) for strategy in limits.strategies.STRATEGIES.values()]
    calls = [lambda limiter=limiter: limiter.hit(limits.parse("9/hour")) for limiter in limiters]
    calls += [cache.lock("l").acquire, cache.semaphore("s", 1).acquire, cache.clear, cache.count]
    named = cache.incr, cache.delete, cache.delete_tag, cache.pop, cache.delete_matching
    calls += [lambda method=method: method("k") for method in named]
    assert limiters[0].hit(limits.parse("9/hour"))
    with stopped(instance.worker_pid()):
        for first in (calls[0], calls[-1]):
            with pytest.raises((StorageError, shmcache.errors.ShmcacheError)):
                first()
        for call in calls:
            began = time.monotonic()
            with pytest.raises((StorageError, Unavailable)):
                call()
            assert time.monotonic() - began < 0.9
    wait_until(lambda: cache._state.outage.down is None and storage.storage._outage.down is None)
    assert cache.incr("k") == 1 and limiters[0].hit(limits.parse("9/hour"))


def test_a_local_call_notices_the_next_server_at_once(instance, make, monkeypatch):
    monkeypatch.setattr("shmcache.cache.outages.outage.Outage._poll", mock.AsyncMock())
    cache = make(instance.url)
    instance.stop()
    cache.set("key", 1)
    instance.start()
    assert cache._state.outage.down is not None
    cache._state.timeout = 30
    assert cache.incr("key") == 1


def test_callers_end_an_outage_without_any_thread(instance, monkeypatch):
    for module in ("outages.outage", "drivers"):
        monkeypatch.setattr(f"shmcache.cache.{module}.start_thread", lambda *_: True)
    monkeypatch.setattr("shmcache.cache.outages.dropped.DROPPED_KEYS_MAX", 5)
    keys = [f"key:{number}" for number in range(10)]

    async def write_through_an_outage():
        async with shmcache.aio.Cache(instance.tcp, timeout=0.5) as cache:
            fill(instance.url, dict.fromkeys([*keys, "untouched"], 1))
            instance.kill()
            with pytest.raises(shmcache.errors.ShmcacheError):
                await cache.set_many(dict.fromkeys(keys, 2))
            instance.start()
            with shmcache.connect(instance.url) as client:
                while not await cache.get("untouched") or client.exists(*keys):
                    await asyncio.sleep(0.05)

    asyncio.run(asyncio.wait_for(write_through_an_outage(), 20))


@pytest.mark.slow
def test_writes_to_healthy_shards_do_not_fill_the_table(make):
    """Their tag, or another key of their batch, is on a shard that is down."""
    with running_instance(workers=4, ephemeral=False, worker_timeout=0) as instance:
        cache = make(instance.url)
        shard_of = cache.client.attachment.slots.shard_of
        down = next(tag for tag in map(str, range(99)) if shard_of[slot_of_key(f"tag:{tag}")] == 1)
        stored = [key for key in map(str, range(400)) if shard_of[slot_of_key(key)] != 1]
        with stopped(instance.worker_pid(1)):
            cache.set_many({f"new:{key}": 1 for key in range(200_000)}, ttl=1)
            for key in stored:
                cache.set(key, 1)
                cache.set(f"tagged:{key}", 1, tags=[down])
                with pytest.raises(Unavailable):
                    cache.delete_many([f"gone:{key}", f"tag:{down}"])
            assert list(cache.get_many(stored)) == stored


def test_a_repeated_pattern_takes_no_further_room(instance, make):
    cache = make(instance.url)
    fill(instance.url, {"session": 1, "user_other": 1})
    instance.kill()
    for user in [*range(32)] * 3 + [32]:
        assert cache.get("user_other") == 1
        with pytest.raises(Unavailable):
            cache.delete_matching(f"user_{user}_*")
    assert cache.get_many(["session", "user_other"]) == {"session": 1}


def test_a_late_repair_over_tcp_keeps_a_later_ttl_and_also_serves_callers_that_raise(
    instance, make, monkeypatch
):
    monkeypatch.setattr("shmcache.cache.drivers.start_thread", lambda *_: True)
    cache = make(instance.tcp, when_down="raise")
    fill(instance.url, {"deleted": 1, "touched": 1})
    instance.kill()
    for call in (lambda: cache.delete("deleted"), lambda: cache.touch("touched", 0.001)):
        with pytest.raises(shmcache.errors.ShmcacheError):
            call()
    instance.start()
    fill(instance.url, {"touched": 2})
    wait_until(lambda: cache._state.outage.down is None)
    assert cache.get_many(["deleted", "touched"]) == {"touched": 2}
