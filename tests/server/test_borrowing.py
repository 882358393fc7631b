"""A write that does not fit its shard gets the memory of other shards, and waits for it if it must."""

import asyncio
import contextlib
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import shmcache
import shmcache.aio
from cli.replication import relay_call
from shmcache.errors import CacheTimeout, OutOfMemory, ResponseError, Unavailable
from shmcache.limits import BORROW_GRACE_S, BORROW_S_MAX
from shmcache.protocol.wire import frames
from tests.replication.pairs import pair, wait_equal
from tests.support.instance import running_instance, wait_until
from tests.support.room import MB, PATIENCE_S, Sender, stats, total, waiting
from tests.support.signals import stopped
from tests.support.tiers import scaled
from tests.support.wire import wire

LOW, HIGH = "{b}", "{a}"
"""Keys of the first and of the second shard."""
OPTIONS = {"workers": 2, "memory": "16MB", "policy": "noeviction", "worker_timeout": 0}
VALUE = b"v" * (9 * MB)
GROW = ("SETRANGE", LOW, len(VALUE) - 1, "x")
POLICIES = ["noeviction", "allkeys-density", "volatile-lru"]


def connect(instance):
    return shmcache.connect(instance.url, timeout=PATIENCE_S)


def out_of_memory(instance):
    count = 0
    for shard in instance.snapshot().shards:
        with open(f"/dev/shm/{shard.data_name}", "rb") as region:
            count += shmcache._engine.region_info(region.fileno())["out_of_memory"]
    return count


@pytest.fixture(scope="module")
def started():
    with running_instance(**OPTIONS, resp="127.0.0.1:0") as found:
        yield found


@pytest.fixture
def client(started):
    with connect(started) as found:
        found.flushall()
        found.config_set("maxmemory-policy", "noeviction")
        yield found


@pytest.fixture
def poor(started, client):
    """A hash tag of a shard that cannot hold VALUE."""
    return LOW if stats(started)["memory_bytes"] < len(VALUE) else HIGH


@pytest.mark.parametrize("way", ["shared memory", "router", "redis port"])
def test_a_pipeline_borrows_and_runs_once(started, poor, way):
    if way == "redis port":
        other = redis.Redis(port=started.resp_port)
    else:
        other = shmcache.connect(started.tcp if way == "router" else started.url, timeout=PATIENCE_S)
    errors = total(started, "errors")
    with other:
        pipeline = other.pipeline(transaction=False).incr(poor + "n").set(poor, VALUE).append(poor, "x")
        assert pipeline.incr(poor + "n").execute() == [1, True, len(VALUE) + 1, 2]
    assert total(started, "errors") == errors


@pytest.mark.slow
def test_zeromq_and_cache_borrow(started, client, poor):
    with wire(started.snapshot().shards[poor == HIGH].endpoints[0], PATIENCE_S * 1000) as one:
        assert one.ask(("SET", poor, VALUE), ("DEL", poor)) == ["OK", 1]
    with shmcache.Cache(started.url, when_down="raise", timeout=PATIENCE_S) as cache:
        key, value = HIGH if poor == LOW else LOW, os.urandom(len(VALUE))
        assert cache.get_or_compute(key, lambda: value) == value == cache.get(key)


@pytest.mark.parametrize("large", [pytest.param(LOW, marks=pytest.mark.slow), HIGH])
@pytest.mark.parametrize("form", ["transaction", pytest.param("script", marks=pytest.mark.slow), "mset"])
def test_a_unit_over_both_shards_borrows_for_either(started, client, large, form):
    small = LOW if large == HIGH else HIGH
    if stats(started, large == HIGH)["memory_bytes"] >= len(VALUE):
        client.pipeline(transaction=False).setrange(small, len(VALUE), "x").delete(small).execute()
    refusals = total(started, "errors"), out_of_memory(started)
    if form == "transaction":
        assert client.pipeline(transaction=True).incr(small).set(large, VALUE).execute() == [1, True]
    elif form == "script":
        # Its first write has no reserve, and the script would handle the error.
        script = "redis.pcall('SET', KEYS[1], ARGV[1]); return redis.call('INCR', KEYS[2])"
        assert client.eval(script, 2, large, small, VALUE) == 1
    else:
        client.mset({small: 1, large: VALUE})
    assert (client.get(small), client.strlen(large)) == (b"1", len(VALUE))
    assert (total(started, "errors"), out_of_memory(started)) == refusals


def test_a_refusal_in_another_shard_counts_once(started, client):
    errors, refusals = total(started, "errors"), out_of_memory(started)
    results = Sender(started).run(("SET", LOW, 1), ("SETRANGE", HIGH, 17 * MB, "x"))
    assert isinstance(results[1], OutOfMemory)
    assert (total(started, "errors"), out_of_memory(started)) == (errors + 1, refusals + 1)


def test_a_small_hash_takes_a_large_field(client, poor):
    client.hset(poor, "small", "1")
    assert client.hset(poor, "large", VALUE) == 1


@pytest.mark.slow
def test_restore_borrows(client, poor):
    client.hset(poor, "large", VALUE)
    dump, other = client.dump(poor), HIGH if poor == LOW else LOW
    client.delete(poor)
    client.restore(other, 0, dump)
    assert client.hstrlen(other, "large") == len(VALUE)


def grow(client, key, kind, element_bytes):
    """The bytes that a collection gets before the first OOM."""
    count, element = 0, bytes(element_bytes)
    with contextlib.suppress(OutOfMemory):
        while True:
            if kind == "list":
                client.rpush(key, *[element] * 16)
            else:
                client.hset(key, mapping=dict.fromkeys(range(count, count + 16), element))
            count += 16
    assert (client.llen if kind == "list" else client.hlen)(key) == count
    return count * element_bytes


@pytest.mark.parametrize(("policy", "kind"), [("noeviction", "list"), ("allkeys-density", "hash")])
def test_a_collection_grows_beyond_its_shard(client, poor, policy, kind):
    client.config_set("maxmemory-policy", policy)
    assert grow(client, poor, kind, 8000) > 11 * MB


def test_the_shards_together_stay_within_the_memory(client):
    with pytest.raises(OutOfMemory):
        for number in range(17 * MB // 50_000):
            client.set(f"{(LOW, HIGH)[number % 2]}{number}", bytes(50_000))


def test_a_value_larger_than_the_instance_evicts_nothing(client):
    client.config_set("maxmemory-policy", "allkeys-lru")
    client.mset({f"{tag}{n}": bytes(1000) for tag in (LOW, HIGH) for n in range(100)})
    with pytest.raises(OutOfMemory, match=r"shard's limit is .*MB, and it cannot borrow enough: .* at most"):
        client.setrange(LOW, 17 * MB, "x")
    assert client.dbsize() == 200


@pytest.mark.slow
@pytest.mark.parametrize("policy", scaled(["allkeys-density"], POLICIES))
def test_one_key_can_use_the_memory_of_a_large_instance(policy):
    with running_instance(workers=2, memory="256MB", policy=policy) as instance, connect(instance) as client:
        client.set(LOW, bytes(150 * MB))
        for key, kind in ((HIGH, "list"), (LOW, "hash")):
            client.flushall()
            assert grow(client, key, kind, 30_000) > 210 * MB


@pytest.mark.slow
def test_other_shards_evict_for_a_value():
    with running_instance(**OPTIONS | {"policy": "allkeys-lru"}) as instance, connect(instance) as client:
        for start in range(0, 200_000, 2_000):
            client.mset(dict.fromkeys(range(start, start + 2_000), bytes(80)))
        client.set(LOW, VALUE)
        assert client.strlen(LOW) == len(VALUE)
        assert total(instance, "used_bytes") <= 16 * MB


@pytest.mark.slow
def test_concurrent_clients_fill_the_instance_with_each_write_once():
    async def push(client, key):
        count = 0
        with contextlib.suppress(OutOfMemory):
            while True:
                assert await client.rpush(key, bytes(8000)) == count + 1
                count += 1
        return count

    async def push_all(url, keys):
        async with shmcache.aio.connect(url, timeout=PATIENCE_S) as client:
            return dict(zip(keys, await asyncio.gather(*(push(client, key) for key in keys)), strict=True))

    with (
        running_instance(**OPTIONS | {"workers": 4, "memory": "64MB"}) as instance,
        ThreadPoolExecutor() as pool,
    ):
        runs = [push_all(url, [f"{LOW}{url}{n}" for n in range(4)]) for url in (instance.url, instance.tcp)]
        counts = {key: count for found in pool.map(asyncio.run, runs) for key, count in found.items()}
        with connect(instance) as client:
            assert {key: client.llen(key) for key in counts} == counts
        assert sum(counts.values()) * 8000 > 44 * MB


def occupied(instance):
    """GROW then needs the supervisor, which has the other shard evict."""
    with connect(instance) as client:
        client.config_set("maxmemory-policy", "volatile-lru")
        for number in range(16):
            client.set(f"{HIGH}{number}", bytes(MB // 2), ex=1000)
    return instance


@pytest.mark.slow
class TestWhileAWriteWaits:
    @pytest.fixture
    def instance(self):
        with running_instance(**OPTIONS | {"policy": "volatile-lru"}) as found:
            yield occupied(found)

    def test_others_are_served_and_its_sender_keeps_its_order(self, instance):
        with waiting(instance, ("INCR", LOW + "n"), GROW) as (sender, first):
            second = sender.send(("INCR", LOW + "n"), ("STRLEN", LOW))
            assert Sender(instance).run(("INCR", LOW + "n"), ("STRLEN", LOW)) == [2, 0]
        assert (sender.reply(first), sender.reply(second)) == ([1, len(VALUE)], [3, len(VALUE)])

    def test_an_earlier_request_of_its_sender_wakes_and_waits_too(self, instance):
        sender, lock = Sender(instance), LOW + "lock"
        assert sender.run(("SET", lock, "holder")) == ["OK"]
        with stopped(instance.pid):
            first = sender.send(("SET", lock, "waiter", "NX", "WAIT", PATIENCE_S * 1000))
            second = sender.send(("SETRANGE", LOW, 17 * MB, "x"))
            wait_until(lambda: stats(instance)["waiting_writes"], PATIENCE_S)
            overfill = "#!lua flags=allow-oom\nreturn redis.call('SETRANGE', KEYS[1], ARGV[1], 'x')"
            Sender(instance).run(("EVAL", overfill, 1, LOW + "full", len(VALUE)), ("DEL", lock))
            wait_until(lambda: stats(instance)["waiting_writes"] == 2, 5)
        assert isinstance(sender.reply(second)[0], OutOfMemory)
        assert sender.reply(first) == ["OK"]

    def test_the_supervisor_stays_stopped(self, instance):
        with waiting(instance, GROW) as (sender, number):
            assert "the supervisor does not answer" in str(sender.reply(number)[0])
            began = time.monotonic()
            assert [type(sender.run(GROW)[0]) for _ in range(3)] == [OutOfMemory] * 3
            assert time.monotonic() - began < BORROW_S_MAX + BORROW_GRACE_S
        wait_until(lambda: sender.run(GROW) == [len(VALUE)], PATIENCE_S)

    def test_its_deadline_passes(self, instance):
        deadline_s = time.monotonic() + 2
        with (
            waiting(instance, GROW, deadline_us=int(deadline_s * 1e6)) as (sender, number),
            stopped(instance.worker_pid()),
        ):
            time.sleep(max(0, deadline_s - time.monotonic()))
        assert isinstance(sender.reply(number), CacheTimeout)
        assert sender.run(("EXISTS", LOW), flags=frames.READ_ONLY) == [0]

    def test_the_instance_stops(self, instance):
        commands = ("INCR", LOW + "n"), GROW, ("INCR", LOW + "n")
        with waiting(instance, *commands, for_pid=instance.worker_pid(1)) as (sender, first):
            second = sender.send(("INCR", LOW + "n"))
            instance.process.terminate()
            count, *refused = sender.reply(first)
            assert (count, [each.code for each in refused]) == (1, ["UNAVAILABLE"] * 2)
            assert isinstance(sender.reply(second), Unavailable)

    @pytest.mark.parametrize("shard", [0, 1])
    def test_a_worker_is_killed(self, instance, shard):
        with waiting(instance, ("INCR", LOW + "n"), GROW):
            generation = instance.kill_worker(shard)
        instance.wait_healed(shard, generation, PATIENCE_S)
        with connect(instance) as client:
            assert client.get(LOW + "n") == b"1"
            wait_until(lambda: Sender(instance).run(GROW) == [len(VALUE)], PATIENCE_S)
        wait_until(
            lambda: 15 * MB < total(instance, "memory_bytes") <= 16 * MB, PATIENCE_S, "no memory is lost"
        )

    def test_the_supervisor_is_killed(self, instance):
        with waiting(instance, ("SET", LOW + "n", 1), GROW) as (sender, number):
            instance.kill()
            with contextlib.suppress(shmcache._engine.LineGone):
                assert isinstance(sender.reply(number)[1], ResponseError)
        with connect(instance.start()) as client:
            assert (client.get(LOW + "n"), client.exists(LOW)) == (b"1", 0)
            assert client.setrange(*GROW[1:]) == len(VALUE)

    def test_the_primary_is_demoted(self):
        with pair(OPTIONS, OPTIONS | {"relay_listen": "tcp://127.0.0.1:0"}) as (one, two):
            with waiting(occupied(one), ("INCR", LOW + "n"), GROW) as (sender, number):
                relay_call(one.name, "switchover", {"to": two.name}, PATIENCE_S)
                count, refused = sender.reply(number)
            assert (count, refused.code) == (1, "UNAVAILABLE")
            with connect(two) as client:
                client.config_set("maxmemory-policy", "volatile-lru")
                assert (client.get(LOW + "n"), client.setrange(*GROW[1:])) == (b"1", len(VALUE))
            wait_equal(one, two)
