"""Ten minutes without etcd, and ten on a saturated host. CLUSTER_SECONDS sets another length."""

import contextlib
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import shmcache
from tests.support.etcd import etcd_cluster
from tests.support.instance import wait_until
from tests.support.replica_set import memory_of, replica_set
from tests.support.tiers import scaled

SECONDS = float(os.environ.get("CLUSTER_SECONDS", scaled(5, 600)))
pytestmark = [pytest.mark.slow, pytest.mark.timeout(SECONDS + 600)]


@pytest.fixture
def cluster():
    """Default options. Afterwards the first primary must still lead."""
    with etcd_cluster(3) as etcd:
        etcd.wait_ready()
        with replica_set(etcd) as nodes:
            primary = nodes.settle()[0]
            epoch = memory_of(primary).state.epoch
            yield etcd, nodes
            assert {memory_of(node).state.epoch for node in nodes.running()} == {epoch}


def write_at_every_node(nodes, batch, pause_s):
    """Any failed write fails the test, and the counter shows a lost or repeated one."""
    until = time.monotonic() + SECONDS

    def write(node):
        calls, slowest = 0, 0.0
        with shmcache.connect(node.url) as client:
            while (began := time.monotonic()) < until:
                pipeline = client.pipeline(transaction=False)
                for number in range(batch):
                    pipeline.set(f"key:{(calls * batch + number) % 50_000}", bytes(100))
                pipeline.incr("count").execute()
                calls, slowest = calls + 1, max(slowest, time.monotonic() - began)
                time.sleep(pause_s)
        return calls, slowest

    with ThreadPoolExecutor() as pool:
        calls, slowest = zip(*pool.map(write, nodes.running()), strict=True)
    with shmcache.connect(nodes.primary().url) as client:
        assert int(client.get("count")) == sum(calls)
    print(f"{sum(calls) * (batch + 1)} writes in {SECONDS:g} s; the slowest call took {max(slowest):.3f} s")


def test_no_write_fails_while_etcd_is_down(cluster):
    etcd, nodes = cluster
    etcd.kill()
    write_at_every_node(nodes, 1, scaled(0.05, 0.01))
    wait_until(
        lambda: all(memory_of(node).etcd_error for node in nodes.running()), what="etcd to count as lost"
    )


@pytest.mark.long("endurance: it saturates the host, which would disturb the tests beside it")
def test_a_saturated_host_causes_no_failover(cluster):
    _, nodes = cluster
    with contextlib.ExitStack() as stack:
        for _ in range(2 * len(os.sched_getaffinity(0))):
            stack.callback(
                stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"])).kill
            )
        write_at_every_node(nodes, 100, 0)
