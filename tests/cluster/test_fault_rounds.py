"""Seeded rounds of kills, partitions, pauses and clock jumps."""

import contextlib
import os
import random
import signal
import time
from collections import Counter

import pytest

from shmcache.errors import ShmcacheError
from tests.cluster.clients import Workload, start_remote
from tests.cluster.network import ETCD_HOST, host_of, network
from tests.replication.pairs import wait_equal
from tests.support.replica_set import SETTLE_S, agent_call, memory_of
from tests.support.tiers import scaled

FAILOVER_S = 1.0
FAULTS = []


def fault(method):
    FAULTS.append(method.__name__)
    return method


class Rounds:
    """A round starts from a healthy set, and loses the memory of one node at most."""

    def __init__(self, seed, nodes, wires, etcd, clocks, folder):
        self.pick, self.nodes, self.wires, self.etcd = random.Random(seed), nodes, wires, etcd
        self.clocks, self.folder = clocks, folder
        self.story, self.counts, self.paused, self.has_lost_memory = [], Counter(), [], False
        url = ",".join(node.options["listen"] for node in nodes.nodes.values()) + "?curve=off"
        self.roles, self.remote = nodes.settle(), start_remote(wires[ETCD_HOST], url, folder)

    def run(self, number, faults):
        self.story, self.has_lost_memory = [f"round {number} at {time.time():.3f}:"], False
        epoch = memory_of(self.roles[0]).state.epoch
        with Workload(self.nodes.nodes, self.remote, self.folder, number) as workload:
            time.sleep(0.1)
            try:
                for name in faults:
                    self.story.append(name)
                    getattr(self, name)()
                    self.counts[name] += 1
                    time.sleep(FAILOVER_S * self.pick.choice([0, 0.5, 1, 1.05, 1.1, 1.5, 2]))
            finally:
                self.heal()
            self.nodes.primary()
        self.nodes.settle()
        wait_equal(*self.nodes.running(), seconds=SETTLE_S)
        self.roles = self.nodes.settle()
        self.counts.update(workload.check(self.roles[0], has_lost_memory=self.has_lost_memory))
        self.counts.update(rounds=1, failovers=memory_of(self.roles[0]).state.epoch - epoch)

    def heal(self):
        self.wires.heal()
        for pid in self.paused:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
        self.paused = []
        if dead := [number for number, process in enumerate(self.etcd.processes) if process is None]:
            self.etcd.start(*dead)
            with self.wires[ETCD_HOST].inside():
                self.etcd.wait_ready()
        if len(self.nodes.running()) < len(self.roles):
            self.nodes.start()

    def victim(self):
        """Mostly the primary of the round's start. A node that runs."""
        running = [node for node in self.roles if node.process is not None]
        node = self.pick.choices(running, [3, 2, 1][: len(running)])[0]
        self.story.append(
            f"({('primary', 'standby', 'replica')[self.roles.index(node)]} {self.name_of(node)})"
        )
        return node

    def name_of(self, node):
        return node.options["node_name"]

    def stop_processes(self, pids):
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP)
                self.paused.append(pid)

    @fault
    def host_dies(self):
        """The network goes first, so no connection is closed."""
        if not self.has_lost_memory and len(self.nodes.running()) > 1:
            self.has_lost_memory, node = True, self.victim()
            self.wires.isolate(host_of(node))
            self.nodes.kill_host(node)

    @fault
    def restarts_empty(self):
        """Faster than any timeout. It may then die again during the failover."""
        if not self.has_lost_memory:
            self.has_lost_memory, node = True, self.victim()
            for _ in range(self.pick.choice([1, 1, 2])):
                if node.process is not None:
                    self.nodes.kill_host(node)
                self.try_start(node)

    def try_start(self, node):
        """A new node refuses to start without etcd."""
        with contextlib.suppress(AssertionError):
            node.start()

    @fault
    def restarts_warm(self):
        node = self.victim()
        if self.pick.random() < 0.5 and not self.paused:
            assert node.stop() == 0
        else:
            self.nodes.kill_processes(node)
        self.try_start(node)

    @fault
    def process_dies(self):
        node, role = self.victim(), self.pick.choice(["worker", "relay", "agent", "router"])
        self.story.append(role)
        for pid in node.pids_of(role)[:1]:
            os.kill(pid, signal.SIGKILL)

    @fault
    def host_pauses(self):
        node = self.victim()
        self.stop_processes([node.pid, *node.child_pids()])

    @fault
    def process_pauses(self):
        node, role = self.victim(), self.pick.choice(["worker", "relay", "agent"])
        self.story.append(role)
        self.stop_processes(node.pids_of(role)[:1])

    @fault
    def isolation(self):
        self.story.append(direction := self.pick.choice(["both", "both", "ab", "ba"]))
        self.wires.isolate(host_of(self.victim()), direction)

    @fault
    def partition(self):
        one = host_of(self.victim())
        other = self.pick.choice([host for host in range(4) if host != one])
        self.story.append(f"from {other}")
        self.wires.wire(one, other).partition(self.pick.choice(["both", "ab", "ba"]))

    @fault
    def etcd_dies(self):
        self.etcd.kill(*self.pick.sample(range(3), self.pick.choice([1, 1, 3])))

    @fault
    def clock_jumps(self):
        clock = self.clocks[self.name_of(self.victim())]
        clock.jump(self.pick.choice([-3600, -2, 2, 3600]))

    @fault
    def planned_failover(self):
        if self.roles[0].process is not None and not self.paused:
            with contextlib.suppress(ShmcacheError):
                agent_call(self.roles[0], "hand_over", to=self.name_of(self.pick.choice(self.roles[1:])))


@contextlib.contextmanager
def rounds(seed, folder, keys):
    with network(FAILOVER_S, keys) as (nodes, wires, etcd, clocks):
        found = Rounds(seed, nodes, wires, etcd, clocks, folder)
        try:
            yield found
        except Exception as error:
            for name, node in nodes.nodes.items():
                (folder / f"{name}.log").write_text(node.log())
            error.add_note(f"seed {seed}, {' '.join(found.story)}; the whole logs are in {folder}")
            raise
        finally:
            found.remote.close()
            print(f"seed {seed}: {dict(found.counts)}")


def test_a_few_rounds(tmp_path):
    with rounds(1, tmp_path, 5_000) as found:
        for number, faults in enumerate([["isolation"], ["etcd_dies", "host_dies"]]):
            found.run(number, faults)
    assert found.counts["calls"] > 50


@pytest.mark.slow
@pytest.mark.timeout(36_000)
def test_random_rounds(tmp_path):
    """CLUSTER_SEED repeats a run; CLUSTER_ROUNDS sets its length."""
    seed = int(os.environ.get("CLUSTER_SEED", random.randrange(1 << 32)))
    with rounds(seed, tmp_path, scaled(5_000, 110_000)) as found:
        for number in range(int(os.environ.get("CLUSTER_ROUNDS", scaled(4, 100)))):
            found.run(number, found.pick.choices(FAULTS, k=found.pick.choice([1, 2, 2, 3])))
    assert found.counts["failovers"]
