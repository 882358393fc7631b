"""Figures of real instances: what operators read, over the death of workers."""

import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest
import redis

import shmcache
from tests.replication.pairs import pair, wait_equal
from tests.support.instance import RunningInstance, running_instance, wait_until
from tests.support.wire import wire


@pytest.fixture(scope="module")
def instance() -> Iterator[RunningInstance]:
    with running_instance(workers=1, memory="64MB", resp="127.0.0.1:0") as running:
        yield running


def stats(instance: RunningInstance) -> dict[str, Any]:
    with wire(instance.snapshot().shards[0].endpoints[0]) as connection:
        return connection.control("stats")  # type: ignore[no-any-return]


def test_no_counter_falls_when_workers_are_killed(instance: RunningInstance):
    """Under load, also after CONFIG RESETSTAT."""
    names = ("hits", "misses", "local_hits", "local_misses", "expired", "evicted", "commands", "batches", "errors", "busy_ns")
    done = threading.Event()

    def load() -> None:
        with shmcache.connect(instance.url, timeout=30) as client:
            while not done.is_set():
                client.set("k", "v", px=1)
                client.get("k")

    loader = threading.Thread(target=load)
    loader.start()
    try:
        with redis.Redis(port=instance.resp_port) as client:
            before = stats(instance)
            client.config_resetstat()
            for _ in range(4):
                instance.wait_healed(0, instance.kill_worker())
                after = stats(instance)
                assert {name: (before[name], after[name]) for name in names if after[name] < before[name]} == {}
                assert after["latencies"]["write"]["count"] >= before["latencies"]["write"]["count"]
                info = client.info("stats")
                assert {name: value for name, value in info.items() if isinstance(value, int) and value < 0} == {}
                before = after
    finally:
        done.set()
        loader.join()


def test_keyspace_tells_keys_with_a_deadline(instance: RunningInstance):
    with redis.Redis(port=instance.resp_port) as client:
        client.flushall()
        client.set("a", "v", ex=100)
        client.set("b", "v")
        found = client.info("keyspace")["db0"]
        assert (found["keys"], found["expires"]) == (2, 1)


def test_an_idle_worker_is_not_busy(instance: RunningInstance):
    """It looks for work all the time, which is no work."""

    def is_mostly_idle() -> bool:
        before = stats(instance)
        time.sleep(0.5)
        return stats(instance)["busy_ns"] - before["busy_ns"] < 250_000_000

    # A worker that is preempted while it answers counts that time as busy.
    wait_until(is_mostly_idle)


@pytest.mark.slow
def test_info_tells_how_far_a_replica_is():
    """Its offset, lag and state are those that the relay knows."""
    with pair({"resp": "127.0.0.1:0"}, {"resp": "127.0.0.1:0"}) as (primary, replica), redis.Redis(port=primary.resp_port) as client:
        client.set("k", "v")
        wait_equal(primary, replica)

        def caught_up() -> Any:
            info = client.info("replication")
            row = info["slave0"]
            return row["state"] == "online" and row["offset"] == info["master_repl_offset"] > 0 and row["lag"] == 0 and info["connected_slaves"] == 1

        wait_until(caught_up, 10, "the replica has all")
        with redis.Redis(port=replica.resp_port) as other:
            info = other.info("replication")
            assert (info["role"], info["master_link_status"]) == ("slave", "up")
            assert info["slave_repl_offset"] > 0
        replica.stop()
        client.set("k", "w")
        wait_until(lambda: client.info("replication")["slave0"]["lag"] >= 1, 10, "the lag grows")
        info = wait_until(lambda: (i := client.info("replication"))["connected_slaves"] == 0 and i, 10, "it counts as gone")
        assert info["slave0"]["state"] == "disconnected"
        assert info["slave0"]["offset"] < info["master_repl_offset"]


@pytest.mark.slow
def test_a_successor_tells_its_own_start():
    with running_instance() as own:
        killed_ms = time.time_ns() // 1_000_000
        own.wait_healed(0, own.kill_worker(0))
        with wire(own.snapshot().shards[0].endpoints[0]) as connection:
            assert connection.control("stats")["worker"]["started_ms"] >= killed_ms
