"""Clients of a cluster of several replica sets during a round of faults, and what must hold after it."""

import contextlib
import os
import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import numpy as np
import redis
from redis.cluster import ClusterNode

import shmcache
from tests.cluster.clients import ACCOUNTS, Application
from tests.replication.pairs import digests, wait_equal
from tests.support import history
from tests.support.history_checks import assert_correct
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.replica_set import SETTLE_S, memory_of
from tests.support.seeds import run_seed
from tests.support.sharded import sharded_cluster

FAILOVER_S = 2
CONSTANTS = {f"constant{number}": b"%d" % number for number in range(2000)}
"""Written before the first round, so every miss of them is false."""
ROUTING_ERRORS = {"WrongSet", "CrossSlot", "ClusterCrossSlotError"}
INCREMENT_ALL = (
    "local all = {} for at, key in ipairs(KEYS) do all[at] = redis.call('INCR', key) end return all"
)
APPEND_TO_ALL = """
    local name = redis.call('LLEN', KEYS[1]) .. string.rep('.', 100)
    redis.call('RPUSH', KEYS[1], name)
    redis.call('HSET', KEYS[2], name, 1)
    redis.call('SADD', KEYS[3], name)
    redis.call('ZADD', KEYS[4], 1, name)
    redis.call('XADD', KEYS[5], '*', 'name', name)
    local sizes = {}
    for at, size in ipairs({'LLEN', 'HLEN', 'SCARD', 'ZCARD', 'XLEN'}) do
        redis.call('EXPIRE', KEYS[at], 100000, 'NX')
        sizes[at] = redis.call(size, KEYS[at])
    end
    return sizes
"""
SIZES = ("LLEN", "HLEN", "SCARD", "ZCARD", "XLEN")


class SetApplication(Application):
    """Uses the keys of one set, or with `target=None` only MSET and MGET over all sets."""

    def __init__(self, way, client, target, cluster, folder, number):
        super().__init__(f"{way}-{target or 'all'}", folder, number)
        self.way, self.target, self._acked = way, target, client
        names = [target] if target else cluster.owners.sets
        self.written = [cluster.key_in(name, f"{self.key}.") for name in names]
        self._constants = [cluster.key_in(name, "constant") for name in names]
        self._acknowledged = 0
        self.key, self.counter = self.written[0], None
        if target:
            self.counter = cluster.key_in(target, f"{self._prefix}counter")
            self.accounts = self._keys(cluster, "account", ACCOUNTS)
            self._collections = self._keys(cluster, "collection", len(SIZES))

    def _keys(self, cluster, name, count):
        """They span slots, and so shards."""
        return [cluster.key_in(self.target, f"{self._prefix}{name}{at}.") for at in range(count)]

    def final(self, client):
        """The versions and counts that its keys have now."""
        found = {key: history.version_of(key, client.get(key)) for key in self.written}
        if self.target:
            balances = client.mget(self.accounts)
            assert len(set(balances)) == 1, f"a transaction is applied in part: {balances}"
            sizes = {client.execute_command(*words) for words in zip(SIZES, self._collections, strict=True)}
            assert len(sizes) == 1, f"a script is applied in part: {sizes}"
            assert -1 not in map(client.ttl, self._collections), "a collection has lost its TTL"
            found |= {key: int(client.get(key) or 0) for key in (self.counter, self.accounts[0])}
            found[self._collections[0]] = sizes.pop()
        return found

    @contextlib.contextmanager
    def _steps(self):
        own = (self._write, *self._increments(), self._read) if self.target else ()
        yield *own, self._write_many, self._read_many

    def _increments(self):
        return self._count, self._transact, self._run_script, self._append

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

    def _append(self, number):
        """To a collection of each type. The history has it as an increment of the list."""
        with self._recorder.operation("incr", self._collections[0], session=self._name, ack=1) as call:
            sizes = self._acked.eval(APPEND_TO_ALL, len(SIZES), *self._collections)
            assert len(set(sizes)) == 1, f"a script met part of another: {sizes}"
            call.ok(sizes[0])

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

    def _keys(self, cluster, name, count):
        return [f"{{{self.counter}}}{name}{at}" for at in range(count)]

    def _mset(self, values):
        self._acked.mset_nonatomic(values)

    def _mget(self, keys):
        return self._acked.mget_nonatomic(keys)


class Rounds:
    """The native clients last as long as their hosts, and the applications of all sets share them."""

    TIMEOUT_S = 3 * FAILOVER_S

    def __init__(self, cluster, seed, folder, stack):
        self.cluster, self.pick, self.folder, self._stack = cluster, random.Random(seed), folder, stack
        self.counts, self.story, self._deck = Counter(), "", []
        self._hosts = {}
        """The supervisor that each node had when its local client connected."""
        self.clients = {"tcp": self._connect(cluster.running()[0].tcp)}
        self.clients["tcp"].mset(CONSTANTS)

    def _connect(self, url):
        return self._stack.enter_context(shmcache.connect(url, timeout=self.TIMEOUT_S))

    def _has_died(self, way):
        nodes = self.cluster.nodes
        return way in nodes and nodes[way].process is not self._hosts.get(way)

    def _client(self, way):
        """`way`: "tcp", or the name of the node on whose host the client runs."""
        if self._has_died(way):
            node = self.cluster.nodes[way]
            self.clients[way], self._hosts[way] = self._connect(node.url), node.process
        return self.clients[way]

    def _redis(self, **options):
        nodes = [ClusterNode("127.0.0.1", node.resp_port) for node in self.cluster.running()]
        return redis.RedisCluster(startup_nodes=nodes, socket_timeout=self.TIMEOUT_S, **options)

    def draw(self, cards):
        """Each occurs once before any occurs again."""
        self._deck = self._deck or self.pick.sample(cards, len(cards))
        return self._deck.pop()

    def _epochs(self):
        return Counter(
            {name: memory_of(one.primary()).state.epoch for name, one in self.cluster.sets.items()}
        )

    @contextlib.contextmanager
    def _load(self, applications, number):
        """The applications run before, during and after the block. Then all checks follow."""
        done = threading.Event()
        with ThreadPoolExecutor(len(applications)) as pool:
            try:
                running = {
                    one: pool.submit(
                        one.run, lambda seconds, way=one.way: done.wait(seconds) or self._has_died(way)
                    )
                    for one in applications
                }
                self._wait_progress(running)
                yield
                self.cluster.settle()
                self._wait_progress(running)
            finally:
                done.set()
        for future in running.values():
            future.result()
        self.cluster.settle()
        self._check_nodes()
        self._check_history(applications, number)
        for one in applications:
            assert not ROUTING_ERRORS & set(one.results.counts), one.results.errors
            self.counts.update(one.results.counts)

    def _wait_progress(self, running):
        """Until each application that still runs has made as many successful calls as two turns have."""
        goals = {one: one.results.counts["calls"] + 16 for one in running}

        def has_progressed(one):
            return running[one].done() or one.results.faults or one.results.counts["calls"] >= goals[one]

        for one in running:
            try:
                wait_until(partial(has_progressed, one), SETTLE_S, f"calls of {one.way} to {one.target}")
            except AssertionError as error:
                error.add_note(f"its latest errors: {one.results.errors[-3:]}")
                raise

    def _check_nodes(self):
        for name, one in self.cluster.sets.items():
            wait_equal(*one.running(), seconds=SETTLE_S)
            slots = np.flatnonzero(np.frombuffer(digests(one.primary()), np.uint64))
            assert {self.cluster.owners.by_slot[slot] for slot in slots} == {name}, f"{name} has foreign keys"

    def _check_history(self, applications, number):
        client, final = self.clients["tcp"], {}
        for one in applications:
            assert not one.results.faults, f"{one.way} to {one.target}: {one.results.faults[0]}"
            final |= one.final(client)
        assert_correct(history.load(self.folder.glob(f"r{number}.*")), final)
        assert client.mget(list(CONSTANTS)) == list(CONSTANTS.values())


@contextlib.contextmanager
def rounds_of(kind, etcd, folder, workers=((2, 1), (1, 3)), **options):
    """An instance of `kind` with a running cluster. CLUSTER_SEED repeats a run."""
    seed = int(os.environ.get("CLUSTER_SEED", run_seed()))
    common = {"failover_after": f"{FAILOVER_S}s", "ack": 1, "ack_timeout": 3000, "resp_cluster": True}
    with (
        sharded_cluster(etcd, workers, starts=False, **common | options) as cluster,
        contextlib.ExitStack() as stack,
    ):
        for node in cluster.nodes.values():
            node.options["resp"] = f"127.0.0.1:{free_port()}"
        cluster.start()
        cluster.settle()
        rounds = kind(cluster, seed, folder, stack)
        try:
            yield rounds
        except Exception as error:
            for name, node in cluster.nodes.items():
                (folder / f"{name}.log").write_text(node.log())
            error.add_note(f"seed {seed}, {rounds.story}; the whole logs are in {folder}")
            raise
        finally:
            print(f"seed {seed}: {dict(rounds.counts)}")
