"""Concurrent writes with `ack=1`, while the primary loses a worker, its router, and then its host."""

import contextlib
import os
import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import product

import pytest

import shmcache
from shmcache.errors import NotEnoughReplicas, NotReplicated, OutcomeUnknown
from tests.client.faults.rig import TIMEOUT_S, Caller
from tests.client.faults.writes import FORMS, Write, WriteLog
from tests.cluster.applications import url_of
from tests.support.etcd import etcd_cluster
from tests.support.history import Event
from tests.support.history_checks import assert_correct
from tests.support.instance import wait_until
from tests.support.replica_set import replica_set
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

OPTIONS = {"ack": 1, "ack_timeout": TIMEOUT_S / 2, "timeout": TIMEOUT_S}
UNKNOWN = (OutcomeUnknown, NotReplicated)


def increment(caller):
    """All clients increment one counter, so its results put their calls in one order."""
    invoked_ns, value, outcome = time.monotonic_ns(), None, "ok"
    try:
        value = caller.call(lambda client: client.incr("counter"))
    except UNKNOWN:
        outcome = "unknown"
    except NotEnoughReplicas:
        outcome = "fail"
    return Event("test", "", "incr", "counter", value, outcome, invoked_ns, time.monotonic_ns(), ack=1)


def assert_linearizable(history, final):
    """The results must agree with real time, and each skipped result needs a call with an unknown outcome."""
    assert_correct(history, {"counter": final})
    unknown_ns = sorted(event.invoked_ns for event in history if event.outcome == "unknown")
    confirmed = sorted((event for event in history if event.outcome == "ok"), key=lambda event: event.value)
    earliest_ns = 0
    for rank, event in enumerate(confirmed, 1):
        skipped = event.value - rank
        assert skipped <= len(unknown_ns) and event.value <= final, event
        earliest_ns = max(earliest_ns, event.invoked_ns, *unknown_ns[:skipped])
        assert earliest_ns <= event.completed_ns, event


def is_permitted(write, retry_writes):
    if isinstance(write.result, NotReplicated) and retry_writes and write.form.is_repeated:
        return True
    return write.survived_crash(retry_writes, UNKNOWN)


def run_round(nodes, victim, admin, callers, chance):
    """Returns the history of the counter."""

    def run(key, write):
        write.run(callers[key])
        return increment(callers[key])

    nodes.start()
    nodes.settle()
    with contextlib.closing(WriteLog(*nodes.running())) as log, ThreadPoolExecutor(24) as pool:
        writes = [(key, Write(name, admin, log)) for key in callers for name in list(FORMS) * scaled(1, 4)]
        chance.shuffle(writes)
        primary = nodes.primary()
        pid = None if victim == "host" else chance.choice(wait_until(lambda: primary.pids_of(victim)))
        futures = []
        for number, one in enumerate(writes):
            futures.append(pool.submit(run, *one))
            if number == len(writes) // 2:
                futures[number // 4].result()
                if pid:
                    os.kill(pid, signal.SIGKILL)
                else:
                    nodes.kill_host(primary)
        history = [future.result() for future in futures]
        assert not [(victim, key, repr(write)) for key, write in writes if not is_permitted(write, key[1])]
    return history


@pytest.mark.slow
@pytest.mark.timeout(scaled(180, 900))
def test_kills_and_failovers_repeat_only_plain_writes_and_only_by_default():
    chance, history = random.Random(run_seed()), []
    with contextlib.ExitStack() as stack:
        etcd = stack.enter_context(etcd_cluster())
        etcd.wait_ready()
        nodes = stack.enter_context(replica_set(etcd, scaled((1, 1, 1), (2, 1, 2)), failover_after="4s"))
        nodes.settle()
        admin = stack.enter_context(shmcache.connect(url_of(nodes), **OPTIONS))
        callers = {}
        for kind, retry_writes in product(("threads", "asyncio"), (True, False)):
            caller = Caller(kind, url_of(nodes), retry_writes=retry_writes, ack=1)
            callers[kind, retry_writes] = stack.enter_context(contextlib.closing(caller))
            caller.warm_up()
        for victim in scaled(["host"], ["worker", "router", "host"] * 2):
            history += run_round(nodes, victim, admin, callers, chance)
        assert_linearizable(history, int(admin.get("counter")))
