"""`--resp-sentinel`, Sentinel's events, and the ports that clients with and without TLS are sent to."""

import contextlib
import subprocess

import pytest

from shmcache.server.gateway.failover.sentinel_events import CHANNELS
from shmcache.server.gateway.rows import ROWS
from tests.cluster.handshakes import CLIENTS, Server
from tests.cluster.redis_port import RESP, Raw, fail_over, fields, port_of, settle, tls_options
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.replica_set import SETTLE_S, replica_set
from tests.support.signals import stopped

pytestmark = pytest.mark.slow

SENTINELS = {"resp_sentinel": "127.0.0.1:0", "resp_sentinel_tls": "127.0.0.1:0"}


@pytest.fixture(scope="module")
def nodes(etcd, tmp_path_factory):
    """The data ports have the password `data`, and b's Sentinel ports `own`. Those of a are open."""
    folder = tmp_path_factory.mktemp("secrets")
    (folder / "password").touch(0o600)
    (folder / "password").write_text("own\n")
    options = RESP | SENTINELS | tls_options(folder) | {"resp_password": "data", "failover_after": "20s"}
    with replica_set(etcd, (1, 1), starts=False, **options) as found:
        found.nodes["b"].options["resp_sentinel_password_file"] = folder / "password"
        found.start()
        settle(found)
        yield found


@pytest.fixture
def connect():
    """A connection that is logged in."""
    with contextlib.ExitStack() as stack:

        def connect(node, kind, *first, tls=False):
            has_own = "resp_sentinel_password_file" in node.options
            login = (
                ["AUTH data"] * ("resp_password" in node.options)
                if kind == "RESP"
                else ["AUTH own"] * has_own
            )
            return stack.enter_context(Raw(port_of(node, kind, tls=tls), *login, *first, tls=tls))

        yield connect


def test_the_port_says_that_it_is_a_sentinel(nodes, connect):
    primary, node = nodes.settle()[0], nodes.nodes["a"]
    wire = connect(node, "Sentinel")
    hello = wire.ask("HELLO")
    assert hello[hello.index(b"mode") + 1] == b"sentinel" and b"role" not in hello
    assert wire.ask("ROLE") == [b"sentinel", [b"s0"]]
    info = wire.info("")
    assert (info["redis_mode"], info["tcp_port"]) == ("sentinel", str(port_of(node, "Sentinel")))
    assert info["run_id"].encode() == wire.ask("SENTINEL MYID")
    master = f"name=s0,status=ok,address=127.0.0.1:{primary.resp_port},slaves=1,sentinels=2"
    assert wire.info("sentinel")["master0"] == info["master0"] == master
    assert wire.ask("INFO keyspace replication memory") == b""
    assert connect(node, "RESP").info("")["redis_mode"] == "standalone"


def test_the_port_has_its_own_password(nodes, connect):
    with Raw(port_of(nodes.nodes["b"], "Sentinel")) as wire:
        assert wire.ask("SENTINEL MASTERS").startswith("-NOAUTH")
        assert wire.ask("AUTH data").startswith("-WRONGPASS")
        assert wire.ask("AUTH own") == "+OK"
        assert wire.ask("SENTINEL FAILOVER other") == "-ERR No such master with that name"
        assert wire.ask("RESET") == "+RESET"
        assert wire.ask("ROLE").startswith("-NOAUTH")
    with Raw(nodes.nodes["b"].resp_port) as wire:
        assert wire.ask("AUTH own").startswith("-WRONGPASS")
    wire = connect(nodes.nodes["a"], "Sentinel")
    for login in ("PING", "AUTH default data", "RESET"):
        wire.ask(login)
        assert "--resp-sentinel-password" in wire.ask("sentinel FailOver s0")


@pytest.mark.parametrize("name", "ab")
def test_the_port_runs_no_other_command_whoever_logs_in(nodes, connect, name):
    node = nodes.nodes[name]
    wire, data = connect(node, "Sentinel"), connect(node, "RESP")
    assert data.ask("ACL SETUSER admin on >secret ~* &* +@all") == "+OK"
    assert wire.ask("AUTH admin secret").startswith("-WRONGPASS")
    wire.ask("AUTH default data")
    own = {"SENTINEL", "PING", "INFO", "ROLE", "CLIENT", "AUTH", "HELLO", "QUIT", "RESET"}
    own |= {"SUBSCRIBE", "UNSUBSCRIBE", "PSUBSCRIBE", "PUNSUBSCRIBE"}
    # With a monitor, Python checks every command.
    for monitor in ([], ["MONITOR"]):
        connect(node, "RESP", *monitor)
        for command in ROWS.keys() - own:
            reply = wire.ask(" ".join([command, *["0"] * (abs(ROWS[command].arity) - 1)]))
            assert str(reply).startswith("-ERR unknown"), command
        for words in ("CLIENT LIST", "CLIENT KILL ID 1", "CLIENT PAUSE 1", "CONFIG GET dir", "ACL LIST"):
            assert wire.ask(words).startswith("-ERR unknown"), words


def test_the_port_hears_no_messages_and_no_key_names(nodes, connect):
    primary = nodes.settle()[0]
    wire, data = connect(primary, "Sentinel", "HELLO 3", "CLIENT TRACKING ON BCAST"), connect(primary, "RESP")
    assert (wire.ask("PSUBSCRIBE n*")[2], wire.ask("SUBSCRIBE news")[2]) == (1, 2)
    assert "at most 1024 bytes" in wire.ask("SUBSCRIBE " + "x" * 1024)
    witness = connect(primary, "RESP", "HELLO 3", "CLIENT TRACKING ON BCAST", "SUBSCRIBE news")
    assert (data.ask("SET secret 1"), data.ask("PUBLISH news secret")) == ("+OK", 1)
    assert {witness.reply()[0], witness.reply()[0]} == {b"invalidate", b"message"}
    assert wire.ask("PING") == "+PONG"
    assert wire.ask("UNSUBSCRIBE") == [b"unsubscribe", b"news", 1]


def test_a_pause_of_the_data_port_does_not_hold_it(nodes, connect):
    node = nodes.nodes["a"]
    data = connect(node, "RESP", "CLIENT PAUSE 100000 WRITE")
    try:
        assert connect(node, "Sentinel").ask("SET key 1").startswith("-ERR unknown")
    finally:
        data.ask("CLIENT UNPAUSE")


def test_clients_cannot_publish_events(nodes, connect):
    primary = nodes.settle()[0]
    channels = [*map(bytes.decode, CHANNELS), "+reboot", "last"]
    listener = connect(primary, "RESP", *(f"SUBSCRIBE {channel}" for channel in channels))
    connect(primary, "RESP", *(f"PUBLISH {channel} forged" for channel in channels))
    heard = iter(listener.reply, None)
    assert next(reply for reply in heard if reply[2] == b"forged")[1] == b"last"


@pytest.mark.parametrize("tls", [False, True])
@pytest.mark.parametrize("kind", ["RESP", "Sentinel"])
def test_clients_are_sent_to_the_kind_of_port_that_they_used(nodes, connect, kind, tls):
    primary, standby = nodes.settle()
    master, replica = (str(port_of(node, tls=tls)) for node in (primary, standby))
    wire = connect(standby, kind, tls=tls)
    assert wire.ask("SENTINEL get-master-addr-by-name s0") == [b"127.0.0.1", master.encode()]
    assert fields(wire.ask("SENTINEL MASTER s0"))["port"] == master
    [found] = map(fields, wire.ask("SENTINEL REPLICAS s0"))
    assert (found["name"], found["port"], found["master-port"]) == (f"127.0.0.1:{replica}", replica, master)
    [other] = map(fields, wire.ask("SENTINEL SENTINELS s0"))
    assert other["port"] == str(port_of(primary, kind, tls=tls))
    if kind == "RESP":
        assert wire.info("replication")["master_port"] == str(wire.ask("ROLE")[2]) == master
        leader = connect(primary, kind, tls=tls)
        assert f"port={replica}," in leader.info("replication")["slave0"]
        assert leader.ask("ROLE")[2][0][1] == replica.encode()


@pytest.mark.parametrize("client", CLIENTS)
def test_the_handshakes_of_sentinel_clients(nodes, connect, client):
    primary, standby = nodes.settle()
    wait_until(lambda: b"slave" in replica_words(connect(standby, "Sentinel")), SETTLE_S, "the replica")
    ports = {primary.resp_port}, {standby.resp_port}
    Server("sentinel", *ports).replay(connect(standby, "Sentinel"), client)
    Server("standalone", *ports).replay(connect(primary, "RESP"), client)


def events_until(wire, last):
    """`CHANNEL MESSAGE` of the events that we send too, up to the first that starts with `last`."""
    found = []
    while not found or not found[-1].startswith(last):
        channel, message = wire.reply()[-2:]
        if channel in CHANNELS:
            found.append(f"{channel.decode()} {message.decode()}")
    return found


def test_a_planned_failover_announces_the_former_primary_as_a_replica(nodes, connect):
    """node-redis listens for `+slave`, but not for `+switch-master`."""
    old, new = nodes.settle()
    wires = {
        (node, kind, tls): connect(node, kind, "PSUBSCRIBE " + ("+slave" if kind == "RESP" else "*"), tls=tls)
        for node in (old, new)
        for kind in ("RESP", "Sentinel")
        for tls in (False, True)
    }
    application = connect(new, "RESP", "PSUBSCRIBE *")
    greetings = (
        "CLIENT SETINFO lib-name Lettuce",
        "CLIENT SETINFO lib-name Lettuce(spring)",
        "SENTINEL MASTERS",
    )
    watchers = [connect(new, "RESP", greeting, "PSUBSCRIBE *") for greeting in greetings]
    fail_over(nodes)
    for wire in watchers:
        assert events_until(wire, "+slave")[-1].startswith(f"+slave slave 127.0.0.1:{old.resp_port} ")
    for (_, kind, tls), wire in wires.items():
        former, current = (f"127.0.0.1 {port_of(node, tls=tls)}" for node in (old, new))
        expected = [f"+switch-master s0 {former} {current}"] * (kind == "Sentinel")
        expected += [f"+slave slave {former.replace(' ', ':')} {former} @ s0 {current}"]
        assert [one for one in events_until(wire, "+slave") if "sdown slave" not in one] == expected
    connect(new, "RESP", "PUBLISH news 1")
    assert [application.reply()[2] for _ in range(2)] == [b"+switch-master", b"news"]


def replica_words(wire):
    return [word for replica in wire.ask("SENTINEL REPLICAS s0") for word in replica]


def story(wire, ports, freeze):
    """The events of a primary that freezes and comes back, with its port and its successor's replaced."""
    wire.ask("PSUBSCRIBE *")
    with freeze:
        found = events_until(wire, f"+sdown slave 127.0.0.1:{ports[0]} ")
    found += events_until(wire, f"-sdown slave 127.0.0.1:{ports[0]} ")
    return [event.replace(str(ports[0]), "OLD").replace(str(ports[1]), "NEW") for event in found]


FROZEN_PRIMARY = [
    "+sdown master s0 127.0.0.1 OLD",
    "+odown master s0 127.0.0.1 OLD #quorum 1/1",
    "+switch-master s0 127.0.0.1 OLD 127.0.0.1 NEW",
    "+slave slave 127.0.0.1:OLD 127.0.0.1 OLD @ s0 127.0.0.1 NEW",
    "+sdown slave 127.0.0.1:OLD 127.0.0.1 OLD @ s0 127.0.0.1 NEW",
    "-sdown slave 127.0.0.1:OLD 127.0.0.1 OLD @ s0 127.0.0.1 NEW",
]


@contextlib.contextmanager
def frozen_until_replaced(nodes, node):
    with stopped(node.pid, *node.child_pids()):
        yield
        nodes.primary(other_than=node)


def test_the_events_of_a_frozen_primary_a_new_node_and_a_dead_replica(etcd, connect):
    options = RESP | {"resp_sentinel": "127.0.0.1:0", "failover_after": "4s"}
    with replica_set(etcd, (1, 1, 1), starts=False, **options) as nodes:
        third = nodes.nodes["c"]
        nodes.start(nodes.nodes["a"], nodes.nodes["b"])
        old, new = nodes.settle()
        wire = connect(new, "Sentinel")
        wait_until(lambda: b"slave" in replica_words(wire), SETTLE_S, "the replica")
        found = story(wire, (old.resp_port, new.resp_port), frozen_until_replaced(nodes, old))
        assert found[found.index(FROZEN_PRIMARY[0]) :] == FROZEN_PRIMARY
        nodes.settle()
        third.start()
        master, at = f"@ s0 127.0.0.1 {new.resp_port}", f"127.0.0.1 {third.resp_port}"
        replica = f"slave {at.replace(' ', ':')} {at} {master}"
        own_id = connect(third, "Sentinel").ask("SENTINEL MYID").decode()
        found = events_until(wire, "+sentinel")
        assert f"+slave {replica}" in found
        assert found[-1] == f"+sentinel sentinel {own_id} 127.0.0.1 {port_of(third, 'Sentinel')} {master}"
        nodes.settle()
        asker = connect(new, "Sentinel")
        wait_until(lambda: b"s_down,slave" not in replica_words(asker), SETTLE_S, "health")
        wire = connect(new, "Sentinel", "SUBSCRIBE +sdown")
        nodes.kill_host(third)
        events_until(wire, f"+sdown {replica}")


@pytest.mark.long("It checks this file's expectations, not the product.")
def test_a_real_sentinel_sends_the_same_events_and_passes_the_same_handshakes(tmp_path):
    program = program_or_skip("redis-server")
    with contextlib.ExitStack() as stack:
        where = "--dir", str(tmp_path), "--repl-diskless-sync-delay", "0"
        old = stack.enter_context(real_redis(program, *where))
        new = stack.enter_context(real_redis(program, *where, "--replicaof", "127.0.0.1", str(old.port)))
        wait_until(lambda: new.client.role()[3] == b"connected", SETTLE_S, "the replica")
        port, config = free_port(), tmp_path / "sentinel.conf"
        watching = f"sentinel monitor s0 127.0.0.1 {old.port} 1\nsentinel down-after-milliseconds s0 1000"
        config.write_text(f"bind 127.0.0.1\nport {port}\n{watching}\n")
        process = stack.enter_context(
            subprocess.Popen([program, config, "--sentinel"], stdout=subprocess.DEVNULL)
        )
        stack.callback(process.kill)

        def knows_replica():
            with contextlib.suppress(ConnectionError), Raw(port) as wire:
                return b"ok" in replica_words(wire)

        wait_until(knows_replica, SETTLE_S, "the Sentinel")
        for client in CLIENTS:
            for mode, at in (("sentinel", port), ("standalone", old.port)):
                with Raw(at) as wire:
                    Server(mode, {old.port}, {new.port}).replay(wire, client)
        freeze = stopped(old.client.info()["process_id"])
        assert story(stack.enter_context(Raw(port)), (old.port, new.port), freeze) == FROZEN_PRIMARY
