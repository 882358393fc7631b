"""A running node follows its served slots. The tests stop its agent, and write the cluster region."""

import contextlib
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from shmcache import _engine
from shmcache.errors import NotReached, OutcomeUnknown, WrongSet
from shmcache.protocol.attach import open_reader
from shmcache.protocol.shm.cluster import FOREVER_US, ClusterRegion, Word
from shmcache.protocol.wire import control, frames
from shmcache.protocol.wire.slot_owners import ALL_SLOTS, bitmap_of
from tests.cluster.test_foreign_keys import send
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S
from tests.support.room import waiting
from tests.support.sharded import sharded_cluster
from tests.support.signals import suspend

pytestmark = pytest.mark.slow
LOW, HIGH = "{b}key", "{a}key"
"""In the first and in the second of two shards."""
MOVING = 1 << _engine.key_slot(HIGH)


@pytest.fixture
def one(etcd):
    """The node of a cluster with one replica set."""
    with sharded_cluster(etcd, ((2,),), failover_after="20s") as cluster:
        node = cluster.sets["s0"].primary()
        with contextlib.closing(ClusterRegion.take(node.name)) as region:
            agent = node.child_pid("agent")
            suspend(agent)
            try:
                region.store_lease(region.word(Word.LEASE_EPOCH), FOREVER_US)
                yield SimpleNamespace(
                    node=node, region=region, serve=lambda mask: region.store_served_slots(bitmap_of(mask))
                )
            finally:
                os.kill(agent, signal.SIGCONT)


def ask_workers(node, call, **arguments):
    return [control.call(record.endpoints[0], call, arguments, SETTLE_S) for record in node.snapshot().shards]


def test_no_write_passes_the_barrier_and_none_is_half(one):
    node, is_over = one.node, False
    reader = open_reader(node.snapshot())

    def write():
        acknowledged = 0
        while not is_over:
            commands = [
                ("MSET", LOW, number, HIGH, number) for number in range(acknowledged + 1, acknowledged + 50)
            ]
            results = send(node, *commands)
            done = results.count("OK")
            assert all(isinstance(result, WrongSet | NotReached) for result in results[done:]), results
            acknowledged += done
        return acknowledged

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            for _ in range(40):
                before = ask_workers(node, "nothing")
                wait_until(
                    lambda before=before: writing.done() or ask_workers(node, "nothing") != before,
                    SETTLE_S,
                    "a write",
                )
                one.serve(ALL_SLOTS & ~MOVING)
                ends = ask_workers(node, "barrier", slots=bitmap_of(MOVING))
                assert [end["position"] for end in ask_workers(node, "nothing")] == [
                    end["position"] for end in ends
                ]
                one.serve(ALL_SLOTS)
                with contextlib.suppress(_engine.Busy):
                    assert len(set(reader.mget([LOW, HIGH]))) == 1
        finally:
            is_over = True
        assert [b"%d" % writing.result()] * 2 == reader.mget([LOW, HIGH])
    wait_until(lambda: node.snapshot().is_sharded, SETTLE_S, "the directory's switch")


def test_blocked_commands_end_with_their_slot(one):
    waits = [("BLPOP", LOW, HIGH, 0), ("BLMOVE", LOW, HIGH, "LEFT", "LEFT", 0), ("BLPOP", LOW, 0)]
    with ThreadPoolExecutor(len(waits)) as pool:
        *refused, kept = [pool.submit(send, one.node, ("PARK",), wait, flags=0) for wait in waits]
        wait_until(
            lambda: ask_workers(one.node, "stats")[0]["blocked_commands"] == 3, SETTLE_S, "three waiters"
        )
        one.serve(ALL_SLOTS & ~MOVING)
        assert [type(waiter.result()[1]) for waiter in refused] == [WrongSet] * 2
        send(one.node, ("RPUSH", LOW, "element"), flags=frames.SCRIPTS)
        assert kept.result()[1] == [LOW.encode(), b"element"]


@pytest.mark.parametrize("loss", ["slot", "lease"])
def test_a_write_that_waits_for_room_is_checked_again(one, loss):
    grow = ("SETRANGE", LOW, sum(shard["share_bytes"] for shard in ask_workers(one.node, "stats")), "x")
    with waiting(one.node, ("INCR", LOW + "n"), grow) as (sender, number):
        if loss == "slot":
            one.serve(ALL_SLOTS & ~(1 << _engine.key_slot(LOW)))
        else:
            one.region.store_lease(one.region.word(Word.LEASE_EPOCH) + 1, FOREVER_US)
    reply = sender.reply(number)
    assert (
        (reply[0], reply[1].code) == (1, "UNAVAILABLE") if loss == "slot" else type(reply) is OutcomeUnknown
    )
    one.serve(ALL_SLOTS)
    assert send(one.node, ("EXISTS", LOW)) == [0]
