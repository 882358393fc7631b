"""Reads through libshmcache end with a node's lease, role and slots, as those of its port do."""

import threading

import pytest

from shmcache._engine import key_slot
from tests.cluster.redis_port import fail_over, settle
from tests.cluster.test_redis_cluster import CROSSSLOT, OPTIONS, moved
from tests.cluster.test_redis_moves import cutover
from tests.resp.replies import read_reply
from tests.support.instance import wait_until
from tests.support.library import SENT, LocalWire, packed
from tests.support.replica_set import SETTLE_S, has_lease, replica_set
from tests.support.sharded import sharded_cluster
from tests.support.signals import stopped

pytestmark = pytest.mark.slow


def await_local(wire, command, reply):
    wait_until(lambda: wire.traced(command) == (reply, True), SETTLE_S, f"a local {command}")


def test_reads_follow_lease_and_role(etcd):
    with replica_set(etcd, (2, 1), failover_after="3s", **OPTIONS) as nodes:
        primary, replica = settle(nodes)
        with LocalWire(primary.resp_port, "SET a 1") as first, LocalWire(replica.resp_port) as second:
            await_local(first, "GET a", b"1")
            assert first.remotely("MGET a b", "slot") == CROSSSLOT
            assert second.remotely("GET a", "slot") == moved("a", primary)
            second.ask("READONLY")
            await_local(second, "GET a", b"1")
            second.ask("READWRITE")

            fail_over(nodes)
            assert first.get(b"a") is SENT
            await_local(second, "GET a", b"1")

            # Only the clock ends this lease, and the gateway is stopped before it can notice.
            with stopped(replica.child_pid("agent")):
                while has_lease(replica):
                    second.ask("PING")
                    with stopped(replica.child_pid("gateway")):
                        for _ in range(200):
                            had_lease = has_lease(replica)
                            assert second.get(b"a") is SENT or had_lease
                assert second.get(b"a") is SENT


def test_reads_follow_a_slot_and_are_never_stale(etcd):
    with sharded_cluster(etcd, ((2,), (1,)), initial=1, failover_after="20s", **OPTIONS) as cluster:
        cluster.add_set("s1")
        source, target = (one.primary() for one in cluster.sets.values())
        with LocalWire(source.resp_port, "SET a 0", "SET b 1") as wire:
            await_local(wire, "GET a", b"0")
            with cutover(source, "a"):
                await_local(wire, "GET b", b"1")
                assert wire.get(b"a") is SENT
            await_local(wire, "GET a", b"0")

        wires = [LocalWire(node.resp_port) for node in (source, target) for _ in range(2)]
        moves = threading.Thread(
            target=lambda: [cluster.move(str(key_slot("a")), to) for to in ("s1", "s0", "s1")]
        )
        with wires[0], wires[1], wires[2], wires[3]:
            moves.start()
            acknowledged, after_moves = 0, 50
            while after_moves:
                after_moves -= not moves.is_alive()
                for writer in wires[::2]:
                    if isinstance(reply := writer.ask("INCR a"), int):
                        assert reply == (acknowledged := acknowledged + 1)
                    for reader in wires[1::2]:
                        reply = read_reply(reader.send(packed("GET a")))
                        assert reply == b"%d" % acknowledged or reply.startswith(("-MOVED", "-TRYAGAIN"))
            assert wires[1].remotely("GET a", "slot") == moved("a", target)
            assert min(wires[1].stats.local, wires[3].stats.local) > 20
            assert wires[1].stats.local + wires[3].stats.local > acknowledged
