"""Faults at the steps of a slot move. A process waits at the step's fail point until the fault has struck."""

import contextlib
import os
import signal
import socket
import time
from pathlib import Path

from shmcache._engine import SLOT_COUNT
from shmcache.protocol.wire.slot_owners import text_of
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S

STEPS = ("begun", "copying", "close", "blocked", "complete", "sent", "committed", "dropping")
"""The fail points of move_hooks/sitecustomize.py."""
KILLS = tuple(
    f"{side} {party}"
    for side in ("source", "target")
    for party in ("agent", "relay", "worker", "host", "standby")
)
ETCD_FAULTS = ("etcd paused", "etcd unheard")
"""`unheard`: etcd executes the agents' requests, and its answers are lost."""
ETCD_FAULT_S = 0.8
"""Longer than a request's timeout, and than slots may be blocked."""
_SENDING_S = 0.03
_RANGE = 64


def random_slots(pick):
    """A quarter of all slots, in short ranges."""
    firsts = pick.sample(range(0, SLOT_COUNT, _RANGE), SLOT_COUNT // _RANGE // 4)
    return sum(((1 << _RANGE) - 1) << first for first in firsts)


def victim_of(cluster, source, target, fault):
    """The node that a fault strikes, if any."""
    if fault not in KILLS:
        return None
    side, party = fault.split()
    nodes = cluster.sets[source if side == "source" else target]
    return nodes.settle()[1] if party == "standby" else nodes.primary()


class MovePoints:
    """The fail points of the nodes that have `environment`."""

    def __init__(self, folder, etcd):
        self._folder, self._etcd = folder, etcd
        hooks = Path(__file__).with_name("move_hooks")
        self.environment = {"PYTHONPATH": str(hooks), "MOVE_POINTS": str(folder)}
        self._listener = socket.create_server(str(folder / "reached"), family=socket.AF_UNIX)
        self._listener.settimeout(SETTLE_S)

    def close(self):
        self._listener.close()

    def move(self, cluster, source, target, mask, step, fault, pick):
        """Moves these slots with that fault at that step, heals, and waits until the move has succeeded."""
        node = victim_of(cluster, source, target, fault)
        # No agent may wait or die before `start_move` has called it, so each move first waits at `begun`.
        (self._folder / "begun").touch()
        cluster.start_move(text_of(mask), target)
        waiting = self._reached(cluster, "begun")
        if step != "begun":
            (self._folder / step).touch()
            waiting.close()
            waiting = self._reached(cluster, step)
        with waiting, contextlib.ExitStack() as paused:
            if step == "sent":
                # The transaction waits in etcd's socket.
                paused.enter_context(self._etcd_paused())
                waiting.close()
                time.sleep(_SENDING_S)
            with self._fault(cluster, node, fault.split()[1], pick):
                if fault != "etcd paused":
                    paused.close()
                waiting.close()
        failed = cluster.await_moves()
        assert not failed, failed
        assert not mask & ~cluster.owners.mask(target), "the move has ended without effect"

    def _reached(self, cluster, step):
        try:
            return self._listener.accept()[0]
        except TimeoutError:
            moves = [(move.attempts, move.error) for move in cluster.registry().moves.queue]
            raise AssertionError(f"no process has reached {step!r}; attempts: {moves}") from None

    @contextlib.contextmanager
    def _etcd_paused(self):
        self._etcd.signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._etcd.signal(signal.SIGCONT)

    @contextlib.contextmanager
    def _fault(self, cluster, node, party, pick):
        """Strikes before the block, and heals after it."""
        match party:
            case "agent" | "relay":
                pid = wait_until(lambda: node.child_pid(party), SETTLE_S, f"the {party}")
                os.kill(pid, signal.SIGKILL)
                yield
                wait_until(lambda: node.child_pid(party) not in (0, pid), SETTLE_S, f"the next {party}")
            case "worker":
                generation = node.kill_worker(shard := pick.randrange(node.options["workers"]))
                yield
                node.wait_healed(shard, generation, SETTLE_S)
            case "host" | "standby":
                nodes = cluster.sets[node.options["replica_set"]]
                nodes.kill_host(node)
                yield
                if pick.random() < 0.5:
                    nodes.primary()
                node.start()
            case "paused":
                with self._etcd_paused():
                    yield
                    time.sleep(ETCD_FAULT_S)
            case "unheard":
                (self._folder / "unheard").touch()
                yield
                time.sleep(ETCD_FAULT_S)
                (self._folder / "unheard").unlink()
