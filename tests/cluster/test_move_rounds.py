"""Slot moves under load, with a fault at each step, judged by the history checker."""

import contextlib
import copy
import itertools
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import shmcache
from shmcache._engine import key_slot
from shmcache.protocol.wire.slot_owners import text_of
from tests.cluster.move_faults import ETCD_FAULTS, KILLS, STEPS, MovePoints, random_slots, victim_of
from tests.cluster.sharded_rounds import RedisApplication, Rounds, SetApplication, rounds_of
from tests.lifecycles import workload
from tests.replication.pairs import digests, wait_equal
from tests.support import history
from tests.support.etcd import etcd_cluster
from tests.support.replica_set import SETTLE_S
from tests.support.sharded import sharded_cluster
from tests.support.tiers import scaled

pytestmark = pytest.mark.slow

MOVING = "moving"
"""The applications choose their keys as if the moving slots were a set of this name."""
NO_FAULT = "", ""
DECK = [*itertools.product(STEPS, (*KILLS, *ETCD_FAULTS)), *[NO_FAULT] * 4]
MOVES = int(os.environ.get("CLUSTER_MOVES", scaled(2, 20)))
TYPED_KEYS = 48


class CacheApplication(SetApplication):
    """Its entries have a tag, which may be in the other set."""

    def __init__(self, way, cache, *common):
        super().__init__(f"cache-{way}", cache, *common)
        self.way, self._constants, self._token = way, [], 0

    def _increments(self):
        return self._count, self._lock

    def _read(self, number):
        version = history.version_of(self.key, self._acked.get(self.key)) or 0
        assert version >= self._acknowledged, f"{self.key}: {version} after {self._acknowledged}"

    def _lock(self, number):
        """A new lock each time, because a release may fail. Tokens grow within a slot."""
        with self._acked.lock(f"{{{self.counter}}}{number}", ttl=SETTLE_S) as lock:
            assert lock.token > self._token, f"the fencing token {lock.token} follows {self._token}"
            self._token = lock.token

    def _mset(self, values):
        self._acked.set_many(values, tags=[self._name])

    def _mget(self, keys):
        return map(self._acked.get_many(keys).get, keys)

    def final(self, client):
        found = {key: history.version_of(key, self._acked.get(key)) for key in self.written}
        return found | ({self.counter: self._acked.get(self.counter, 0)} if self.target else {})


class RepeatingRedisApplication(RedisApplication):
    """redis-py repeats a command whose connection broke, so increments could count twice."""

    def _increments(self):
        return ()


class MoveRounds(Rounds):
    TIMEOUT_S = 30

    def __init__(self, points, *common):
        super().__init__(*common)
        self._points, self.waits = points, {}
        pipeline = self.clients["tcp"].pipeline()
        for number, kind in zip(range(TYPED_KEYS), itertools.cycle("slhuzx")):
            key = f"typed:{number}"
            commands = workload.large(self.pick, kind, key)
            if number // 6 % 2:
                commands = [commands[0][: {"h": 4, "z": 4, "x": 5}.get(kind, 3)]]
            commands += [["XGROUP", "CREATE", key, "group", "0"]] * (kind == "x")
            for words in commands + [["EXPIRE", key, 100_000 + 1000 * number]] * (number % 5 < 3):
                pipeline.execute_command(*words)
        pipeline.execute()
        self._typed = self._typed_state()
        assert len(self._typed) == TYPED_KEYS

    def _typed_state(self):
        """Small and large values of every type, with their deadlines, read through commands."""
        ports = [one.primary().resp_port for one in self.cluster.sets.values()]
        found = workload.cluster_state(ports, "typed:*")
        del found[workload.SIZE]
        return found

    def run(self, number, step, fault):
        """Moves a quarter of the larger set's slots."""
        cluster, owners = self.cluster, self.cluster.owners
        target, source = sorted(cluster.sets, key=owners.count)
        mask = owners.mask(source) & random_slots(self.pick)
        self.story = (
            f"round {number} at {time.time():.3f}: {source} to {target}, {fault or 'no fault'} {step}"
        )
        print(self.story)
        loses_host = fault.endswith(("host", "standby"))
        lost = victim_of(cluster, source, target, fault) if loses_host else None
        epochs = self._epochs()
        with contextlib.ExitStack() as stack:
            applications = list(self._applications(number, mask, lost, stack))
            with self._load(applications, number):
                if fault:
                    self._points.move(cluster, source, target, mask, step, fault, self.pick)
                else:
                    cluster.move(text_of(mask), target)
        found = self._typed_state()
        assert found == self._typed, workload.differences(self._typed, found)[:5]
        failovers = (self._epochs() - epochs).total()
        errors = [f"{one.way}: {error}" for one in applications for error in one.results.errors]
        # A write that a killed worker or primary leaves unanswered has an unknown outcome.
        assert not errors or failovers or fault.endswith("worker"), errors
        self.counts.update(moves=1, failovers=failovers)
        kind = "a failover" if failovers else f"no failover, {fault.split()[1] if fault else 'no fault'}"
        self._note_waits(kind, applications, errors)

    def _applications(self, number, mask, lost, stack):
        """For the moving slots and for all: clients on a node of each set, over TCP, and of Redis Cluster."""
        places = copy.copy(self.cluster)
        places.owners = places.owners.moved(mask, MOVING)
        local = [self._local_node(one, lost) for one in self.cluster.sets.values()]
        # Reads at a standby are fresh only with ack=1, which fails while a set lacks a node.
        ack = "standby" if lost or len(self.cluster.nodes) == len(local) else 1
        redis_application = RepeatingRedisApplication if lost else RedisApplication
        cached = self.pick.sample([self.pick.choice(local), "tcp"], 2)
        for target, cache_way in zip((MOVING, None), cached, strict=True):
            common = target, places, self.folder, number
            for way in (*local, "tcp"):
                yield SetApplication(way, self._client(way).with_options(ack=ack), *common)
            yield redis_application("redis", stack.enter_context(self._redis()), *common)
            url = (
                self.cluster.nodes[local[0]].tcp if cache_way == "tcp" else self.cluster.nodes[cache_way].url
            )
            cache = shmcache.Cache(url, start=False, when_down="raise", timeout=self.TIMEOUT_S, ack=ack)
            yield CacheApplication(cache_way, stack.enter_context(cache), *common)

    def _local_node(self, nodes, lost):
        """Any node of the set; if a host will be lost, the one that is the primary afterwards."""
        names = [name for name, node in nodes.nodes.items() if node is not lost]
        return nodes.primary().options["node_name"] if lost and len(names) > 1 else self.pick.choice(names)

    def _note_waits(self, kind, applications, errors):
        seconds, step, name = max((*one.results.slowest, one.key) for one in applications)
        slowest, moves, failed = self.waits.get(kind, ((0, ""), 0, 0))
        slowest = max(slowest, (seconds, f"{step} of {name}, {self.story}"))
        self.waits[kind] = slowest, moves + 1, failed + len(errors)

    def report(self):
        for kind, ((seconds, where), moves, failed) in sorted(self.waits.items()):
            print(f"{kind}: {moves} moves, {failed} client errors, longest wait {seconds:.2f} s ({where})")


@contextlib.contextmanager
def move_rounds(etcd, folder, **options):
    with (
        contextlib.closing(MovePoints(folder, etcd)) as points,
        rounds_of(
            partial(MoveRounds, points),
            etcd,
            folder,
            ack="standby",
            environment=points.environment,
            **options,
        ) as rounds,
    ):
        try:
            yield rounds
        finally:
            rounds.report()


@pytest.mark.timeout(300)
def test_a_move_succeeds_when_the_source_agent_dies_after_the_commit(etcd, tmp_path):
    with move_rounds(etcd, tmp_path, workers=((2,), (1,)), failover_after="20s") as rounds:
        rounds.run(0, *NO_FAULT)
        rounds.run(1, "committed", "source agent")


@pytest.mark.alone  # A dead standby must be dropped before the lease ends.
@pytest.mark.timeout(240 + MOVES * 90)
def test_a_fault_at_each_step(tmp_path):
    """CLUSTER_MOVES sets the length: 100 have each fault at each step. CLUSTER_FAULT selects by name."""
    wanted = os.environ.get("CLUSTER_FAULT", "").split(",")
    deck = [card for card in DECK if any(one in " ".join(card) for one in wanted)]
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with move_rounds(etcd, tmp_path) as rounds:
            for number in range(MOVES):
                rounds.run(number, *rounds.draw(deck))


@pytest.mark.long("several GB")
@pytest.mark.timeout(1800)
def test_a_key_of_500_mb_moves_while_its_slot_and_its_set_are_served(etcd):
    options = {"memory": "1500MB", "policy": "noeviction", "failover_after": "20s"}
    with (
        sharded_cluster(etcd, ((1, 1), (2, 1)), **options) as cluster,
        shmcache.connect(cluster.sets["s0"].primary().url, timeout=SETTLE_S) as client,
        ThreadPoolExecutor(1) as pool,
    ):
        large, value = cluster.key_in("s0", "large"), random.Random(1).randbytes(1_000_000) * 500
        keys = [f"{{{large}}}neighbour", cluster.key_in("s0", "other")]
        client.set(large, value, ex=100_000)
        wait_equal(*cluster.sets["s0"].running(), seconds=10 * SETTLE_S)
        began, slowest_s, calls = time.monotonic(), 0.0, 0
        move = pool.submit(cluster.move, str(key_slot(large)), "s1")
        while not move.done():
            calls += 1
            for key in keys:
                start = time.monotonic()
                assert client.incr(key) == calls
                slowest_s = max(slowest_s, time.monotonic() - start)
            time.sleep(0.01)
        move.result()
        seconds = time.monotonic() - began
        print(f"the move took {seconds:.1f} s; the slowest of {2 * calls} calls took {slowest_s:.2f} s")
        assert slowest_s < seconds / 2, "the slot was blocked for the copy"
        is_equal = client.get(large) == value
        assert is_equal
        assert client.ttl(large) > 0
        wait_equal(*cluster.sets["s1"].running(), seconds=10 * SETTLE_S)
        assert not any(digests(cluster.sets["s0"].primary())[8 * key_slot(large) :][:8])
