"""Seeded rounds of faults in a cluster of two replica sets, judged by the history checker."""

import contextlib
import os
import random
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import numpy as np
import pytest
import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode
from redis.retry import Retry

import shmcache
from tests.cluster.applications import frozen
from tests.cluster.clients import ACCOUNTS, Application
from tests.cluster.redis_port import fail_over
from tests.replication.pairs import digests, wait_equal
from tests.support import history
from tests.support.history_checks import assert_correct
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.replica_set import SETTLE_S, memory_of
from tests.support.sharded import sharded_cluster

FAILOVER_S = 2
TIMEOUT_S = 3 * FAILOVER_S
CONSTANTS = {f"constant{number}": b"%d" % number for number in range(2000)}
"""Written before the first round, so every miss of them is false."""
ROUTING_ERRORS = {"WrongSet", "CrossSlot", "ClusterCrossSlotError"}
INCREMENT_ALL = (
    "local all = {} for at, key in ipairs(KEYS) do all[at] = redis.call('INCR', key) end return all"
)


class SetApplication(Application):
    """Uses the keys of one set, or with `target=None` only MSET and MGET over all sets."""

    def __init__(self, way, client, target, cluster, folder, number):
        super().__init__(f"{way}-{target or 'all'}", None, folder, number)
        self.way, self.target, self._acked = way, target, client
        names = [target] if target else cluster.sets
        self.written = [cluster.key_in(name, f"{self.key}.") for name in names]
        self._constants = [cluster.key_in(name, "constant") for name in names]
        self._acknowledged = 0
        self.key, self.counter, self.accounts = self.written[0], None, []
        if target:
            self.counter = cluster.key_in(target, f"{self._prefix}counter")
            self.accounts = self._accounts(cluster)

    def _accounts(self, cluster):
        """They span slots, and so shards."""
        return [cluster.key_in(self.target, f"{self._prefix}account{at}.") for at in range(ACCOUNTS)]

    @contextlib.contextmanager
    def _steps(self):
        own = (self._write, self._count, self._transact, self._run_script, self._read) if self.target else ()
        yield *own, self._write_many, self._read_many

    def _write(self, number):
        super()._write(number)
        self._acknowledged = number

    def _transact(self, number):
        """The history has a transaction as an increment of its first account."""
        with self._recorder.operation("incr", self.accounts[0], session=self._name, ack=1) as call:
            self._transfer(number)
            call.ok(self.results.transfers[-1])

    def _run_script(self, number):
        with self._recorder.operation("incr", self.accounts[0], session=self._name, ack=1) as call:
            results = self._acked.eval(INCREMENT_ALL, ACCOUNTS, *self.accounts)
            assert len(set(results)) == 1, f"a script met part of a transaction: {results}"
            call.ok(results[0])

    def _write_many(self, number):
        with contextlib.ExitStack() as stack:
            calls = [
                stack.enter_context(
                    self._recorder.operation("write", key, session=self._name, value=number, ack=1)
                )
                for key in self.written
            ]
            self._mset({key: history.versioned(key, number) for key in self.written})
            for call in calls:
                call.ok()
        self._acknowledged = number

    def _read_many(self, number):
        """Both nodes of a set have each acknowledged write, so no read may be older."""
        keys = [*self.written, *self._constants]
        found = dict(zip(keys, self._mget(keys), strict=True))
        assert all(found[key] == CONSTANTS[key] for key in self._constants), f"{self._name} missed: {found}"
        for key in self.written:
            version = history.version_of(key, found[key]) or 0
            assert self._acknowledged <= version < number, f"{key}: {version} after {self._acknowledged}"

    def _mset(self, values):
        self._acked.mset(values)

    def _mget(self, keys):
        return self._acked.mget(keys)


class RedisApplication(SetApplication):
    ERRORS = (redis.RedisError, redis.exceptions.RedisClusterException)

    def _accounts(self, cluster):
        return [f"{{{self.counter}}}account{at}" for at in range(ACCOUNTS)]

    def _mset(self, values):
        self._acked.mset_nonatomic(values)

    def _mget(self, keys):
        return self._acked.mget_nonatomic(keys)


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


FAULTS = (host_dies, host_pauses, worker_dies, gateway_dies, planned_failover)


class Rounds:
    """The native clients last as long as their hosts, and the applications of all sets share them."""

    def __init__(self, cluster, seed, folder, stack):
        self.cluster, self.pick, self.folder, self._stack = cluster, random.Random(seed), folder, stack
        self.counts, self.story, self._deck = Counter(), "", []
        self._nodes = {name: node for one in cluster.sets.values() for name, node in one.nodes.items()}
        self._hosts = {}
        """The supervisor that each node had when its local client connected."""
        self.clients = {"tcp": self._connect(cluster.running()[0].tcp)}
        self.clients["tcp"].mset(CONSTANTS)

    def _connect(self, url):
        return self._stack.enter_context(shmcache.connect(url, timeout=TIMEOUT_S))

    def _has_died(self, way):
        return way in self._nodes and self._nodes[way].process is not self._hosts.get(way)

    def run(self, number):
        """Every third round has a fault in both sets."""
        sets = self.cluster.sets
        names = list(sets) if number % 3 == 2 else [self.pick.choice(list(sets))]
        faults = {name: self._draw() for name in names}
        self.story = f"round {number} at {time.time():.3f}: {[(n, f.__name__) for n, f in faults.items()]}"
        epochs, done = self._epochs(), threading.Event()
        with contextlib.ExitStack() as stack:
            applications = list(self._applications(number, stack))
            pool = stack.enter_context(ThreadPoolExecutor(len(applications) + len(faults)))
            stack.callback(done.set)
            running = {
                one: pool.submit(
                    one.run, lambda seconds, way=one.way: done.wait(seconds) or self._has_died(way)
                )
                for one in applications
            }
            self._wait_progress(running)
            for fault in [
                pool.submit(fault, sets[name], random.Random(self.pick.random()))
                for name, fault in faults.items()
            ]:
                fault.result()
            self.cluster.settle()
            self._wait_progress(running)
        for future in running.values():
            future.result()
        self.cluster.settle()
        self._check_nodes()
        self._check_history(applications, number)
        for one in applications:
            assert not ROUTING_ERRORS & set(one.results.counts), one.results.errors
            if one.target and one.target not in faults:
                assert not one.results.errors, f"{one.way}, {one.target} had no fault: {one.results.errors}"
                self.counts["calls to a set without a fault"] += one.results.counts["calls"]
            self.counts.update(one.results.counts)
        failovers = self._epochs() - epochs
        assert set(failovers) <= set(faults), f"a set without a fault failed over: {failovers}"
        self.counts.update(
            [fault.__name__ for fault in faults.values()], rounds=1, failovers=failovers.total()
        )

    def _draw(self):
        """Each fault occurs once before any occurs again."""
        self._deck = self._deck or self.pick.sample(FAULTS, len(FAULTS))
        return self._deck.pop()

    def _epochs(self):
        return Counter(
            {name: memory_of(one.primary()).state.epoch for name, one in self.cluster.sets.items()}
        )

    def _applications(self, number, stack):
        """For each set and for all: a client on one node of each set, one over TCP, and a Redis client."""
        local = [self.pick.choice(list(one.nodes)) for one in self.cluster.sets.values()]
        for way in filter(self._has_died, local):
            self.clients[way], self._hosts[way] = (
                self._connect(self._nodes[way].url),
                self._nodes[way].process,
            )
        for target in (*self.cluster.sets, None):
            common = target, self.cluster, self.folder, number
            for way in (*local, "tcp"):
                yield SetApplication(way, self.clients[way], *common)
            # With retries, redis-py itself would repeat increments.
            client = redis.RedisCluster(
                startup_nodes=[ClusterNode("127.0.0.1", node.resp_port) for node in self.cluster.running()],
                socket_timeout=TIMEOUT_S,
                retry=Retry(NoBackoff(), 0),
            )
            yield RedisApplication("redis", stack.enter_context(client), *common)

    def _wait_progress(self, running):
        """Until each application that still runs has made as many successful calls as two turns have."""
        goals = {one: one.results.counts["calls"] + 14 for one in running}

        def has_progressed(one):
            return running[one].done() or one.results.faults or one.results.counts["calls"] >= goals[one]

        for one in running:
            wait_until(partial(has_progressed, one), SETTLE_S, f"calls of {one.way} to {one.target}")

    def _check_nodes(self):
        for name, one in self.cluster.sets.items():
            wait_equal(*one.running(), seconds=SETTLE_S)
            slots = np.flatnonzero(np.frombuffer(digests(one.primary()), np.uint64))
            assert {self.cluster.owners.by_slot[slot] for slot in slots} == {name}, f"{name} has foreign keys"

    def _check_history(self, applications, number):
        client, final = self.clients["tcp"], {}
        for one in applications:
            assert not one.results.faults, one.results.faults[0]
            final |= {key: history.version_of(key, client.get(key)) for key in one.written}
            if one.target:
                balances = client.mget(one.accounts)
                assert len(set(balances)) == 1, f"a transaction is applied in part: {balances}"
                final |= {key: int(client.get(key) or 0) for key in (one.counter, one.accounts[0])}
        assert_correct(history.load(self.folder.glob(f"r{number}.*")), final)
        assert client.mget(list(CONSTANTS)) == list(CONSTANTS.values())


@pytest.mark.long
@pytest.mark.timeout(36_000)
def test_random_rounds(etcd, tmp_path):
    """CLUSTER_SEED repeats a run; CLUSTER_ROUNDS sets its length. Four rounds have every kind of fault."""
    seed = int(os.environ.get("CLUSTER_SEED", random.randrange(1 << 32)))
    options = {"failover_after": f"{FAILOVER_S}s", "ack": 1, "ack_timeout": 3000, "resp_cluster": True}
    with (
        sharded_cluster(etcd, ((2, 1), (1, 3)), starts=False, **options) as cluster,
        contextlib.ExitStack() as stack,
    ):
        nodes = {name: node for one in cluster.sets.values() for name, node in one.nodes.items()}
        for node in nodes.values():
            node.options["resp"] = f"127.0.0.1:{free_port()}"
        cluster.start()
        cluster.settle()
        rounds = Rounds(cluster, seed, tmp_path, stack)
        try:
            for number in range(int(os.environ.get("CLUSTER_ROUNDS", 4))):
                rounds.run(number)
        except Exception as error:
            for name, node in nodes.items():
                (tmp_path / f"{name}.log").write_text(node.log())
            error.add_note(f"seed {seed}, {rounds.story}; the whole logs are in {tmp_path}")
            raise
        finally:
            print(f"seed {seed}: {dict(rounds.counts)}")
    assert rounds.counts["failovers"]
