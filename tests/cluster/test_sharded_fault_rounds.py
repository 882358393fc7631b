"""Seeded rounds of faults in a cluster of two replica sets, judged by the history checker."""

import contextlib
import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from redis.backoff import NoBackoff
from redis.retry import Retry

import shmcache
from tests.cluster.applications import frozen
from tests.cluster.redis_port import fail_over
from tests.cluster.sharded_rounds import (
    CONSTANTS,
    FAILOVER_S,
    RedisApplication,
    Rounds,
    SetApplication,
    rounds_of,
)
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S


def host_dies(nodes, pick):
    """The primary returns empty, before or after the failover. Once it is ready, local reads must hit."""
    nodes.kill_host(node := nodes.primary())
    time.sleep(FAILOVER_S * pick.choice([0, 1, 1.5]))
    node.start()
    with shmcache.connect(node.url, timeout=SETTLE_S) as client:
        misses = client.mget(list(CONSTANTS)).count(None)
    assert not misses or "not ready" in node.ready_line, f"{misses} false misses after: {node.ready_line}"


def host_pauses(nodes, pick):
    with frozen(nodes.primary()):
        time.sleep(FAILOVER_S * pick.choice([0.9, 1.1, 1.5, 2]))


def worker_dies(nodes, pick):
    node = pick.choices(nodes.settle(), [3, 1])[0]
    shard = pick.randrange(node.options["workers"])
    node.wait_healed(shard, node.kill_worker(shard), SETTLE_S)


def gateway_dies(nodes, pick):
    primary = nodes.primary()
    os.kill(wait_until(lambda: primary.child_pid("gateway"), SETTLE_S, "a gateway"), signal.SIGKILL)


def planned_failover(nodes, pick):
    fail_over(nodes)


ROUNDS = int(os.environ.get("CLUSTER_ROUNDS", 4))
FAULTS = (host_dies, host_pauses, worker_dies, gateway_dies, planned_failover)


class FaultRounds(Rounds):
    def run(self, number):
        """Every third round has a fault in both sets."""
        sets = self.cluster.sets
        names = list(sets) if number % 3 == 2 else [self.pick.choice(list(sets))]
        faults = {name: self.draw(FAULTS) for name in names}
        self.story = f"round {number} at {time.time():.3f}: {[(n, f.__name__) for n, f in faults.items()]}"
        epochs = self._epochs()
        with contextlib.ExitStack() as stack:
            applications = list(self._applications(number, stack))
            with self._load(applications, number), ThreadPoolExecutor(len(faults)) as pool:
                for fault in [
                    pool.submit(fault, sets[name], random.Random(self.pick.random()))
                    for name, fault in faults.items()
                ]:
                    fault.result()
        for one in applications:
            if one.target and one.target not in faults:
                assert not one.results.errors, f"{one.way}, {one.target} had no fault: {one.results.errors}"
                self.counts["calls to a set without a fault"] += one.results.counts["calls"]
        failovers = self._epochs() - epochs
        assert set(failovers) <= set(faults), f"a set without a fault failed over: {failovers}"
        self.counts.update(
            [fault.__name__ for fault in faults.values()], rounds=1, failovers=failovers.total()
        )

    def _applications(self, number, stack):
        """For each set and for all: a client on one node of each set, one over TCP, and a Redis client."""
        local = [self.pick.choice(list(one.nodes)) for one in self.cluster.sets.values()]
        for target in (*self.cluster.sets, None):
            common = target, self.cluster, self.folder, number
            for way in (*local, "tcp"):
                yield SetApplication(way, self._client(way), *common)
            # With retries, redis-py itself would repeat increments.
            client = stack.enter_context(self._redis(retry=Retry(NoBackoff(), 0)))
            yield RedisApplication("redis", client, *common)


@pytest.mark.alone  # The set without a fault must keep its lease.
@pytest.mark.timeout(240 + ROUNDS * 90)
def test_random_rounds(etcd, tmp_path):
    """CLUSTER_ROUNDS sets the length. Four rounds have every kind of fault."""
    with rounds_of(FaultRounds, etcd, tmp_path) as rounds:
        for number in range(ROUNDS):
            rounds.run(number)
    assert rounds.counts["failovers"]
