"""Memory moves between the shards of real instances."""

import contextlib
import itertools
import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import shmcache
from shmcache._engine import key_slot, taken_bytes_max
from shmcache.errors import OutOfMemory
from shmcache.observation.history import read_history
from shmcache.observation.vitals import read_vitals
from shmcache.protocol.slot_table import SlotTable
from shmcache.server.supervisor.regions import list_objects
from tests.support.instance import RunningInstance, remove_objects, running_instance, wait_until

MB = 1 << 20
VALUE = bytes(20_000)
WAIT_S = 60


def tag_of(shard: int, shards: int) -> str:
    tags = (f"{{{number}}}" for number in itertools.count())
    return next(tag for tag in tags if SlotTable(shards).shard_of(key_slot(tag)) == shard)


def figures(instance: RunningInstance, name: str) -> list[int]:
    return [shard[name] for shard in read_vitals(instance.name, instance.options["workers"]).shards]


def fill(instance: RunningInstance, tag: str, megabytes: int) -> int:
    """Write no faster than memory moves, and return the number of keys."""
    shard = SlotTable(instance.options["workers"]).shard_of(key_slot(tag))
    with shmcache.connect(instance.url, timeout=WAIT_S) as client:
        for batch in range(2 * megabytes):
            wait_until(
                lambda: (
                    figures(instance, "limit_bytes")[shard]
                    > figures(instance, "used_bytes")[shard] + MB * 0.6
                ),
                WAIT_S,
                "room",
            )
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
        limits = figures(instance, "limit_bytes")
        return (megabytes - 1) * MB < sum(limits) <= megabytes * MB and all(
            map(int.__le__, figures(instance, "used_bytes"), limits)
        )

    wait_until(has_settled, WAIT_S, "each shard's data fit into its limit")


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


def test_limits_scale_with_maxmemory_and_loans_are_returned():
    with (
        running_instance(workers=6, memory="48MB", log_size="1MB") as instance,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        assert min(figures(instance, "capacity_bytes")) >= 48 * MB
        keys = fill(instance, tag_of(1, 6), 16)
        client.config_set("maxmemory", 96 * MB)
        assert client.config_get("maxmemory") == {"maxmemory": str(96 * MB)}
        assert figures(instance, "limit_bytes")[1] > 28 * MB and client.dbsize() == keys
        client.flushall()
        wait_until(lambda: figures(instance, "limit_bytes") == [16 * MB] * 6, WAIT_S, "equal limits")


@pytest.mark.long
def test_fixed_shares_do_not_move():
    with (
        running_instance(workers=2, memory="8MB", fixed_shares=True) as instance,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        tag = tag_of(0, 2)
        for number in range(300):
            client.set(f"{tag}{number}", VALUE)
        assert figures(instance, "limit_bytes") == [4 * MB] * 2 and client.dbsize() < 210


@pytest.mark.long
@pytest.mark.parametrize("policy", ["allkeys-density", "allkeys-lru", "volatile-ttl"])
def test_idle_keys_give_way_to_another_shard_s_pressure_but_a_large_key_does_not(policy: str):
    with (
        running_instance(workers=3, memory="48MB", policy=policy) as instance,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        busy, idle, large = (tag_of(shard, 3) for shard in range(3))
        client.set(large, bytes(14 * MB), ex=1000)
        for number in range(750):
            client.set(f"{idle}{number}", VALUE, ex=1000)

        def has_given() -> bool:
            for _ in range(20):
                client.set(f"{busy}{random.randrange(5000)}", VALUE, ex=1000)
            return figures(instance, "limit_bytes")[1] < 8 * MB

        wait_until(has_given, WAIT_S, "the idle shard shrinks")
        assert client.strlen(large) == 14 * MB


@pytest.mark.long
def test_a_replica_and_its_promotion_keep_a_shard_above_its_share():
    options = {"workers": 2, "memory": "48MB"}
    with running_instance(relay_listen="tcp://127.0.0.1:0", **options) as primary:
        keys = fill(primary, tag_of(0, 2), 32)
        with running_instance(replica_of=primary.tcp, **options) as replica:
            wait_until(lambda: sum(figures(replica, "keys")) == keys, WAIT_S, "the full sync")
            await_room(replica, 48)
            primary.stop()
            subprocess.run([sys.executable, "-m", "shmcache.cli", "promote", replica.name], check=True)
            with shmcache.connect(replica.url, timeout=WAIT_S) as client:
                assert client.set(tag_of(0, 2), VALUE) and client.dbsize() == keys + 1


LOAD = """
import random, sys, time, shmcache
url, *tags = sys.argv[1:]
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


@contextlib.contextmanager
def sampled_limits(instance: RunningInstance) -> Iterator[set[tuple[int, ...]]]:
    """All that are seen. Two equal readings in a row are one state, though the shards are read one by one."""
    seen, is_over = set(), threading.Event()

    def sample() -> None:
        while not is_over.wait(0.001):
            if (limits := figures(instance, "limit_bytes")) == figures(instance, "limit_bytes"):
                seen.add(tuple(limits))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield seen
    finally:
        is_over.set()
        thread.join()


@pytest.mark.long
@pytest.mark.timeout(300)
def test_the_limits_never_exceed_the_memory_whoever_is_killed():
    chance, tags = random.Random(0), [tag_of(shard, 4) for shard in range(4)]
    with (
        running_instance(workers=4, memory="64MB", ephemeral=False, log_level="info") as instance,
        sampled_limits(instance) as seen,
    ):
        words = [sys.executable, "-c", LOAD, instance.url, *tags]
        load = subprocess.Popen(words)
        try:
            for victim in ["worker", "worker", "supervisor", "worker", "reader"] * 4:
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
                    load = subprocess.Popen(words)
                else:
                    instance.kill()
                    instance.start()
                time.sleep(chance.random())
        finally:
            load.kill()
            load.wait()
        wait_until(lambda: sum(figures(instance, "limit_bytes")) == 64 * MB, WAIT_S, "no memory is lost")
    assert len(seen) > 20 and max(map(sum, seen)) <= 64 * MB


@pytest.mark.long
@pytest.mark.parametrize("layout", [1, 2])
def test_used_pages_move_only_if_they_can_be_returned(layout: int):
    """Layout 1 has no holes, like a shard with a client of an earlier release."""
    with (
        running_instance(workers=2, memory="64MB", policy="noeviction", layout=layout) as instance,
        shmcache.connect(instance.url, timeout=WAIT_S) as client,
    ):
        first, second = tag_of(0, 2), tag_of(1, 2)
        client.set(first, bytes(50 * MB))
        client.delete(first)
        if layout == 1:
            with pytest.raises(OutOfMemory, match="cannot return"):
                client.set(second, bytes(50 * MB))
        else:
            assert client.set(second, bytes(50 * MB))
        assert taken_bytes(instance) <= 2 * taken_bytes_max(32 * MB)


@pytest.mark.long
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


@pytest.mark.long
def test_a_stopped_worker_delays_no_other_move():
    with running_instance(workers=3, memory="48MB", worker_timeout=0) as instance:
        stopped = instance.worker_pid(2)
        os.kill(stopped, signal.SIGSTOP)
        try:
            fill(instance, tag_of(0, 3), 26)
        finally:
            os.kill(stopped, signal.SIGCONT)
        await_room(instance, 48)
