"""WAIT and WAITAOF at the Redis port: Redis' semantics, and no confirmation of a missing write."""

import contextlib
import os
import signal
import socket
import time

import pytest

import shmcache
from cli.replication import relay_call
from shmcache._engine import ACKS_LAYOUT
from shmcache.limits import REPLICAS_MAX
from shmcache.protocol.shm.replication import ReplicationRegion, Word
from shmcache.replication.acks import Acknowledgements
from tests.cluster.redis_port import Raw
from tests.replication.pairs import pair, primary, relay_pid, replica, role, wait_caught_up, wait_equal
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped

RESP = {"resp": "127.0.0.1:0"}


def replies(connection, *commands):
    connection.send(*commands)
    return [connection.reply() for _ in commands]


@pytest.fixture(scope="module")
def shared():
    with pair({"workers": 3, **RESP}, {"workers": 2, **RESP}) as found:
        yield found


@pytest.fixture
def connect():
    with contextlib.ExitStack() as stack:
        yield lambda instance, *first: stack.enter_context(Raw(instance.resp_port, *first))


def test_a_confirmed_write_is_on_the_replica(shared, connect):
    one, two = shared
    client, script = connect(one), "redis.call('set',KEYS[1],ARGV[1])redis.call('set',KEYS[2],ARGV[1])"
    with shmcache.connect(two.url) as reader:
        for n in range(0, 80, 4):
            for value, writes in enumerate(
                (
                    [f"SET a {n}", f"SET b {n}"],
                    [f"MSET a {n + 1} b {n + 1}"],
                    ["MULTI", f"SET a {n + 2}", f"SET b {n + 2}", "EXEC"],
                    [f"EVAL {script} 2 a b {n + 3}"],
                ),
                n,
            ):
                assert replies(client, *writes, "WAIT 1 0", "PING")[-2:] == [1, "+PONG"]
                assert reader.mget("a", "b") == [b"%d" % value] * 2


def test_the_acknowledgement_wakes_the_waiter(shared, connect):
    """Without the relay's ring, the port would notice after 50 ms and a worker after 20 ms."""
    client = connect(shared[0])
    with shmcache.connect(shared[0].url, ack=1, ack_timeout=30) as native:
        for write in (lambda: replies(client, "SET k v", "WAIT 1 0"), lambda: native.set("k", "v")):

            def is_quick(write=write):
                began = time.monotonic()
                write()
                return time.monotonic() - began < 0.01

            wait_until(lambda: all(is_quick() for _ in range(5)), 30)


def test_wait_needs_no_worker(shared, connect):
    client = connect(shared[0], "SET k v", "WAIT 1 0")
    with stopped(shared[0].worker_pid(1)):
        assert client.ask("WAIT 1 0") == 1


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("WAIT 0 0", 1),
        ("WAIT -1 0", 1),
        ("WAIT 2 1", 1),
        ("WAIT 9999999999999 1", 1),
        ("WAIT 1 9000000000000000000", 1),
        ("WAIT x y", "-ERR value is not an integer or out of range"),
        ("WAIT 1 1.5", "-ERR timeout is not an integer or out of range"),
        ("WAIT 1 -1", "-ERR timeout is negative"),
        ("WAIT 1 9223372036854775807", "-ERR timeout is out of range"),
        ("WAITAOF x 0 0", "-ERR value is not an integer or out of range"),
        ("WAITAOF 2 0 0", "-ERR value is out of range, value must between 0 and 1"),
        ("WAITAOF 0 -1 0", "-ERR value is out of range, must be positive"),
        ("WAITAOF 0 0 9223372036854775807", "-ERR timeout is out of range"),
    ],
)
def test_arguments_are_answered_as_by_redis(shared, connect, command, expected):
    assert connect(shared[0], "WAIT 1 0").ask(command) == expected


def test_a_replica_counts_its_own_replicas(shared, connect):
    client = connect(shared[1])
    assert replies(client, "WAIT 0 0", "WAIT 1 10", "WAITAOF 0 0 0") == [0, 0, [0, 0]]
    assert client.ask("SET k v").startswith("-READONLY")
    assert client.ask("WAIT 0 0").startswith("-ERR WAIT cannot be used with replica instances")


@pytest.mark.alone
def test_wait_in_a_transaction_waits_for_its_writes(shared, connect):
    """redis-py's pipelines are transactions by default."""
    admin, client = connect(shared[0]), connect(shared[0], "WAIT 1 0", "MULTI")
    with stopped(relay_pid(shared[1])):
        assert replies(client, "SET k new", "WAIT 1 10", "WAIT 1 0", "PING") == ["+QUEUED"] * 4
        client.send("EXEC")
        admin.wait_blocked(1)
        time.sleep(0.1)
    assert client.reply() == ["+OK", 0, 1, "+PONG"]


def test_a_transaction_ends_although_its_client_hangs_up_in_wait(shared, connect):
    admin, client = connect(shared[0]), connect(shared[0])
    client.send("MULTI", "WAIT 2 0", "PING", "EXEC")
    admin.wait_blocked(1)
    client.socket.shutdown(socket.SHUT_WR)
    assert [client.reply() for _ in range(4)][-1][-1] == "+PONG"


def test_client_unblock_ends_a_wait(shared, connect):
    admin, client = connect(shared[0]), connect(shared[0], "WAIT 1 0")
    number = client.ask("CLIENT ID")
    for how, expected in (("TIMEOUT", 1), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK")):
        client.send("WAIT 2 0", "PING")
        admin.wait_blocked(1)
        assert b" flags=b " in admin.ask(f"CLIENT LIST ID {number}")
        assert admin.ask(f"CLIENT UNBLOCK {number} {how}") == 1
        assert [client.reply(), client.reply()] == [expected, "+PONG"]
    client.send("CLIENT REPLY SKIP", "WAIT 2 1")
    assert client.ask("PING") == "+PONG"
    client.send("WAIT 2 0")
    admin.wait_blocked(1)
    client.socket.close()
    admin.wait_blocked(0)


def test_each_of_many_waiters_gets_its_own_answer(shared, connect):
    admin, clients = connect(shared[0]), [connect(shared[0]) for _ in range(60)]
    with stopped(relay_pid(shared[1])):
        for n, client in enumerate(clients):
            assert client.ask(f"SET k{n} v") == "+OK"
            client.send(("WAIT 2 0", "WAIT 1 0", "WAIT 1 20")[n % 3])
        assert [client.reply() for client in clients[2::3]] == [0] * 20
        admin.wait_blocked(40)
    assert [client.reply() for client in clients[1::3]] == [1] * 20
    admin.wait_blocked(20)


@pytest.mark.slow
def test_a_wait_outlives_workers_and_relays(connect):
    """The instance has no relay when the first WAIT comes."""
    with running_instance(workers=2, **RESP) as one:
        client = connect(one, "SET a 1", "SET b 1")
        assert client.ask("WAIT 1 10") == 0
        client.send("WAIT 1 0")
        with replica(one) as two, shmcache.connect(two.url) as reader:
            assert (client.reply(), reader.get("b")) == (1, b"1")
            with stopped(relay_pid(two)):
                assert replies(client, "MSET a 2 b 2", "WAIT 1 10") == ["+OK", 0]
                client.send("WAIT 1 0")
                for pid in (one.worker_pid(), relay_pid(one)):
                    os.kill(pid, signal.SIGKILL)
            assert (client.reply(), reader.mget("a", "b")) == (1, [b"2", b"2"])


@pytest.mark.slow
def test_only_online_replicas_that_have_every_shard_count(connect):
    """The test plays the relay."""
    with primary(workers=2, replicas=2, **RESP) as one:
        client = connect(one)
        assert client.ask("WAIT 1 10") == 0, "the logs are empty, but no replica has connected"
        assert client.ask("MSET a 1 b 1") == "+OK"
        region = ReplicationRegion.open(one.name, writable=True)
        with stopped(relay_pid(one)):
            region.store(Word.OFFLINE_ROWS, 0b100)
            for row, shard in ((0, 0), (1, 1), (2, 0), (2, 1)):
                region.store_ack(row, shard, 1 << 40)
            assert client.ask("WAIT 1 10") == 0
            client.send("WAIT 1 0")
            acks = region.acks(is_in_cluster=False)
            wait_until(lambda: acks.take_waiters([0, 1]) == [ACKS_LAYOUT["FIRST_PORT_WAITER"]], 10)
            region.store_ack(0, 1, 1 << 40)
            assert client.reply() == 1


@pytest.mark.slow
def test_a_replica_counts_once_and_is_admitted_after_any_number_of_cold_starts(connect):
    """The test runs the relay's table with its own clock."""
    with primary(workers=1, **RESP) as one, stopped(relay_pid(one)):
        client = connect(one)
        assert client.ask("SET a 1") == "+OK"
        table = Acknowledgements(ReplicationRegion.open(one.name, writable=True), 1, 0, 0)

        def join(replica_id, name, now):
            assert table.hello(replica_id, name, "", [], now)
            table.ack(table.followers[replica_id], [(0, 1 << 40)], now)

        join("first", "cache", 100)
        join("other", "reports", 100)
        join("second", "cache", 101)
        assert client.ask("WAIT 3 10") == 2
        table.ack(table.followers["first"], [], 101)
        assert client.ask("WAIT 3 10") == 3, "both of that name are alive"

        for start in range(REPLICAS_MAX + 5):
            table.ack(table.followers["other"], [], now := 110 + 10 * start)
            join(f"start {start}", "cache", now)
        assert client.ask("WAIT 3 10") == 2
        for number in range(REPLICAS_MAX - 2):
            join(f"more {number}", f"more {number}", now)
        assert not table.hello("too many", "cache", "", [], now)
        assert client.ask("WAIT 99 10") == REPLICAS_MAX


@pytest.mark.slow
@pytest.mark.parametrize("forwards", [False, True])
def test_a_write_that_a_failover_has_lost_is_never_confirmed(connect, forwards):
    options = {"relay_listen": "tcp://127.0.0.1:0", "forward_writes": forwards}
    with pair(options | RESP, options) as (one, two):
        client = connect(one, "SET kept 1", "WAIT 1 0")
        with stopped(relay_pid(one)):
            assert client.ask("SET lost 1") == "+OK"
            relay_call(two.name, "promote", {}, 30)
        wait_until(lambda: role(one) == "replica", 30)
        wait_caught_up(one)
        wait_equal(one, two)
        assert client.ask("EXISTS lost") == 0
        if not forwards:
            relay_call(two.name, "switchover", {"to": one.name}, 30)
        assert client.ask("WAIT 1 1000").startswith("-OUTCOMEUNKNOWN")
        assert replies(client, "SET later 1", "WAIT 1 0") == ["+OK", 1]


@pytest.mark.slow
def test_waitaof_is_a_blocking_command(connect, tmp_path):
    with running_instance(workers=1, data_dir=str(tmp_path), aof="everysec", **RESP) as one:
        admin, client = connect(one), connect(one, "SET k old", "WAITAOF 1 0 0")
        number = client.ask("CLIENT ID")
        with stopped(one.child_pid("keeper")):
            assert replies(client, "MULTI", "SET k new", "WAITAOF 1 0 10", "EXEC")[-1] == ["+OK", [0, 0]]
            client.send("WAITAOF 1 0 0")
            admin.wait_blocked(1)
            assert (admin.ask(f"CLIENT UNBLOCK {number}"), client.reply()) == (1, [0, 0])
        assert replies(client, "MULTI", "SET k last", "WAITAOF 1 0 0", "EXEC")[-1] == ["+OK", [1, 0]]


@pytest.mark.slow
def test_the_middle_of_a_chain_waits_for_its_replica_and_its_disk(shared, connect, tmp_path):
    options = {"data_dir": str(tmp_path), "aof": "everysec", **RESP}
    with replica(shared[0], **options) as middle, replica(middle, **RESP) as last:
        assert replies(connect(shared[0]), "SET k chained", "WAIT 2 0") == ["+OK", 2]
        assert replies(connect(middle), "WAITAOF 1 0 0", "WAIT 1 0") == [[1, 0], 1]
        assert connect(last).ask("GET k") == b"chained"
