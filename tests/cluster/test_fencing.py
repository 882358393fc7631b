"""A primary that was paused past a failover confirms no late write, on any write path."""

import contextlib
import itertools
import threading
import time

import psutil
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import shmcache
from shmcache.errors import NotReplicated, OutcomeUnknown, ShmcacheError
from shmcache.protocol.shm.cluster import ClusterRegion, boot_us
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.replica_set import SETTLE_S, memory_of, replica_set
from tests.support.signals import stopped
from tests.support.tiers import scaled

FILLER = {f"filler:{number}": number for number in range(50)}
SLOW_SCRIPT = "for i = 1, 200000 do end return redis.call('SET', KEYS[1], 1)"


def in_pipeline(client, key, *, transaction):
    pipeline = client.pipeline(transaction=transaction).set(key, 1)
    for name, value in FILLER.items():
        pipeline.set(name, value)
    pipeline.execute()


WRITES = {
    "set": lambda client, key: client.set(key, 1),
    "pipeline": lambda client, key: in_pipeline(client, key, transaction=False),
    "transaction": lambda client, key: in_pipeline(client, key, transaction=True),
    "mset": lambda client, key: client.mset(FILLER | {key: 1}),
    "script": lambda client, key: client.eval(SLOW_SCRIPT, 1, key),
    "cross-shard script": lambda client, key: client.eval(SLOW_SCRIPT, 1 + len(FILLER), key, *FILLER),
}


def clients_of(node):
    return {
        "shm": lambda: shmcache.connect(node.url, timeout=30),
        "ack": lambda: shmcache.connect(node.url, timeout=30, ack=1, ack_timeout=20),
        "tcp": lambda: shmcache.connect(node.tcp, timeout=30),
        "resp": lambda: redis.Redis("127.0.0.1", node.options["resp"], retry=Retry(NoBackoff(), 0)),
    }


@contextlib.contextmanager
def writers(node, prefix):
    """One for each client and write. Yields, for each, the time and key of its confirmed writes."""
    done, confirmed = threading.Event(), {}

    def work(name, connect, write):
        with connect() as client:
            for number in itertools.count():
                with contextlib.suppress(ShmcacheError, redis.RedisError):
                    write(client, f"{prefix}:{name}:{number}")
                    confirmed.setdefault(name, []).append((time.monotonic(), f"{prefix}:{name}:{number}"))
                if done.is_set():
                    return

    threads = [
        threading.Thread(target=work, args=(f"{client} {kind}", connect, write))
        for client, connect in clients_of(node).items()
        for kind, write in WRITES.items()
    ]
    for thread in threads:
        thread.start()
    try:
        wait_until(lambda: len(confirmed) == len(threads), SETTLE_S, "every path has written")
        yield confirmed, done
    finally:
        done.set()
        for thread in threads:
            thread.join()


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_no_write_path_confirms_a_write_after_a_failover(etcd):
    """Only workers and agent are stopped, so earlier replies reach their clients before the failover."""
    with replica_set(etcd, (2, 3), starts=False, failover_after="3s", worker_timeout=0) as nodes:
        for node in nodes.nodes.values():
            node.options["resp"] = free_port()
        nodes.start()
        for number in range(scaled(2, 8)):
            primary, standby = nodes.settle()
            workers = [psutil.Process(pid) for pid in primary.pids_of("worker")]
            agent = psutil.Process(primary.child_pid("agent"))
            with writers(primary, number) as (confirmed, done), stopped(agent.pid):
                with stopped(*(worker.pid for worker in workers)):
                    assert nodes.primary(other_than=primary) is standby
                    taken_over = time.monotonic()
                time.sleep(0.3)
                done.set()
            late = [key for found in confirmed.values() for at, key in found if at > taken_over]
            with shmcache.connect(standby.url, timeout=30) as client:
                assert [key for key in late if not client.exists(key)] == []


@pytest.mark.slow
def test_a_pause_that_the_clock_hides_confirms_no_acknowledged_write(etcd):
    """As in a virtual machine whose clocks stood still: the lease seems to last."""
    with replica_set(etcd, (1, 2), failover_after="3s") as nodes:
        primary, standby = nodes.settle()
        epoch = memory_of(primary).state.epoch
        with stopped(primary.child_pid("agent")):
            assert nodes.primary(other_than=primary) is standby
            with contextlib.closing(ClusterRegion.take(primary.name)) as region:
                region.store_lease(epoch, boot_us() + 60_000_000)
            with shmcache.connect(primary.url, timeout=30) as client:
                assert client.set("unacknowledged", 1)
                for ack in (1, "standby"):
                    with pytest.raises((NotReplicated, OutcomeUnknown)):
                        client.with_options(ack=ack, ack_timeout=0.3).set("acknowledged", 1)
        assert nodes.settle() == [standby, primary]
        with shmcache.connect(primary.url, timeout=30) as client:
            assert client.exists("unacknowledged", "acknowledged") == 0
