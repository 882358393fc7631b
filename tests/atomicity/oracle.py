"""Check that readers see only states that the primary had between two commands, and never an earlier one.

    python -m tests.atomicity.oracle --observations 1000000 --kills 500 --syncs 100 --copies 60

Workloads take turns. In each turn one writer and all observers run, perhaps with a fault. Every workload has
a turn with each worker count, and the turns continue until the targets are reached. After each turn, every
worker checks its heap for leaked pages.
"""

import argparse
import contextlib
import itertools
import os
import random
import re
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from tests.atomicity import disk, traffic
from tests.atomicity.chain import SETTLE_S_MAX, Chain
from tests.atomicity.judge import States, Tally
from tests.atomicity.workloads import WORKLOADS
from tests.support.instance import CheckFailed, WaitTimeout, wait_until
from tests.support.seeds import SEED_VARIABLE, run_seed

WORKERS = {1: (1, 3, 8), 3: (3, 8, 1), 8: (8, 1, 3)}
"""By the primary's worker count, the counts of the whole chain."""


class Oracle:
    def __init__(self, stack, workers, chance, tally, has_peers):
        self._workers, self._chance, self._tally = workers, chance, tally
        self._chain = Chain(stack, workers, chance, has_peers)
        self._writer = traffic.Writer(self._chain.primary, chance, tally.events)
        stack.callback(self._writer.port.close)
        self._observers = list(traffic.observers(self._chain))
        for observer in self._observers:
            stack.callback(observer.client.close)
        self._pool = stack.enter_context(ThreadPoolExecutor(len(self._observers) + 1))
        self._states = {}

    def run(self, workloads, targets):
        """`targets` are totals of the tally: observations, kills, syncs and copies."""
        order = itertools.chain.from_iterable(
            self._chance.sample(workloads, len(workloads)) for _ in itertools.count()
        )
        start = self._done()
        for turns, workload in enumerate(order):
            done = self._done()
            progress = {
                name: (done[name] - start[name]) / (target - start[name])
                for name, target in targets.items()
                if done[name] < target
            }
            if turns >= len(workloads) and not progress:
                break
            progress["calm"] = min(progress.pop("observations", 1), turns / len(workloads))
            self._turn(workload, min(progress, key=progress.get))
        self._tally.events["deaths at fail points"] += self._chain.deaths_at_points()

    def _done(self):
        done = self._tally.events.copy()
        done["observations"] = self._tally.observations.total()
        return done

    def _turn(self, workload, fault):
        chain, writer, tally = self._chain, self._writer, self._tally
        states = self._prepare(workload)
        marks = chain.sync_marks()
        with traffic.running(self._pool, writer, self._observers, states) as witnesses:
            label = self._strike(fault)
            cycles = writer.cycles
            writer.speed_up()
            time.sleep(workload.seconds)
            wait_until(lambda: writer.cycles >= cycles + 2, 60, f"{workload.name} continues after: {label}")
        try:
            self._settle(states)
        except (CheckFailed, WaitTimeout) as error:
            tally.add_finding(workload.name, "replicas", f"diverged ({label})", str(error))
        synced = chain.syncs_since(marks)
        tally.events["syncs"] += sum(synced)
        if any(synced) and fault != "syncs":
            label += ", with a sync"
        if fault == "copies":
            witnesses += [(one, 0) for one in disk.observe_files(chain, states, self._workers[1])]
        for witness, node in witnesses:
            has_synced = any(synced[:node])
            # A peer serves reads during its sync, and gets cross-shard writes in parts.
            if not (chain.has_peers and node and (has_synced or not workload.has_one_key)):
                witness.report(tally, label, has_synced)
        for node, fault in chain.heap_faults():
            tally.add_finding(workload.name, node, f"heap ({label})", fault)
        writer.port.call("FLUSHALL")
        chain.wait_equal()

    def _prepare(self, workload):
        self._writer.prepare(workload)
        if workload.name not in self._states:
            states = self._states[workload.name] = States(workload)
            clients = [one.client for one in self._observers if one.name.startswith("primary")]
            self._writer.rehearse(lambda: states.learn(clients))
            assert states.shows_writes(), f"the reads of {workload.name} do not see its writes"
        if workload.is_full:
            self._writer.fill()
        self._settle(self._states[workload.name])
        return self._states[workload.name]

    def _settle(self, states):
        self._chain.wait_equal(states.workload.is_full)
        # The digests cover neither elements nor function libraries.
        ports = [one.client for one in self._observers if one.name.endswith("port")]
        what = f"all nodes give the same replies to the reads of {states.workload.name}"
        wait_until(lambda: states.is_same_at(ports), SETTLE_S_MAX, what)

    def _strike(self, fault):
        """Returns the fault's label for findings."""
        if fault == "kills":
            victim, kills = self._chain.kill(self._writer.wait_for_write)
            self._tally.events["kills"] += kills
            return f"kill: {victim}"
        if fault == "syncs":
            return self._chain.sync()
        if fault == "copies":
            disk.copy_files(self._chain, self._writer.wait_for_write)
            self._tally.events["copies"] += 1
        return "no fault"


def run(tally, workers, pattern="", has_peers=False, **targets):
    """Divide the targets among the chains, each of which is given by its three worker counts."""
    workloads = [workload for workload in WORKLOADS if re.search(pattern, workload.name)]
    # Peers do not share their function libraries.
    workloads = [workload for workload in workloads if not (has_peers and workload.name == "FUNCTION")]
    assert workloads, f"no workload matches {pattern}"
    for number, counts in enumerate(workers, 1):
        with contextlib.ExitStack() as stack:
            oracle = Oracle(stack, counts, random.Random(f"{run_seed()} {counts}"), tally, has_peers)
            oracle.run(workloads, {name: total * number // len(workers) for name, total in targets.items()})


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seed", type=int, default=run_seed())
    parser.add_argument("--workers", type=int, nargs="+", choices=WORKERS, default=list(WORKERS))
    parser.add_argument("--workloads", default="", help="a regular expression for their names")
    parser.add_argument("--peers", action="store_true", help="the first two nodes are active-active peers")
    targets = {"observations": 0, "kills": 30, "syncs": 6, "copies": 6}
    for name, default in targets.items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"at least; default {default}")
    options = parser.parse_args()
    os.environ[SEED_VARIABLE] = str(options.seed)
    # As after Ctrl-C: stop the servers, and print what was found.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    tally = Tally()
    try:
        targets = {name: getattr(options, name) for name in targets}
        run(tally, [WORKERS[count] for count in options.workers], options.workloads, options.peers, **targets)
    finally:
        print(tally)
    return 1 if tally.findings else 0


if __name__ == "__main__":
    sys.exit(main())
