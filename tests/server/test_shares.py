"""Memory moves between the shards of real instances."""

import random
import sys
import time
from pathlib import Path

import pytest

import shmcache
from cli.stats.figures import total
from shmcache._engine import taken_bytes_max
from shmcache.observation.history import read_history
from shmcache.observation.shares import nominal_bytes
from shmcache.protocol.wire import control
from shmcache.server.common.gather import read_regions
from shmcache.server.supervisor.regions import list_objects
from tests.replication.pairs import pair, wait_caught_up, wait_equal
from tests.replication.test_two_way import mesh
from tests.support import preloaded
from tests.support.etcd import etcd_cluster
from tests.support.instance import RunningInstance, remove_objects, running_instance, wait_until
from tests.support.memory_oracle import tag_of
from tests.support.room import stats
from tests.support.seeds import run_seed
from tests.support.sharded import sharded_cluster
from tests.support.signals import stopped
from tests.support.tiers import scaled

MB = 1 << 20
VALUE = bytes(20_000)
WAIT_S = 60


def figures(instance: RunningInstance, name: str) -> list[int]:
    return [
        shard[name] for shard in read_regions(instance.name, instance.options["workers"]).headers.values()
    ]


def shown_limits(instance: RunningInstance) -> list[int]:
    return [
        nominal_bytes(shard)
        for shard in read_regions(instance.name, instance.options["workers"]).headers.values()
    ]


def fill(instance: RunningInstance, tag: str, megabytes: int) -> int:
    """Returns the number of keys."""
    with shmcache.connect(instance.url, timeout=WAIT_S) as client:
        for batch in range(2 * megabytes):
            client.mset({f"{tag}{batch}:{number}": VALUE for number in range(24)})
    return 48 * megabytes


def taken_bytes(instance: RunningInstance) -> int:
    return sum(
        item.allocated_bytes
        for item in list_objects(instance.name)
        if item.name.endswith((".data", ".hints"))
    )


def dbsize(instance: RunningInstance) -> int:
    with shmcache.connect(instance.url, timeout=WAIT_S) as client:
        return client.dbsize()


def await_room(instance: RunningInstance, megabytes: int) -> None:
    def has_settled() -> bool:
        limits = shown_limits(instance)
        return (megabytes - 1) * MB < sum(limits) <= megabytes * MB and all(
            map(int.__le__, figures(instance, "used_bytes"), limits)
        )

    wait_until(has_settled, WAIT_S, "each shard's data fit into its limit")


@pytest.mark.slow
def test_a_shard_keeps_more_than_its_share_through_every_kind_of_start(tmp_path: Path):
    with running_instance(
        workers=2, memory="48MB", log_size="1MB", ephemeral=False, data_dir=str(tmp_path), aof="no"
    ) as instance:
        keys = fill(instance, tag_of(0, 2), 32)
        assert figures(instance, "memory_bytes") == [24 * MB] * 2
        instance.wait_healed(0, instance.kill_worker(0), WAIT_S)
        assert figures(instance, "limit_bytes")[0] > 28 * MB
        instance.stop()
        assert "options_changed" not in {event["kind"] for event in read_history(instance.name)["events"]}
        # From disk; then with more workers and less memory.
        remove_objects(instance.name)
        for changes in ({}, {"workers": 3, "memory": "36MB"}):
            instance.start(**changes)
            await_room(instance, int(instance.options["memory"][:-2]))
            assert (dbsize(instance), sum(figures(instance, "evicted"))) == (keys, 0)
            instance.stop()


@pytest.mark.slow
def test_a_higher_maxmemory_is_usable_and_loans_are_returned():
    with (
        running_instance(workers=6, memory="48MB", log_size="1MB") as instance,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        assert min(figures(instance, "capacity_bytes")) >= 48 * MB
        keys = fill(instance, tag_of(1, 6), 16)
        client.config_set("maxmemory", 96 * MB)
        assert client.config_get("maxmemory") == {"maxmemory": str(96 * MB)}
        keys += fill(instance, tag_of(2, 6), 40)
        assert client.dbsize() == keys
        client.flushall()
        keys = fill(instance, tag_of(3, 6), 44)
        assert client.dbsize() == keys


@pytest.mark.slow
def test_fixed_shares_do_not_move():
    with (
        running_instance(workers=2, memory="8MB", fixed_shares=True) as instance,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        tag = tag_of(0, 2)
        for number in range(300):
            client.set(f"{tag}{number}", VALUE)
        assert figures(instance, "limit_bytes") == [4 * MB] * 2 and client.dbsize() < 210


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["allkeys-density", *scaled([], ["allkeys-lru"]), "volatile-ttl"])
def test_idle_keys_give_way_to_another_shard_s_pressure_but_a_large_key_does_not(policy: str):
    with (
        running_instance(workers=3, memory="48MB", policy=policy) as instance,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        chance = random.Random(run_seed())
        busy, idle, large = (tag_of(shard, 3) for shard in range(3))
        client.set(large, bytes(14 * MB), ex=1000)
        for number in range(750):
            client.set(f"{idle}{number}", VALUE, ex=1000)

        def has_given() -> bool:
            for _ in range(20):
                client.set(f"{busy}{chance.randrange(5000)}", VALUE, ex=1000)
            return figures(instance, "limit_bytes")[1] < 8 * MB

        wait_until(has_given, WAIT_S, "the idle shard shrinks")
        assert client.strlen(large) == 14 * MB


@pytest.mark.slow
def test_a_replica_and_its_promotion_keep_a_shard_above_its_share():
    options = {"workers": 2, "memory": "48MB"}
    with running_instance(relay_listen="tcp://127.0.0.1:0", **options) as primary:
        keys = fill(primary, tag_of(0, 2), 32)
        with running_instance(replica_of=primary.tcp, **options) as replica:
            wait_until(lambda: sum(figures(replica, "keys")) == keys, WAIT_S, "the full sync")
            await_room(replica, 48)
            primary.stop()
            preloaded.run([sys.executable, "-m", "shmcache.cli", "promote", replica.name], check=True)
            with shmcache.connect(replica.url, timeout=WAIT_S) as client:
                assert client.set(tag_of(0, 2), VALUE) and client.dbsize() == keys + 1


LOAD = """
import random, sys, time, shmcache
url, seed, *tags = sys.argv[1:]
random.seed(seed)
while True:
    try:
        with shmcache.connect(url, timeout=2) as client:
            while True:
                tag = tags[int(time.time() / 2) % len(tags)]
                key = f"{tag}{random.randrange(4000)}"
                found = client.get(key)
                assert found is None or found == key.encode() * (len(found) // len(key)), key
                if found is None:
                    client.set(key, key.encode() * (800_000 if random.random() < 0.002 else 3000))
    except shmcache.ShmcacheError:
        time.sleep(0.05)
"""


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_full_cache_stays_within_its_bound_whoever_is_killed():
    chance, tags = random.Random(0), [tag_of(shard, 4) for shard in range(4)]
    with running_instance(workers=4, memory="64MB", ephemeral=False, log_level="info") as instance:
        words = [sys.executable, "-c", LOAD, instance.url, str(run_seed()), *tags]
        load = preloaded.Popen(words)
        try:
            for victim in ["worker", "worker", "supervisor", "worker", "reader"] * scaled(1, 4):
                # A limit has just changed, so a move is probably under way.
                before = figures(instance, "limit_bytes")
                wait_until(lambda before=before: figures(instance, "limit_bytes") != before, WAIT_S, "a move")
                assert load.poll() is None
                assert taken_bytes(instance) <= 4 * taken_bytes_max(16 * MB)
                if victim == "worker":
                    shard = chance.randrange(4)
                    instance.wait_healed(shard, instance.kill_worker(shard), WAIT_S)
                elif victim == "reader":
                    load.kill()
                    load.wait()
                    load = preloaded.Popen(words)
                else:
                    instance.kill()
                    instance.start()
                time.sleep(chance.random())
        finally:
            load.kill()
            load.wait()
        wait_until(lambda: 63 * MB < sum(shown_limits(instance)) <= 64 * MB, WAIT_S, "no memory is lost")


@pytest.mark.slow
def test_used_pages_move_to_another_shard():
    with (
        running_instance(workers=2, memory="64MB", policy="noeviction") as instance,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        first, second = tag_of(0, 2), tag_of(1, 2)
        client.set(first, bytes(50 * MB))
        client.delete(first)
        assert client.set(second, bytes(50 * MB))
        assert taken_bytes(instance) <= 2 * taken_bytes_max(32 * MB)


@pytest.mark.slow
def test_a_full_instance_without_eviction_starts_from_its_append_only_file(tmp_path: Path):
    """The shards were large one after the other, but load at the same time."""
    options = {"workers": 2, "memory": "48MB", "policy": "noeviction", "aof": "everysec"}
    with running_instance(data_dir=str(tmp_path), **options) as instance:
        fill(instance, tag_of(0, 2), 40)
        with shmcache.connect(instance.url, timeout=WAIT_S) as client:
            client.delete(*client.keys())
        keys = fill(instance, tag_of(1, 2), 40)
        instance.stop()
        instance.start()
        await_room(instance, 48)
        assert dbsize(instance) == keys


@pytest.mark.slow
def test_a_stopped_worker_delays_no_other_move():
    with running_instance(workers=3, memory="48MB", worker_timeout=0) as instance:
        with stopped(instance.worker_pid(2)):
            fill(instance, tag_of(0, 3), 26)
        await_room(instance, 48)


@pytest.mark.slow
@pytest.mark.parametrize("is_slow", [False, True])
def test_a_lower_maxmemory_evicts_nothing_while_all_data_fit(is_slow: bool):
    with (
        running_instance(workers=2, memory="64MB", worker_timeout=0) as instance,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        key = tag_of(0, 2)
        client.set(key, bytes(36 * MB))
        if is_slow:
            # CONFIG SET reaches the other worker much later.
            for shard in instance.snapshot().shards:
                control.call(shard.endpoints[0], "configure", {"memory_bytes": 20 * MB}, WAIT_S)
                time.sleep(3)
        else:
            client.config_set("maxmemory", 40 * MB)
        await_room(instance, 40)
        assert client.strlen(key) == 36 * MB


@pytest.mark.slow
def test_a_promotion_evicts_nothing_before_the_limits_have_followed():
    options = {"workers": 2, "memory": "48MB", "worker_timeout": 0}
    with pair(options, options | {"workers": 3}) as (primary, replica):
        wait_caught_up(replica, WAIT_S)
        with stopped(replica.pid), shmcache.connect(primary.url, timeout=WAIT_S) as client:
            client.set("large", bytes(30 * MB))
            wait_until(lambda: sum(figures(replica, "keys")), WAIT_S, "the key arrives")
            preloaded.run([sys.executable, "-m", "shmcache.cli", "promote", replica.name], check=True)
        await_room(replica, 48)
        assert dbsize(replica) == 1


@pytest.mark.slow
def test_a_full_active_active_peer_evicts_for_a_large_value():
    with (
        mesh(2, workers=2, memory="64MB") as (small, large),
        shmcache.connect(large.url, timeout=WAIT_S) as client,
    ):
        # The writer evicts nothing, so its log frees no memory at the other peer.
        client.config_set("maxmemory", 128 * MB)
        fill(large, tag_of(1, 2), 28)
        wait_equal(small, large, seconds=WAIT_S)
        client.set(tag_of(0, 2), bytes(50 * MB))
        with shmcache.connect(small.url, timeout=WAIT_S) as reader:
            wait_until(lambda: reader.strlen(tag_of(0, 2)), WAIT_S, "the value arrives")


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("policy", ["noeviction", "allkeys-density"])
def test_the_target_of_a_slot_move_borrows(policy: str):
    with (
        etcd_cluster(1) as etcd,
        sharded_cluster(etcd, ((2,), (4,)), initial=1, failover_after="20s", policy=policy) as cluster,
    ):
        source, target = (one.primary() for one in cluster.sets.values())
        keys = fill(source, "{a}", 20)
        with shmcache.connect(source.url, timeout=WAIT_S) as client:
            client.set("{a}large", bytes(24 * MB))
        cluster.add_set("s1")
        cluster.move("0-16383", "s1")
        assert (sum(figures(target, "keys")), sum(figures(target, "evicted"))) == (keys + 1, 0)


@pytest.mark.slow
def test_large_values_of_different_times_load_from_the_append_only_file(tmp_path: Path):
    """The first shard has more records, so it still holds its value when the second one loads its own."""
    first, second = tag_of(0, 2), tag_of(1, 2)
    with running_instance(workers=2, memory="64MB", data_dir=str(tmp_path), aof="always") as instance:
        with shmcache.connect(instance.url, timeout=WAIT_S) as client:
            client.set(first, bytes(54 * MB))
            for tag in [second] * 50 + [first] * 200:
                client.mset({f"{tag}{number}": 1 for number in range(900)})
            client.delete(first)
            client.set(second, bytes(54 * MB))
        instance.stop()
        instance.start()
        await_room(instance, 64)
        with shmcache.connect(instance.url, timeout=WAIT_S) as client:
            assert client.strlen(second) == 54 * MB


@pytest.mark.slow
def test_a_start_names_the_limit_that_a_stored_value_exceeds(tmp_path: Path):
    with running_instance(workers=2, memory="32MB", data_dir=str(tmp_path), aof="always") as instance:
        with shmcache.connect(instance.url, timeout=WAIT_S) as client:
            client.set("large", bytes(29 * MB))
        instance.stop()
        with pytest.raises(AssertionError, match=r"do not fit into its limit of 16\.0 MB.*--fixed-shares"):
            instance.start(fixed_shares=True)


def test_stats_show_each_shard_s_limit_and_the_exact_total():
    """Programs divide a shard's `used_bytes` by its `memory_bytes`."""
    with (
        running_instance(workers=2, memory="8MB", log_size="1MB") as instance,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        client.set(tag_of(0, 2), bytes(5 * MB))
        shards = [stats(instance, shard) | {"ops_per_s": 0} for shard in range(2)]
    assert shards[0]["memory_bytes"] >= shards[0]["used_bytes"] > shards[0]["share_bytes"] == 4 * MB
    shards[1]["memory_bytes"] -= MB
    assert total(shards)["memory_bytes"] == 8 * MB


@pytest.mark.slow
def test_a_write_waits_for_borrowed_memory_that_is_unused_instead_of_evicting():
    with (
        running_instance(workers=3, memory="48MB") as instance,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        kept, first, second = (tag_of(shard, 3) for shard in range(3))
        client.set(kept, bytes(20 * MB))
        for key in (first, second):
            client.pipeline(transaction=False).set(key, bytes(20 * MB)).delete(key).execute()
        assert client.strlen(kept) == 20 * MB
