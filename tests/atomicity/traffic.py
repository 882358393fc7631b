"""The writer and the observers that run, each in a thread, during one workload."""

import contextlib
import itertools
import threading
import time

from tests.atomicity.chain import MEMORY_MB, NODES
from tests.atomicity.clients import Error, Port, Python, Refused, pack, words
from tests.atomicity.judge import TRANSACTION, Witness
from tests.atomicity.workloads import VERSION

FULL_MB = 8
SHARD_MB_MIN = 2.9
FULL_SPEED_S = 1.0
PAUSE_S = 0.002
"""After each round of an observer's reads, so that the servers get their share of the cores."""
_versions = itertools.count(int(VERSION))


class Writer:
    def __init__(self, primary, chance, events):
        self.port, self._chance, self._events = Port(primary.resp_port), chance, events
        self._full_mb = max(FULL_MB, int(SHARD_MB_MIN * len(primary.snapshot().shards)))
        self._is_writing, self._write_s, self._waited_at = threading.Event(), 0.0, 0.0

    def prepare(self, workload):
        """Create the workload's keys, and leave them as a cycle does."""
        self._workload, self._requests, self._fillers, self.cycles = workload, [], [], 0
        for step in workload.steps:
            commands = step.split(";") if isinstance(step, str) else [step]
            self._requests.append((words(commands[0])[0], *pack(commands, len(commands) > 1)))
        defaults = f"maxmemory {MEMORY_MB}mb maxmemory-policy noeviction appendfsync everysec"
        config = [f"CONFIG SET {pairs}" for pairs in (defaults, workload.config) if pairs]
        replies = self.port.pipeline([*config, *workload.setup])
        assert not any(isinstance(reply, Error) for reply in replies), workload.name
        self.rehearse(lambda: None)

    def rehearse(self, after_step):
        for request in self._cycle():
            reply = self.port.send(*request[1:])[-1]
            assert not isinstance(reply, Error), (self._workload.name, request[0], reply)
            after_step()

    def fill(self):
        self.port.call(f"CONFIG SET maxmemory {self._full_mb}mb")
        self._add_fillers(self._full_mb * 140)

    def run(self, stop, witness):
        self.speed_up()
        # On a busy machine, a sync would never catch up with a writer at full speed.
        while not stop.wait(max(0, time.monotonic() - self._slows_at) / 5):
            try:
                self._write_cycle()
            except Refused:
                self._events["writes with an unknown outcome"] += 1
                # The connection may be left in another database.
                self.port.close()
                self._observe_outcome(stop, witness)

    def speed_up(self):
        self._slows_at = time.monotonic() + FULL_SPEED_S

    def wait_for_write(self):
        """Return at a random moment of a step, probably of the cycle's last."""
        self._is_writing.wait(1)
        time.sleep(self._chance.uniform(0, self._write_s))

    def _cycle(self):
        versions = [b"%d" % next(_versions) for _ in range(self._workload.batch)]
        return [
            (name, b"".join(data.replace(VERSION.encode(), one) for one in versions), count * len(versions))
            for name, data, count in self._requests
        ]

    def _write_cycle(self):
        requests, is_accepted = self._cycle(), True
        for request in requests:
            if request is requests[-1]:
                self._is_writing.set()
            began = time.monotonic()
            try:
                reply = self.port.send(*request[1:])[-1]
            finally:
                self._is_writing.clear()
            if request[0] == "WAIT" and reply != 1:
                return
            is_accepted &= not isinstance(reply, Error)
            self._events["refused writes" if isinstance(reply, Error) else "writes"] += self._workload.batch
        self._write_s = min(time.monotonic() - began, 0.1)
        self.cycles += is_accepted
        if self._workload.is_full and not is_accepted:
            # Approach the least room with which the write succeeds.
            self._release += self._release // 2
            delete = ["DEL", "filler", *self._fillers[: self._release]]
            self.port.pipeline(["SELECT 1", delete, "SELECT 0", delete])
            del self._fillers[: self._release]
        elif self._workload.is_full and "noeviction" not in self._workload.config:
            self._add_fillers(60)
        elif time.monotonic() > self._waited_at + 0.02:
            # Keep the replica's lag short.
            self.port.call("WAIT 1 20")
            self._waited_at = time.monotonic()

    def _add_fillers(self, count):
        keys = [f"filler{self._chance.random()}" for _ in range(count)]
        self._fillers += keys
        self._release = 4
        self.port.pipeline([["SET", key, bytes(8000), "EX", "999"] for key in keys])

    def _observe_outcome(self, stop, witness):
        """Before the next write repairs a write that was left half done."""
        while not stop.wait(0.005):
            with contextlib.suppress(Refused):
                return witness.observe(self.port, TRANSACTION)


class Observer:
    """One connection to one node."""

    def __init__(self, name, node, client, is_pipeline=False, resets=(0,)):
        self._resets = resets
        self.name, self.node, self.client, self._is_pipeline = name, node, client, is_pipeline

    def run(self, stop, witness):
        states = witness.states
        rounds = itertools.cycle(self._rounds(states))
        while not stop.wait(PAUSE_S):
            views = next(rounds)
            try:
                if self._is_pipeline:
                    replies = self.client.pipeline([["INCR", "hits"], *(states.reads[one] for one in views)])
                    for view, reply in zip(views, replies[1:], strict=True):
                        witness.judge(view, reply)
                else:
                    for view in views:
                        resets = self._resets[self.node]
                        reply = states.read(self.client, view)
                        if resets % 2 == 0 and resets == self._resets[self.node]:
                            witness.judge(view, reply)
            except Refused as error:
                witness.refusals[str(error)] += 1
                time.sleep(0.005)

    def _rounds(self, states):
        """Transactions and MGETs wait for several workers, which hides races. Most rounds leave them out."""
        views = states.views[1:-1] if states.workload.needs_wait and self.node == 2 else states.views
        single = [view for view in views if view != TRANSACTION]
        if self._is_pipeline:
            gets = [view for view in single if states.reads[view][0] == "GET"] or single
            return [gets[::-1], gets, gets[::-1] * 2, single]
        # Shared memory is cheap to read.
        return [*[single * (8 if self.name.endswith("shm") else 1)] * 3, views]


def observers(chain):
    primary = chain.primary
    yield Observer("port pipeline", 0, Port(primary.resp_port), is_pipeline=True)
    yield Observer("shm pipeline", 0, Python(primary.url), is_pipeline=True)
    yield Observer("tcp pipeline", 0, Python(primary.tcp), is_pipeline=True)
    for number, node in enumerate(chain.nodes):
        yield Observer(f"{NODES[number]} shm", number, Python(node.url), resets=chain.resets)
        yield Observer(f"{NODES[number]} port", number, Port(node.resp_port), resets=chain.resets)


@contextlib.contextmanager
def running(pool, writer, observers, states):
    """Yields the witnesses with the numbers of their nodes."""
    stop = threading.Event()
    witnesses = [
        (Witness("writer", states), 0),
        *((Witness(one.name, states), one.node) for one in observers),
    ]
    clients = zip([writer, *observers], witnesses, strict=True)
    futures = [pool.submit(client.run, stop, witness) for client, (witness, _) in clients]
    try:
        yield witnesses
    finally:
        stop.set()
        for future in futures:
            future.result()
