"""The Redis port of a primary that has lost its lease, and of the standby that takes over."""

import contextlib
from dataclasses import replace

import pytest

from shmcache.cluster.timing import Timing
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.wire.membership import NodeRecord, Orders, SetState
from shmcache.server.gateway.failover.standing import Phase, Standing, address_of
from tests.cluster.redis_port import RESP, Raw, fields, settle
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, has_lease, replica_set
from tests.support.signals import stopped

NODES = {name: NodeRecord(id=f"{name}.1", set="s0", resp=f"{name}:6379") for name in "abc"}
STATE = SetState(version=2, epoch=1, primary="a.1", standby="b.1", failover_ms=1500)


def replica(name, silent_ms, state=STATE):
    orders = Orders(role="replica", is_standby=state.standby == NODES[name].id)
    memory = Memory(set="s0", node=NODES[name], nodes=NODES, state=state, orders=orders)
    return Standing(memory, Timing.of(1500), 10**9 + silent_ms * 1000, 0, 10**9, 10**9 + 1_500_000)


@pytest.mark.parametrize(
    ("silent_ms", "master", "is_down", "phase"),
    [
        (300, "a.1", False, Phase.FOLLOWING),
        (749, "a.1", False, Phase.SUCCEEDING),
        (750, "b.1", False, Phase.SUCCEEDING),
        (3749, "b.1", False, Phase.SUCCEEDING),
        (4000, "a.1", True, Phase.FOLLOWING),
    ],
)
def test_the_standby_is_named_only_while_it_holds_commands(silent_ms, master, is_down, phase):
    for name in "bc":
        standing = replica(name, silent_ms)
        assert (standing.master_id, standing.is_master_down) == (master, is_down)
        assert standing.phase is (phase if name == "b" else Phase.FOLLOWING)


def test_a_primary_that_is_silent_or_has_restarted_empty_is_down():
    assert replica("c", 800, replace(STATE, standby="*")).is_master_down
    assert replica("c", 0, replace(STATE, primary="a.0")).is_master_down


@pytest.mark.parametrize(
    ("resp", "address"), [("[::1]:7", ("::1", 7)), ("", None), ("a:b", None), ("a\r\nb:7", None)]
)
def test_addresses_from_etcd_are_checked(resp, address):
    assert address_of(NodeRecord(resp=resp)) == address


@pytest.fixture
def connect():
    with contextlib.ExitStack() as stack:
        yield lambda node, *first: stack.enter_context(Raw(node.resp_port, *first))


@pytest.mark.slow
def test_a_primary_without_a_lease_serves_no_stale_reads(etcd, connect):
    with replica_set(etcd, (2, 1), failover_after="4s", **RESP) as nodes:
        primary, standby = settle(nodes)
        sentinel = connect(primary, "SENTINEL MYID", "SET k old", "WAIT 1 0")
        reads = "GET k", "MGET k a b", "EVAL_RO return(redis.call('get','k')) 0", "KEYS *"
        readers = [connect(primary, *[read] * 40) for read in reads]
        stale, writer = connect(primary, "READONLY"), connect(primary, *["SET w 1"] * 40)
        blocked, waiting = connect(primary), connect(primary)
        blocked.send("BLPOP queue 0")
        waiting.send("WAIT 2 0")
        sentinel.wait_blocked(2)
        # The agent never learns of its successor.
        with stopped(primary.child_pid("agent")):
            # The packets are waiting when the gateway continues, so no timer can notice the lease first.
            with stopped(primary.child_pid("gateway")):
                wire = connect(standby, "SENTINEL MYID")
                named = b"%d" % standby.resp_port
                wait_until(lambda: wire.ask("SENTINEL get-master-addr-by-name s0")[1] == named, SETTLE_S)
                early = connect(standby)
                early.send("ROLE", "SET k new")
                assert (early.reply()[0], early.reply()) == (b"master", "+OK")
                for reader, read in zip(readers, reads, strict=True):
                    reader.send(read)
                writer.send("SET w 2")
            assert stale.ask("GET k") == b"old"
            assert "s_down" in fields(sentinel.ask("SENTINEL MASTER s0"))["flags"]
            assert [reader.reply() for reader in readers] == [None] * len(reads)
            assert [one.reply().split()[0] for one in (writer, blocked)] == ["-READONLY"] * 2
            assert waiting.reply().split()[0] == "-UNBLOCKED"
            late = connect(primary)
            late.send("SET k late", "MULTI", "SET k late", "EXEC", "PING", "GET k")
            replies = [late.reply().split()[0] for _ in range(6)]
            assert replies == ["-READONLY", "+OK", "+QUEUED", "-READONLY", "+PONG", "-MASTERDOWN"]
            assert late.reply() is None
        wait_until(lambda: stale.ask("GET k") == b"new", SETTLE_S, "the former primary to follow")


@pytest.mark.slow
def test_a_write_whose_outcome_is_unknown_is_not_sent_again(etcd, connect):
    options = {"failover_after": "4s", "ack": "1", "ack_timeout": 60_000}
    with replica_set(etcd, (1, 1), **options, **RESP) as nodes:
        primary, standby = settle(nodes)
        stale = connect(primary, "READONLY")
        writers = [connect(primary), connect(primary, *["GET k"] * 40)]
        with contextlib.ExitStack() as relay:
            relay.enter_context(stopped(standby.child_pid("relay")))
            with stopped(primary.child_pid("agent"), standby.child_pid("agent")):
                for number, writer in enumerate(writers):
                    writer.send(f"SET k{number} 1")
                wait_until(lambda: stale.ask("EXISTS k0 k1") == 2, SETTLE_S, "the writes")
                wait_until(lambda: not has_lease(primary), SETTLE_S, "the end of the lease")
                relay.close()
                for writer in writers:
                    # A second attempt would have been refused, and the error would say so.
                    reply = writer.reply()
                    assert reply.startswith("-OUTCOMEUNKNOWN")
                    assert "twice" not in reply


@pytest.mark.slow
def test_a_standby_that_does_not_take_over_sends_its_new_clients_away(etcd, connect):
    with replica_set(etcd, (1, 1), failover_after="10s", **RESP) as nodes:
        primary, standby = settle(nodes)
        reader, sentinel = connect(standby, "GET k"), connect(standby, "SENTINEL MYID")
        with stopped(primary.child_pid("agent")):
            named = b"%d" % standby.resp_port
            wait_until(lambda: sentinel.ask("SENTINEL get-master-addr-by-name s0")[1] == named, SETTLE_S)
            misled_reader, misled_writer = connect(standby), connect(standby)
            misled_reader.send("GET k")
            misled_writer.send("SET k 1")
            sentinel.wait_blocked(2)
            assert reader.ask("GET k") == "$-1"
        assert misled_writer.reply().startswith("-READONLY")
        assert (misled_reader.reply(), reader.ask("GET k")) == (None, "$-1")


@pytest.mark.slow
def test_wait_confirms_no_write_that_the_standby_lacks(etcd, connect):
    with replica_set(etcd, (2, 1, 1), failover_after="5s", **RESP) as nodes:
        primary, standby = settle(nodes)[:2]
        other = next(node for node in nodes.running() if node not in (primary, standby))
        client, reader = connect(primary, "SET k old", "WAIT 2 0"), connect(other)
        # Without its agent, the primary cannot choose another standby.
        with stopped(primary.child_pid("agent"), standby.child_pid("relay")):
            assert client.ask("SET k new") == "+OK"
            wait_until(lambda: reader.ask("GET k") == b"new", SETTLE_S)
            assert client.ask("WAIT 1 30") == 0
        assert client.ask("WAIT 2 0") == 2
