"""A revocation applies to everything in progress, and to nothing else (docs/operations/security.md).

Each row of a table begins something, yields while the right is revoked, and returns whether it is still
served. It runs twice: as `gone`, which loses the right, and as `kept`, which must notice nothing.
"""

import contextlib
import json
import os
import shutil
import signal
import uuid
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest
import redis
import zmq

import shmcache
from shmcache.errors import NotAuthorized, OutcomeUnknown, ShmcacheError
from shmcache.limits import ROUTER_UNREAD_BYTES
from shmcache.protocol.connections import curve
from shmcache.protocol.wire import control, frames
from tests.replication.pairs import primary, replica, status, wait_caught_up
from tests.support.etcd import etcd_cluster
from tests.support.instance import WaitTimeout, running_instance, wait_until
from tests.support.ports import free_port
from tests.support.replica_set import memory_of, replica_set
from tests.support.signals import suspend
from tests.support.wire import Wire

SOON_S = 30
QUIET_S = 0.5
"""How long `gone` waits for what must not come."""
BOTH = "kept", "gone"
REFUSED = NotAuthorized, OutcomeUnknown
"""The latter is for a write that was sent before the client noticed the connection's end."""


def patience(who):
    return SOON_S if who == "kept" else QUIET_S


def happens(who, condition):
    with contextlib.suppress(WaitTimeout, ShmcacheError):
        return bool(wait_until(condition, patience(who)))
    return False


def check(rows, site, revoke):
    """The rows run at once, so that their waits overlap."""

    def finish(run):
        with pytest.raises(StopIteration) as stop:
            next(run)
        return bool(stop.value.value)

    runs = {(row.__name__, who): row(site, who) for row in rows for who in BOTH}
    for run in runs.values():
        next(run)
    revoke()
    with ThreadPoolExecutor(len(runs)) as pool:
        served = dict(zip(runs, pool.map(finish, runs.values()), strict=True))
    wrong = [f"{name} ({who})" for (name, who), is_served in served.items() if is_served != (who == "kept")]
    assert not wrong, ", ".join(wrong)


# --- CURVE ---


class Site(contextlib.ExitStack):
    """`server` has the key `server`. All instances share the lists, which hold all keys at first."""

    def __init__(self, folder):
        super().__init__()
        self.keys, self.authorized, self.nodes = folder / "keys", folder / "authorized", folder / "nodes"
        for name in ("server", *BOTH):
            curve.generate(self.keys, name)
        for list_ in (self.authorized, self.nodes):
            shutil.copytree(self.keys, list_, ignore=shutil.ignore_patterns("*.key"))
        self.context = zmq.Context()
        self.callback(self.context.destroy, 0)
        self.pool = ThreadPoolExecutor()
        self.others = {}

    def options(self, name, **more):
        keys = {"server_key": self.keys / f"{name}.key", "peer_keys": self.keys / "server.pub"}
        return keys | {"curve": "on", "authorized": self.authorized} | more

    def access(self, who):
        return {"server_key": str(self.keys / "server.pub"), "client_key": str(self.keys / f"{who}.key")}

    def client(self, who):
        return self.enter_context(shmcache.connect(self.server.tcp, timeout=SOON_S, **self.access(who)))

    def local(self, instance=None):
        return self.enter_context(shmcache.connect((instance or self.server).url, timeout=SOON_S))

    def socket(self, who, endpoint, kind=zmq.DEALER, server="server", **options):
        """It has finished its handshake, and never makes another, so `kept` fails if it is closed."""
        socket = self.enter_context(self.context.socket(kind))
        socket.linger, socket.rcvtimeo, socket.reconnect_ivl = 0, SOON_S * 1000, -1
        for name, value in options.items():
            setattr(socket, name, value)
        own = curve.load_keypair(self.keys / f"{who}.key")
        curve.secure_client(socket, own, curve.public_key(self.keys / f"{server}.pub"))
        with socket.get_monitor_socket(zmq.EVENT_HANDSHAKE_SUCCEEDED, f"inproc://{id(socket)}") as monitor:
            socket.connect(endpoint)
            assert monitor.poll(SOON_S * 1000)
            socket.disable_monitor()
        return socket

    def revoke(self, lists, *processes):
        """Remove `gone`, and wait until each process, given as instance and role, has acted on that."""
        for list_ in lists:
            (list_ / "gone.pub").unlink()

        def count(instance, role):
            lines = (json.loads(line) for line in instance.log().splitlines() if "keys revoked" in line)
            return sum(line["process"] == role for line in lines)

        # If they do not, the rows show what is still served.
        with contextlib.suppress(WaitTimeout):
            wait_until(lambda: all(count(*one) for one in processes), SOON_S)


@pytest.fixture
def site(tmp_path):
    with Site(tmp_path) as found:
        yield found


def answers(who, socket, message):
    with contextlib.suppress(zmq.Again):
        socket.send_multipart(message, zmq.NOBLOCK)
    return socket.poll(patience(who) * 1000)


def native_client(site, who):
    client, local = site.client(who), site.local()
    client.set(f"native {who}", 1)
    yield
    with contextlib.suppress(*REFUSED):
        client.incr(f"native {who}")
        return True
    return who == "gone" and local.get(f"native {who}") != b"1"


def connection_that_was_silent(site, who):
    wire, local = Wire(site.socket(who, site.server.tcp)), site.local()
    yield
    wire.send(("SET", f"silent {who}", 1))
    return happens(who, lambda: local.exists(f"silent {who}"))


def native_blocking_command(site, who):
    local = site.local()
    popped = site.pool.submit(site.client(who).blpop, f"jobs {who}", 2 * SOON_S)
    yield
    local.rpush(f"jobs {who}", 1)
    with contextlib.suppress(*REFUSED):
        return popped.result()
    return who == "gone" and not local.exists(f"jobs {who}")


def wait_for_a_lock(site, who, wire=None, key="lock"):
    wire, local, key = wire or Wire(site.socket(who, site.server.tcp)), site.local(), f"{key} {who}"
    local.set(key, "held")
    wire.send(("SET", key, who, "NX", "WAIT", 600_000))
    assert wire.ask(("SET", f"{{{key}}} behind", 1)) == ["OK"]
    yield
    # It follows the withdrawal, also through a replica.
    site.local(site.others.get("kept")).delete(key)
    return happens(who, lambda: local.exists(key))


def forwarded_wait_for_a_lock(site, who):
    wire = Wire(site.socket(who, site.others["kept"].tcp, server="kept"))
    return wait_for_a_lock(site, who, wire, "forwarded lock")


def write_behind_unread_replies(site, who):
    wire, local = Wire(site.socket(who, site.server.tcp, rcvhwm=1, rcvbuf=1 << 16)), site.local()
    local.set("large", bytes(1 << 20))
    count = (ROUTER_UNREAD_BYTES >> 20) + 10
    for _ in range(count):
        wire.send(("GET", "large"), flags=frames.READ_ONLY)
    wire.send(("SET", f"deferred {who}", 1))
    yield
    for _ in range(count if who == "kept" else 0):
        wire.receive()
    return happens(who, lambda: local.exists(f"deferred {who}"))


def subscription(site, who, client=None, channel="news"):
    local, channel = site.local(), f"{channel} {who}"
    pubsub = site.enter_context((client or site.client(who)).pubsub(ignore_subscribe_messages=True))
    pubsub.subscribe(channel)

    def hears(text):
        local.publish(channel, text)
        return (pubsub.get_message(timeout=0.1) or {}).get("data") == text

    wait_until(lambda: hears(b"before"))
    yield
    return happens(who, lambda: hears(b"after"))


def subscriber_that_was_silent(site, who):
    socket, local = site.socket(who, site.server.snapshot().hub_endpoints[3], zmq.SUB), site.local()
    with socket.get_monitor_socket(zmq.EVENT_DISCONNECTED, f"inproc://end.{who}") as monitor:
        yield
        socket.subscribe(b"")
        if who == "gone":
            return not monitor.poll(SOON_S * 1000)
    return happens(who, lambda: [local.publish("news kept", 1), socket.poll(100)][1])


def publisher(site, who):
    client = site.client(who)
    client.publish("nobody", 1)
    yield
    with contextlib.suppress(*REFUSED):
        return client.publish("nobody", 1) >= 0


def near_cache(site, who):
    cache = site.enter_context(shmcache.Cache(site.server.tcp, near=10, timeout=SOON_S, **site.access(who)))
    cache.set(f"near {who}", 1)
    assert [cache.get(f"near {who}") for _ in range(3)] == [1] * 3
    yield
    with shmcache.Cache(site.server.url) as local:
        local.set(f"near {who}", 2)
    return happens(who, lambda: cache.get(f"near {who}") == 2)


def replication(site, who):
    local, copy = site.local(), site.local(site.others[who])
    yield
    local.set(f"copied {who}", 1)
    return happens(who, lambda: copy.exists(f"copied {who}"))


def channels_of_a_replica(site, who):
    return subscription(site, who, site.local(site.others[who]), "linked")


def forwarded_write(site, who):
    local, wire = site.local(), Wire(site.socket("kept", site.others[who].tcp, server=who))
    wait_until(lambda: wire.ask(("SET", "forwarded", 1)) == ["OK"])
    yield
    wire.send(("SET", f"forwarded {who}", 1))
    return happens(who, lambda: local.exists(f"forwarded {who}"))


def call_to_the_relay(site, who):
    socket, call = site.socket(who, status(site.server)["relay"]), control.request("replicas", {})
    assert answers("kept", socket, call) and socket.recv_multipart()
    yield
    return answers(who, socket, call)


def published_log(site, who):
    endpoint = Wire(site.socket(who, site.server.tcp)).control("replication")["log"]
    socket, local = site.socket(who, endpoint, zmq.SUB), site.local()
    socket.subscribe(b"log/0\0")

    def hears(text):
        local.set("logged", text)
        return any(text in socket.recv() for _ in iter(lambda: socket.poll(20), 0))

    wait_until(lambda: hears(b"before"))
    yield
    return happens(who, lambda: hears(f"after for {who}".encode()))


def start_server(site, **options):
    site.server = site.enter_context(primary(**site.options("server", **options)))


@pytest.mark.slow
def test_a_key_leaves_the_authorized_ones(site):
    start_server(site, channels=True)
    for who in BOTH:
        options = site.options(who, channels=True, forward_writes=True)
        site.others[who] = site.enter_context(replica(site.server, **options))
    rows = (
        write_behind_unread_replies,
        *(native_client, connection_that_was_silent, native_blocking_command, near_cache),
        *(wait_for_a_lock, forwarded_wait_for_a_lock, subscription, subscriber_that_was_silent, publisher),
        *(replication, channels_of_a_replica, forwarded_write, call_to_the_relay, published_log),
    )
    processes = [(site.server, role) for role in ("router", "hub", "relay")]
    check(rows, site, lambda: site.revoke([site.authorized], *processes, (site.others["kept"], "router")))

    shutil.copy(site.keys / "gone.pub", site.authorized)
    copy = site.local(site.others["gone"])
    wait_until(lambda: copy.exists("copied gone"), 2 * SOON_S, "the replica returns")
    assert site.client("gone").set("back", 1)


def test_only_a_valid_list_closes_connections(site):
    site.server = site.enter_context(running_instance(**site.options("server")))
    wire = Wire(site.socket("kept", site.server.tcp))
    assert wire.ask(("INCR", "n")) == [1]

    def revoke():
        away = site.authorized.rename(site.authorized.with_name("away"))
        wait_until(lambda: "a list of keys is missing" in site.server.log())
        (away / "kept.pub").write_text("nonsense")
        away.rename(site.authorized)
        wait_until(lambda: "cannot reload" in site.server.log())
        shutil.copy(site.keys / "kept.pub", site.authorized)
        site.revoke([site.authorized], (site.server, "router"))

    check([native_client], site, revoke)
    assert wire.ask(("INCR", "n")) == [2]


def write_for_a_restarting_worker(site, who):
    wire = Wire(site.socket(who, site.server.tcp))
    wire.send(("SET", f"late {who}", 1))
    wire.control("clock")
    yield
    os.kill(site.server.pid, signal.SIGCONT)
    assert Wire(site.socket("kept", site.server.tcp)).ask(("SET", "last", 1)) == ["OK"]
    return happens(who, lambda: site.local().exists(f"late {who}"))


@pytest.mark.slow
def test_a_key_is_revoked_while_a_worker_is_down(site):
    site.server = site.enter_context(running_instance(**site.options("server", unavailable_wait="60s")))
    worker = psutil.Process(site.server.worker_pid())
    suspend(site.server.pid)
    site.callback(os.kill, site.server.pid, signal.SIGCONT)
    worker.kill()
    wait_until(lambda: worker.status() == psutil.STATUS_ZOMBIE and worker.num_threads() == 1)
    check(
        [write_for_a_restarting_worker], site, lambda: site.revoke([site.authorized], (site.server, "router"))
    )


def call_of_an_operator(site, who):
    socket = site.socket(who, status(site.server)["relay"])
    yield
    socket.send_multipart(control.request("detach", {"replica": "x", "instance": "x", "patience_ms": 1}))
    return control.read_reply(socket.recv_multipart()) == {}


@pytest.mark.slow
def test_a_key_leaves_the_operators(site):
    start_server(site, operator_keys=site.nodes)
    # Without a replica, no log is published.
    site.enter_context(replica(site.server, **site.options("server")))
    check(
        [call_of_an_operator, published_log], site, lambda: site.revoke([site.nodes], (site.server, "relay"))
    )


def writes_of_a_peer(site, who):
    local, other = site.local(), site.local(site.others[who])
    yield
    other.set(f"merged {who}", 1)
    return happens(who, lambda: local.exists(f"merged {who}"))


@pytest.mark.slow
def test_a_key_leaves_the_peers(site):
    """Each peer connects to the other, so its key is on two lists."""
    names = ("server", *BOTH)
    address = {name: f"tcp://127.0.0.1:{free_port()}" for name in names}
    peers = {
        name: f"{curve.public_key(site.keys / f'{name}.pub').decode()} {address[name][6:]}\n" for name in BOTH
    }
    (listed := site.keys / "peers").write_text("".join(peers.values()))
    start_server(
        site, listen=address["server"], node=1, peers=",".join(map(address.get, BOTH)), peer_keys=listed
    )
    for node, who in enumerate(BOTH, 2):
        options = site.options(who, listen=address[who], node=node, peers=address["server"])
        site.others[who] = site.enter_context(primary(**options))
    for instance in (site.server, *site.others.values()):
        wait_caught_up(instance)

    def revoke():
        listed.write_text(peers["kept"])
        site.revoke([site.authorized], (site.server, "relay"))

    check([replication, writes_of_a_peer], site, revoke)


def call_to_the_agent(site, who):
    socket = site.socket(who, memory_of(site.server).node.agent)
    call = control.seal(control.request("state", {}))
    assert answers("kept", socket, call) and socket.recv_multipart()
    yield
    return answers(who, socket, call)


@pytest.mark.slow
def test_a_node_of_a_cluster_loses_its_key(site):
    etcd = site.enter_context(etcd_cluster())
    etcd.wait_ready()
    nodes = site.enter_context(replica_set(etcd, (1, 1, 1), starts=False, failover_after="10s"))
    for node, name in zip(nodes.nodes.values(), ("server", *BOTH), strict=True):
        node.options |= site.options(name)
        site.others[name] = node.start()
        if name != "server":
            nodes.settle()
    site.server = nodes.primary()
    processes = [(site.server, role) for role in ("relay", "agent")]
    check([replication, call_to_the_agent], site, lambda: site.revoke([site.authorized], *processes))


# --- ACL ---


class Port(contextlib.ExitStack):
    def __init__(self, instance):
        super().__init__()
        self.instance, self.changes = instance, {}
        self.admin = self.enter_context(redis.Redis(port=instance.resp_port, single_connection_client=True))

    def connect(self, rules, is_elsewhere):
        """The socket and id of a new user, who gets `rules` later. `is_elsewhere`: at the other gateway."""
        user = f"user{len(self.changes)}"
        self.admin.execute_command("ACL", "SETUSER", user, "on", ">p", "~a*", "~b*", "&a*", "&b*", "+@all")
        self.changes[user] = ("SETUSER", user, *rules.split()) if rules else ("DELUSER", user)
        while True:
            connection = redis.Connection(
                port=self.instance.resp_port, username=user, password="p", protocol=3
            )
            self.callback(connection.disconnect)
            connection.send_command("CLIENT", "ID")
            if ((id_ := connection.read_response()) >> 48 != self.admin.client_id() >> 48) == is_elsewhere:
                return connection._sock, id_

    def revoke(self):
        for change in self.changes.values():
            self.admin.execute_command("ACL", *change)


def receives(socket, text, seconds=SOON_S):
    """Whether it comes before the connection's end."""
    data = b""
    socket.settimeout(seconds)
    with contextlib.suppress(ConnectionError, TimeoutError):
        while text not in data and (more := socket.recv(1 << 20)):
            data = data[-100:] + more
    return text in data


def acl_row(name, rules, commands, cause, reply=b"secret", *, first="", then="", is_elsewhere=False):
    """The order: the admin's `first`, the user's `commands`, the change, the admin's `cause`, and `then`.

    `;` separates commands, and KEY stands for the row's own key.
    """

    def row(port, who):
        key = f"a{uuid.uuid4().hex}"

        def lines(text):
            return [line for line in text.replace("KEY", key).split(";") if line]

        def run(text):
            for line in lines(text):
                port.admin.execute_command(*line.split())

        def send(text):
            with contextlib.suppress(ConnectionError):
                socket.sendall("".join(f"{line}\r\n" for line in lines(text)).encode())

        socket, id_ = port.connect(
            rules if who == "gone" else "-flushall resetchannels &a* ~c*", is_elsewhere
        )
        run(first)
        send(commands)
        if begun := next((text for word, text in BEGUN.items() if word in commands), None):
            assert receives(socket, begun)
        elif not is_elsewhere and not first.startswith("CLIENT PAUSE"):
            wait_until(lambda: "b" in port.admin.client_list(client_id=[id_])[0]["flags"])
        yield
        if who == "gone" and is_elsewhere:
            # That gateway gets no packet. It has acted when it has closed the connection.
            receives(socket, b"\n")
        run(cause)
        send(then)
        return receives(socket, reply, patience(who))

    row.__name__ = name
    return row


BEGUN = {"PING": b"PONG", "SYNC": b"REDIS", "MULTI": b"QUEUED"}
PUSH, PUBLISH = "RPUSH KEY secret", "PUBLISH KEY secret"
TRACK, INVALIDATED = "CLIENT TRACKING ON;GET KEY;PING", b"invalidate"
WAITS = [
    acl_row("BLPOP of a deleted user", "", "BLPOP KEY 0", PUSH),
    acl_row("BLPOP without its key", "resetkeys ~b*", "BLPOP KEY 0", PUSH),
    acl_row("BLPOP without its command", "-blpop", "BLPOP KEY 0", PUSH),
    acl_row("BLPOP in database 1", "resetkeys", "SELECT 1;BLPOP KEY 0", f"{PUSH};MOVE KEY 1"),
    acl_row("BLMOVE without its target", "resetkeys ~a*", "BLMOVE KEY bKEY LEFT LEFT 0", PUSH),
    acl_row("XREAD", "resetkeys %W~a*", "XREAD BLOCK 0 STREAMS KEY 0", "XADD KEY * a secret"),
    acl_row("lock", "-set", "SET KEY me NX WAIT 600000", "DEL KEY", b"OK", first="SET KEY 1"),
    acl_row("lease", "resetkeys", "LEASE KEY me 1000 UNTIL EXISTS WAIT 600000", PUSH, b"READY"),
]
OTHERS = [
    acl_row("BLPOP at another gateway", "-blpop", "BLPOP KEY 0", PUSH, is_elsewhere=True),
    acl_row("MULTI", "-append", "MULTI;APPEND KEY secret", "", b":6", then="EXEC"),
    acl_row("SUBSCRIBE without its channel", "resetchannels", "SUBSCRIBE KEY;PING", PUBLISH),
    acl_row("SUBSCRIBE without its command", "-subscribe", "SUBSCRIBE KEY;PING", PUBLISH),
    acl_row("PSUBSCRIBE", "-@pubsub", "PSUBSCRIBE a*;PING", PUBLISH),
    acl_row("SSUBSCRIBE", "-ssubscribe", "SSUBSCRIBE KEY;PING", f"S{PUBLISH}"),
    acl_row("tracking without its command", "-client|tracking", TRACK, "SET KEY 1", INVALIDATED),
    acl_row("tracking without its key", "resetkeys ~b*", TRACK, "SET KEY 1", INVALIDATED),
    acl_row("tracking without reads", "-@read", TRACK, "SET KEY 1", INVALIDATED),
    acl_row("BCAST", "resetkeys ~b*", "CLIENT TRACKING ON BCAST PREFIX KEY;PING", "SET KEY 1", INVALIDATED),
    acl_row("RDB file", "-sync", "SYNC", "", b"\xff" + bytes(8)),
]
# Each changes the path of all other commands.
ALONE = [
    acl_row("MONITOR", "-monitor", "MONITOR;PING", "ECHO secret"),
    acl_row("paused write", "-incr", "INCR KEY", "CLIENT UNPAUSE", b":1", first="CLIENT PAUSE 600000 WRITE"),
]


@pytest.fixture(scope="module")
def gateways():
    with running_instance(resp="127.0.0.1:0", resp_processes=2, channels=True, memory="128MB") as instance:
        yield instance


@pytest.mark.parametrize("rows", [WAITS + OTHERS, ALONE[:1], ALONE[1:]], ids=["most", "MONITOR", "pause"])
@pytest.mark.slow
def test_a_user_loses_a_permission(gateways, rows):
    with Port(gateways) as port:
        # The RDB file must not fit into the sockets' buffers.
        port.admin.mset({f"large{number}": os.urandom(1 << 20).hex() for number in range(8)})
        check(rows, port, port.revoke)


@pytest.mark.slow
def test_a_user_loses_a_permission_after_a_worker_has_died(gateways):
    """The gateway's Python has the waits then."""

    def revoke():
        gateways.wait_healed(0, gateways.kill_worker())
        port.revoke()

    with Port(gateways) as port:
        check(WAITS, port, revoke)
