"""The Redis port of a cluster node: Sentinel commands, replicas, and planned failovers."""

import contextlib
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.redis_port import RESP, Raw, fail_over, fields, settle
from tests.resp.replies import Typed
from tests.support.instance import running_instance, wait_until
from tests.support.ports import free_port
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.replica_set import SETTLE_S, despite_slow_etcd, memory_of, replica_set, request_failover
from tests.support.signals import stopped
from tests.support.tiers import scaled


@pytest.fixture(scope="module")
def nodes(etcd):
    with replica_set(etcd, (2, 1), failover_after="10s", advertise="localhost", **RESP) as found:
        settle(found)
        yield found


@pytest.fixture
def connect():
    with contextlib.ExitStack() as stack:
        yield lambda node, *first: stack.enter_context(Raw(node.resp_port, *first))


@pytest.mark.slow
def test_sentinel_role_and_info_name_the_same_redis_ports(nodes, connect):
    primary, standby = nodes.settle()
    ports = str(primary.resp_port), str(standby.resp_port)
    ids = [connect(node).ask("SENTINEL MYID").decode() for node in (primary, standby)]
    for number, wire in enumerate(map(connect, (primary, standby))):
        assert wire.ask("SENTINEL get-master-addr-by-name s0") == [b"localhost", ports[0].encode()]
        assert wire.ask("SENTINEL MASTERS") == [wire.ask("SENTINEL MASTER s0")]
        master = fields(wire.ask("SENTINEL MASTER s0"))
        assert [master[name] for name in ("name", "port", "flags")] == ["s0", ports[0], "master"]
        assert master["num-slaves"] == master["num-other-sentinels"] == "1"
        (replica,) = map(fields, wire.ask("SENTINEL REPLICAS s0"))
        assert [replica[name] for name in ("port", "master-port", "flags")] == [ports[1], ports[0], "slave"]
        (other,) = map(fields, wire.ask("SENTINEL SENTINELS s0"))
        assert (other["port"], other["runid"]) == (ports[1 - number], ids[1 - number])
        assert wire.ask("SENTINEL CKQUORUM s0").startswith("+OK 2 usable")
    role, _, replicas = connect(primary).ask("ROLE")
    assert (role, [replica[:2] for replica in replicas]) == (b"master", [[b"localhost", ports[1].encode()]])
    assert connect(standby).ask("ROLE")[:4] == [b"slave", b"localhost", primary.resp_port, b"connected"]
    assert connect(primary).info("replication")["slave0"].startswith(f"ip=localhost,port={ports[1]},")
    assert connect(standby).info("replication")["master_port"] == ports[0]


def shape(reply):
    """Types, field names and the text of errors."""
    if not isinstance(reply, Typed):
        return len(reply) == 40 if isinstance(reply, bytes) else reply
    if len(reply) > 2:
        return reply.kind, reply[::2], {type(value) for value in reply[1::2]}
    return reply.kind, list(map(shape, reply))


@pytest.mark.slow
def test_replies_have_the_shapes_of_a_real_sentinel(nodes, connect, tmp_path):
    program = program_or_skip("redis-server")
    with contextlib.ExitStack() as stack:
        where = "--dir", str(tmp_path), "--repl-diskless-sync-delay", "0"
        master = stack.enter_context(real_redis(program, *where))
        stack.enter_context(real_redis(program, *where, "--replicaof", "127.0.0.1", str(master.port)))
        wait_until(lambda: master.client.role()[2], SETTLE_S, "the replica")
        ports = free_port(), free_port()
        for port in ports:
            config = tmp_path / f"{port}.conf"
            config.write_text(f"bind 127.0.0.1\nport {port}\nsentinel monitor s0 127.0.0.1 {master.port} 1\n")
            process = subprocess.Popen([program, config, "--sentinel"], stdout=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.kill)

        def knows_all():
            with contextlib.suppress(ConnectionError), Raw(ports[0]) as wire:
                found = fields(wire.ask("SENTINEL MASTER s0"))
                return found["num-slaves"] == found["num-other-sentinels"] == "1"

        wait_until(knows_all, SETTLE_S, "the Sentinels")
        named = "get-master-addr-by-name", "master", "replicas", "slaves", "sentinels", "ckquorum"
        asked = [f"{part} {name}" for part in named for name in ("s0", "other", "")]
        for hello in ("HELLO 2", "HELLO 3"):
            ours, theirs = connect(nodes.settle()[1], hello), stack.enter_context(Raw(ports[0], hello))
            for words in (*asked, "masters", "myid", "failover other", "nothing", ""):
                assert shape(ours.ask(f"SENTINEL {words}")) == shape(theirs.ask(f"SENTINEL {words}")), words


@pytest.mark.slow
def test_a_replica_refuses_writes_on_every_path(nodes, connect):
    primary, standby = nodes.settle()
    assert connect(primary, "SET kept 1").ask("WAIT 1 0") == 1
    wire = connect(standby)
    for write in ("SET kept 2", "MSET kept 2 a 1 b 1", "BLPOP queue 0", "FLUSHALL", "SWAPDB 0 1"):
        # Enough packets to enter the fast path.
        assert [wire.ask("GET kept") for _ in range(40)] == [b"1"] * 40
        assert wire.ask(write).startswith("-READONLY"), write
    assert "READONLY" in wire.ask("EVAL redis.call('set','kept',2) 0")
    for warm_up in (0, 40):
        wire = connect(standby, *["GET kept"] * warm_up)
        wire.send("MULTI", "SET kept 2", "EXEC")
        assert [wire.reply().split()[0] for _ in range(3)] == ["+OK", "-READONLY", "-EXECABORT"]
    wire.send("MULTI", "GET kept", "EXEC")
    assert [wire.reply() for _ in range(3)] == ["+OK", "+QUEUED", [b"1"]]
    assert connect(primary).ask("GET kept") == b"1"


@pytest.mark.slow
@pytest.mark.parametrize("command", ["REPLICAOF NO ONE", "SLAVEOF 127.0.0.1 1", "FAILOVER"])
def test_roles_cannot_be_set_by_hand(nodes, connect, command):
    for node in nodes.running():
        assert "not allowed in a cluster" in connect(node).ask(command)


def test_sentinel_needs_permission(nodes, connect):
    primary = nodes.settle()[0]
    rules = "+sentinel|masters +sentinel|monitor"
    wire = connect(primary, f"ACL SETUSER finder on >secret {rules}", "AUTH finder secret")
    assert len(wire.ask("SENTINEL MASTERS")) == 1
    assert wire.ask("SENTINEL FAILOVER s0").startswith("-NOPERM")


def test_a_planned_failover_holds_writes_and_moves_the_clients(nodes, connect):
    primary, standby = nodes.settle()
    watcher = connect(primary, "SENTINEL MYID", "SET k 1", "DEL count")
    reader, stays = connect(primary, *["GET k"] * 40), connect(standby, "GET k")
    stale = connect(primary, "HELLO 3", "READONLY", "CLIENT TRACKING ON", "GET k", "WATCH k")
    subscriber, blocked, writer = connect(primary, "SUBSCRIBE news"), connect(primary), connect(primary)
    listeners = [connect(primary, "SUBSCRIBE +switch-master"), connect(standby, "PSUBSCRIBE +s*")]
    watcher.ask("PUBLISH +switch-master forged")
    blocked.send("BLPOP queue 0")
    watcher.wait_blocked(1)
    # The standby cannot catch up, so the pause lasts.
    with stopped(standby.child_pid("relay")):
        watcher.ask("SET last 1")
        assert despite_slow_etcd(connect(standby).ask, "SENTINEL FAILOVER s0") == "+OK"
        wait_until(lambda: memory_of(primary).orders.is_paused, SETTLE_S, "the pause")
        assert watcher.ask("SENTINEL FAILOVER s0").startswith("-INPROG")
        writer.send("INCR count")
        watcher.wait_blocked(2)
        assert reader.ask("GET k") == b"1"
    # The write is forwarded, because some clients would retry it at the same address.
    assert writer.reply() == 1
    assert blocked.reply().startswith("-READONLY")
    assert [wire.reply() for wire in (writer, blocked, reader, subscriber)] == [None] * 4
    switch = f"s0 localhost {primary.resp_port} localhost {standby.resp_port}".encode()
    assert [wire.reply()[-2:] for wire in listeners] == [[b"+switch-master", switch]] * 2
    assert watcher.ask("SENTINEL get-master-addr-by-name s0")[1] == b"%d" % standby.resp_port
    assert stale.reply() == [b"invalidate", "_"]
    stale.send("MULTI", "GET k", "EXEC")
    assert [stale.reply() for _ in range(3)] == ["+OK", "+QUEUED", "_"]
    assert (stays.ask("INCR count"), stays.ask("GET last")) == (2, b"1")
    assert connect(primary).ask("INCR count").startswith("-READONLY")


@pytest.mark.slow
def test_a_failover_that_fails_executes_the_held_writes_of_clients_that_waited(nodes, connect):
    primary, standby = nodes.settle()
    watcher, waits = connect(primary, "DEL count"), connect(primary)
    with stopped(standby.child_pid("relay")):
        watcher.ask("SET last 2")
        request_failover(primary)
        wait_until(lambda: memory_of(primary).orders.is_paused, SETTLE_S, "the pause")
        with Raw(primary.resp_port) as gives_up:
            gives_up.send("INCRBY count 10")
            waits.send("INCR count", "GET count")
            watcher.wait_blocked(2)
        watcher.wait_blocked(1)
        assert [waits.reply(), waits.reply()] == [1, b"1"]
    assert watcher.ask("GET count") == b"1"


@pytest.mark.slow
def test_planned_failovers_under_load_answer_exactly_the_writes_that_they_execute(nodes, connect):
    """A connection that is closed without a reply has executed nothing."""
    works = {
        "plain": ["INCR plain"],
        "script": ["EVAL redis.call('del','a2','b2');return(redis.call('incr',KEYS[1])) 1 script"],
        "mset": ["MSET a3 1 b3 1", "INCR mset"],
        "whole": ["MULTI", "INCR whole", "EXEC"],
        "across": ["MULTI", "INCR across", "INCR a", "INCR b", "EXEC"],
    }
    counts, done = dict.fromkeys(works, 0), threading.Event()

    def write(key):
        sentinel = Raw(nodes.running()[0].resp_port)
        while not done.is_set():
            port = int(sentinel.ask("SENTINEL get-master-addr-by-name s0")[1])
            with Raw(port) as wire, contextlib.suppress(ConnectionError):
                while not done.is_set():
                    wire.send(*works[key])
                    *first, reply = [wire.reply() for _ in works[key]]
                    assert not any(str(one).startswith("-") and "READONLY" not in one for one in first), first
                    if reply is None or str(reply).startswith(("-READONLY", "-EXECABORT")):
                        break
                    counts[key] += 1
                    assert (reply[0] if isinstance(reply, list) else reply) == counts[key]
        sentinel.socket.close()

    connect(nodes.settle()[0], "DEL a b")
    with ThreadPoolExecutor(len(works)) as pool:
        writers = [pool.submit(write, key) for key in works]

        def wait_for_writes():
            before = dict(counts)

            def have_written():
                assert not any(writer.done() and not writer.result() for writer in writers)
                return all(counts[key] > before[key] + 100 for key in works)

            wait_until(have_written, SETTLE_S, "writes")

        try:
            for _ in range(scaled(2, 6)):
                wait_for_writes()
                fail_over(nodes)
            wait_for_writes()
        finally:
            done.set()
    assert [writer.result() for writer in writers] == [None] * len(works)
    found = connect(nodes.settle()[0]).ask(f"MGET {' '.join(works)} a b")
    assert list(map(int, found)) == [*counts.values(), counts["across"], counts["across"]]


@pytest.mark.slow
def test_with_forward_writes_clients_stay(etcd, connect):
    with replica_set(etcd, (2, 1), failover_after="10s", forward_writes=True, **RESP) as nodes:
        wires = [connect(node) for node in settle(nodes)]
        assert [wire.ask("INCR count") for wire in wires] == [1, 2]
        fail_over(nodes)
        assert [wire.ask("INCR count") for wire in wires] == [3, 4]


def test_outside_a_cluster_the_commands_are_unknown(connect):
    with running_instance(workers=1, **RESP) as instance:
        for command in ("SENTINEL MASTERS", "FAILOVER"):
            assert connect(instance).ask(command).startswith("-ERR unknown command")
