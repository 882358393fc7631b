"""With `ack`, a planned restart of either side of a pair or replica set loses no popped element."""

import contextlib
import itertools
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

import shmcache
from cli.replication import relay_call
from shmcache.errors import NotReplicated, Unavailable
from tests.cluster.conftest import etcd as etcd
from tests.replication.pairs import pair, relay_pid, replica, status
from tests.server.test_rolling import restart
from tests.support.etcd import EtcdCluster
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.replica_set import replica_set
from tests.support.signals import stopped
from tests.support.tiers import scaled
from tests.support.wire import wire

pytestmark = pytest.mark.slow
POP = "return redis.call('LPOP', KEYS[1])"
POPS = {
    "LPOP": lambda client, key: client.lpop(key),
    "BLPOP": lambda client, key: (client.blpop([key, "other", "third"], 1) or [None])[-1],
    "EVAL": lambda client, key: client.eval(POP, 1, key),
}


def options(**more):
    return {"ack": "1", "workers": 2, "ephemeral": False, "resp": f"127.0.0.1:{free_port()}"} | more


def connect(instance, way):
    if way == "resp":
        return redis.Redis(port=instance.resp_port, socket_timeout=60, retry=Retry(NoBackoff(), 0))
    return shmcache.connect(getattr(instance, way), timeout=60)


@contextlib.contextmanager
def consumers(instance):
    """Each kind of client takes jobs with each command. At the end, no job that left a queue is missing."""
    ways = itertools.product(("resp", "url", "tcp"), POPS)
    clients = {f"{way} {pop}": connect(instance, way) for way, pop in ways}
    taken, errors, done = {key: [] for key in clients}, set(), threading.Event()

    def consume(key):
        with clients[key] as client:
            while not done.wait(scaled(0.03, 0.001)):
                try:
                    taken[key] += filter(None, [POPS[key.split()[1]](client, key)])
                except (shmcache.ShmcacheError, redis.RedisError) as error:
                    errors.add(f"{key}: {error!r}")

    def await_progress():
        before = {key: len(jobs) for key, jobs in taken.items()}
        wait_until(lambda: all(len(taken[key]) > before[key] + 2 for key in taken), 60, "all consume")

    jobs = scaled(4000, 50_000)
    with shmcache.connect(instance.url, ack=1, ack_timeout=60, timeout=60) as producer:
        for key in clients:
            producer.rpush(key, *range(jobs))
    with ThreadPoolExecutor(len(clients)) as pool:
        running = [pool.submit(consume, key) for key in clients]
        try:
            await_progress()
            yield await_progress
        finally:
            done.set()
    assert not any(one.result() for one in running)
    with shmcache.connect(instance.url) as reader:
        lost = {key: jobs - reader.llen(key) - len(taken[key]) for key in clients}
    assert not any(lost.values()), (lost, errors)


@pytest.mark.parametrize("side", ["primary", "replica"])
@pytest.mark.parametrize("kind", ["rolling", "stop"])
def test_no_job_is_lost(side, kind):
    first, second = options(ack_timeout=scaled(3000, 1000)), {"workers": scaled(1, 3), "ephemeral": False}
    with (
        pair(first, second) as (one, two),
        consumers(one) as await_progress,
    ):
        instance = one if side == "primary" else two
        if kind == "rolling":
            assert restart(instance, "--rolling").returncode == 0
        else:
            assert instance.stop() == 0
            instance.start()
        await_progress()
        # A quick restart loses nothing even without a pause. A replica's workers and relay have one each.
        assert one.log().count("planned restart") > ((side, kind) == ("replica", "rolling"))


@pytest.mark.parametrize("side", ["primary", "standby"])
def test_a_rolling_restart_of_a_cluster_node_pauses_pops(etcd: EtcdCluster, side: str) -> None:
    with replica_set(etcd, (1, 1), ack="1", ack_timeout=50_000, failover_after="6s") as nodes:
        primary, standby = nodes.settle()
        with connect(primary, "url") as client:
            client.rpush("jobs", "job")
            assert restart(primary if side == "primary" else standby, "--rolling").returncode == 0
            assert "planned restart" in primary.log()
            assert client.lpop("jobs") == b"job"


def test_while_the_only_standby_is_stopped_pops_are_not_executed(etcd: EtcdCluster) -> None:
    with replica_set(etcd, (1, 1), failover_after="6s") as nodes:
        primary, standby = nodes.settle()
        with connect(primary, "url") as client, shmcache.connect(primary.url, ack=1, timeout=0.3) as hasty:
            client.rpush("jobs", "first", "job")
            with ThreadPoolExecutor(2) as pool, stopped(standby.worker_pid()):
                popped = pool.submit(client.with_options(ack=1, ack_timeout=15).lpop, "jobs")
                wait_until(lambda: client.llen("jobs") == 1, 30, "the pop waits for the standby")
                stop = pool.submit(standby.stop)
                wait_until(lambda: "planned restart" in primary.log(), 5, "the standby's notice came in time")
                # Longer than the primary needs to drop a standby that declines.
                time.sleep(2.5)
            assert (popped.result(), stop.result()) == (b"first", 0)
            with pytest.raises(shmcache.ShmcacheError):
                hasty.lpop("jobs")
            assert client.with_options(ack="standby", ack_timeout=50).rpush("jobs", "next") == 2
            standby.start()
            assert client.with_options(ack=1, ack_timeout=50).lpop("jobs") == b"job"


def test_while_the_replica_is_stopped_writes_that_need_it_are_not_executed():
    with (
        pair({"workers": 1}) as (one, two),
        shmcache.connect(one.url, timeout=60) as plain,
        shmcache.connect(one.url, ack=1, timeout=0.3) as hasty,
        shmcache.connect(one.url, ack=1, ack_timeout=50, timeout=60) as patient,
        ThreadPoolExecutor(1) as pool,
    ):
        plain.rpush("jobs", "job")
        blocked = pool.submit(patient.blpop, ["later"], 30)
        with wire(one.snapshot().shards[0].endpoints[0], 60_000) as worker:
            wait_until(lambda: worker.control("stats")["blocked_commands"])
        two.stop()
        caught = "return redis.pcall('LPOP', KEYS[1])"
        for pop in (lambda: hasty.lpop("jobs"), lambda: hasty.eval(caught, 1, "jobs")):
            with pytest.raises(Unavailable, match="not executed"):
                pop()
        plain.rpush("later", "job")
        lengths = patient.pipeline(transaction=True).llen("jobs").eval("return 1", 0).llen("later")
        assert lengths.execute() == [1, 1, 1]
        with replica(one):
            assert blocked.result(60) == (b"later", b"job")


def test_a_replica_that_is_not_needed_or_is_forgotten_delays_nothing():
    with pair() as (one, two), shmcache.connect(one.url, ack=1, ack_timeout=50, timeout=60) as client:
        with replica(one):
            two.stop()
            assert client.set("k", "v")
        with connect(one, "url") as admin:
            for row in status(one)["replicas"]:
                relay_call(one.name, "forget", {"replica": row["replica"]})
            with pytest.raises(NotReplicated):
                admin.with_options(ack=1, ack_timeout=0.01).set("k", "w")


# A router waits only for 2 s, which a busy machine may miss.
@pytest.mark.parametrize("way", scaled(["resp", "url"], ["resp", "url", "tcp"]))
def test_a_stop_delivers_the_held_replies(way):
    with (
        pair(options(ack_timeout=50_000)) as (one, two),
        connect(one, way) as client,
        connect(one, "url") as reader,
        ThreadPoolExecutor(1) as pool,
    ):
        client.rpush("jobs", "job")
        with stopped(relay_pid(two)):
            popped = pool.submit(client.lpop, "jobs")
            wait_until(lambda: not reader.exists("jobs"))
            one.process.send_signal(signal.SIGTERM)
            wait_until(lambda: one.snapshot().state == "stopping")
            with pytest.raises(TimeoutError):
                popped.result(2.5 if way == "url" else 0.8)
        assert popped.result(60) == b"job"
