"""With --resp-cluster, the Redis port speaks Redis Cluster."""

import asyncio
import contextlib
import hashlib
import random
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from shmcache._engine import key_slot
from shmcache.protocol.commands import TABLE
from tests.cluster.handshakes import CLIENTS, Server
from tests.cluster.redis_port import RESP, Raw, fail_over, fields, port_of, tls_options
from tests.cluster.test_joining import refusal
from tests.resp.replies import unordered
from tests.resp.test_random_commands import ask
from tests.support import command_forms
from tests.support.instance import instance_folder, wait_until
from tests.support.ports import free_port
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis
from tests.support.replica_set import SETTLE_S, memory_of, replica_set
from tests.support.sharded import sharded_cluster
from tests.support.signals import stopped
from tests.support.tiers import scaled

pytestmark = pytest.mark.slow

OPTIONS = RESP | {"resp_cluster": True}
CROSSSLOT = "-CROSSSLOT Keys in request don't hash to the same slot"
DOWN = "-CLUSTERDOWN The cluster is down"


def moved(key, node):
    return f"-MOVED {key_slot(key)} 127.0.0.1:{node.resp_port}"


def run(name, *words):
    words = [program_or_skip(name), *map(str, words)]
    return subprocess.run(words, capture_output=True, text=True, check=True, timeout=SETTLE_S).stdout


def wait_listed(cluster):
    """Until every node lists all running nodes, and no others, in CLUSTER SLOTS."""

    def lists_all(node):
        with Raw(node.resp_port) as raw:
            ports = {one[1] for entry in raw.ask("CLUSTER SLOTS") for one in entry[2:]}
        return ports == {one.resp_port for one in cluster.running()}

    wait_until(lambda: all(map(lists_all, cluster.running())), SETTLE_S, "all nodes are listed")


@pytest.fixture(scope="module")
def cluster(etcd, tmp_path_factory):
    options = OPTIONS | tls_options(tmp_path_factory.mktemp("tls"))
    with sharded_cluster(etcd, ((2, 1), (1,)), failover_after="20s", **options) as found:
        wait_listed(found)
        yield found


@pytest.fixture
def nodes(cluster):
    """The primary and the replica of s0, and the primary of s1. They have no keys."""
    found = [*cluster.sets["s0"].settle(), cluster.sets["s1"].primary()]
    for node in (found[0], found[2]):
        with Raw(node.resp_port, "FLUSHALL"):
            pass
    return found


def test_keys_of_other_sets_and_of_several_slots_are_refused(cluster, nodes):
    primary, _, other = nodes
    own, second, foreign = cluster.key_in("s0"), cluster.key_in("s0", "b"), cluster.key_in("s1")
    with Raw(primary.resp_port, f"SET {own} 1", "ASKING") as raw:
        for form in (
            "GET @", "SET @ 1", "BLPOP @ 0", "WATCH @", "EVAL return 1 @", "MEMORY USAGE @", "LEASE @ me 100",
            "SPUBLISH @ m", "SSUBSCRIBE @", "SUNSUBSCRIBE @", "MIGRATE 127.0.0.1 0 @ 0 1",
        ):  # fmt: skip
            assert raw.ask(form.replace("@", foreign)) == moved(foreign, other), form
        assert raw.ask(f"MGET {own} {second}") == raw.ask(f"SSUBSCRIBE {own} {second}") == CROSSSLOT
        raw.send("MULTI", f"INCR {own}", f"GET {foreign}", "EXEC")
        assert [raw.reply() for _ in range(4)][2:] == [
            moved(foreign, other),
            "-EXECABORT Transaction discarded because of previous errors.",
        ]
        raw.send("MULTI", f"INCR {own}", f"INCR {second}", "EXEC")
        assert [raw.reply() for _ in range(4)] == ["+OK", "+QUEUED", "+QUEUED", CROSSSLOT]
        raw.send("MULTI", "SELECT 1", f"INCR {own}", "EXEC")
        assert [raw.reply() for _ in range(4)][3] == ["-ERR SELECT is not allowed in cluster mode", 2]
        assert raw.ask(f"MGET {own} {{{own}}}x") == [b"2", "$-1"]
        assert raw.ask(f"CLUSTER GETKEYSINSLOT {key_slot(own)} 5") == [own.encode()]
        assert raw.ask(f"CLUSTER COUNTKEYSINSLOT {key_slot(foreign)}") == 0
        assert raw.ask("DBSIZE") == 1


def test_a_node_that_learns_of_several_sets_from_etcd_needs_the_option(cluster, etcd):
    with instance_folder(
        cluster=cluster.name, replica_set="s1", etcd=etcd.option, node_name="x", **RESP
    ) as node:
        assert "add --resp-cluster" in refusal(node)


def test_a_replica_serves_only_reads_after_readonly(cluster, nodes):
    primary, replica, other = nodes
    key, foreign = cluster.key_in("s0"), cluster.key_in("s1")
    with Raw(primary.resp_port, f"SET {key} v") as writer, Raw(replica.resp_port) as raw:
        assert raw.ask(f"GET {key}") == moved(key, primary)
        assert raw.ask("READONLY") == "+OK"
        wait_until(lambda: raw.ask(f"GET {key}") == b"v", SETTLE_S, "the replicated value")
        assert raw.ask(f"GET {foreign}") == moved(foreign, other)
        assert raw.ask(f"SET {key} w") == moved(key, primary)
        assert raw.ask("FLUSHALL").startswith("-READONLY")
        raw.send("MULTI", f"GET {key}", "EXEC", "MULTI", f"DEL {key}", "DISCARD")
        assert [raw.reply() for _ in range(6)][2:5] == [[b"v"], "+OK", moved(key, primary)]
        for undo in ("READWRITE", "RESET"):
            raw.send("READONLY", undo, f"GET {key}")
            assert [raw.reply() for _ in range(3)][2] == moved(key, primary)
        assert raw.ask(f"SSUBSCRIBE {key}") == [b"ssubscribe", key.encode(), 1]
        with ThreadPoolExecutor(1) as pool:
            heard = pool.submit(raw.reply)
            # The subscription takes a moment to reach the primary's hub.
            wait_until(lambda: writer.ask(f"SPUBLISH {key} m") != "" and heard.done(), SETTLE_S, "a message")
        assert heard.result() == [b"smessage", key.encode(), b"m"]


@pytest.mark.parametrize("tls", [False, True])
def test_the_handshakes_of_cluster_clients_name_the_kind_of_port_that_they_used(nodes, tls):
    primary, replica, other = (port_of(node, tls=tls) for node in nodes)
    for client in CLIENTS:
        with Raw(primary, tls=tls) as raw:
            Server("cluster", {primary, other}, {replica}).replay(raw, client)


def test_a_client_with_tls_is_redirected_to_ports_with_tls(cluster, nodes):
    primary, replica, other = (port_of(node, tls=True) for node in nodes)
    own, foreign = cluster.key_in("s0"), cluster.key_in("s1")
    with Raw(replica, tls=True) as raw, Raw(nodes[1].resp_port) as watcher:
        # With a monitor, Python redirects.
        for monitor in ("PING", "MONITOR"):
            watcher.ask(monitor)
            for form in ("SET @ 1", "BLPOP @ 0", "LEASE @ me 100"):
                for key, port in ((own, primary), (foreign, other)):
                    assert raw.ask(form.replace("@", key)) == f"-MOVED {key_slot(key)} 127.0.0.1:{port}"
            assert raw.ask(f"SSUBSCRIBE {foreign}").endswith(f":{other}")
        [found] = raw.ask("CLUSTER SHARDS")[1][3]
        assert found[2:6] == [b"port", nodes[2].resp_port, b"tls-port", other]


def test_nodes_describe_the_cluster(cluster, nodes):
    def id_of(node):
        memory = memory_of(node)
        return hashlib.sha1((memory.cluster_id + memory.node.name).encode()).hexdigest().encode()

    entries = [[b"127.0.0.1", node.resp_port, id_of(node), []] for node in nodes]
    by_set, shard_ids = {"s0": entries[:2], "s1": entries[2:]}, []
    for node in nodes:
        with Raw(node.resp_port) as raw:
            assert raw.ask("CLUSTER SLOTS") == [[*one[:2], *by_set[one[2]]] for one in cluster.owners.runs]
            assert raw.ask("CLUSTER MYID") == id_of(node)
            shard_ids.append(raw.ask("CLUSTER MYSHARDID"))
            shards = raw.ask("CLUSTER SHARDS")
            assert shards[1][1][:4] == [128, 255, 384, 511]
            roles = [[(one[1], one[11], one[15]) for one in shard[3]] for shard in shards]
            assert roles[0] == [(entries[0][2], b"master", b"online"), (entries[1][2], b"replica", b"online")]
            [line] = raw.ask(f"CLUSTER REPLICAS {id_of(nodes[0]).decode()}")
            assert line.startswith(id_of(nodes[1])) and line in raw.ask("CLUSTER NODES").splitlines()
            assert "not a master" in raw.ask(f"CLUSTER REPLICAS {id_of(nodes[1]).decode()}")
            info = set(raw.ask("CLUSTER INFO").split())
            assert {b"cluster_state:ok", b"cluster_known_nodes:3", b"cluster_size:2"} <= info
            assert (raw.info("cluster")["cluster_enabled"], raw.info("server")["redis_mode"]) == (
                "1",
                "cluster",
            )
            assert fields(raw.ask("HELLO")[8:10]) == {"mode": "cluster"}
            assert "`shmcache cluster`" in raw.ask("CLUSTER FAILOVER")
    assert shard_ids[0] == shard_ids[1] != shard_ids[2]


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py(nodes, protocol):
    address = {"host": "127.0.0.1", "port": nodes[1].resp_port, "protocol": protocol}
    values = {f"k{number}": b"%d" % number for number in range(40)}
    with redis.RedisCluster(**address) as client:
        client.mset_nonatomic(values)
        pipeline = client.pipeline()
        for key in values:
            pipeline.get(key)
        assert pipeline.execute() == list(values.values())
        assert sorted(client.scan_iter()) == sorted(key.encode() for key in values)
        assert client.pipeline(transaction=True).incr("{a}1").incr("{a}2").execute() == [1, 1]
        script = client.script_load("return redis.call('get', KEYS[1])")
        assert [client.evalsha(script, 1, key) for key in values] == list(values.values())
    balanced = {"load_balancing_strategy": redis.cluster.LoadBalancingStrategy.ROUND_ROBIN_REPLICAS}
    with (
        redis.RedisCluster(**address, **balanced) as client,
        Raw(nodes[1].resp_port, "CONFIG RESETSTAT") as raw,
    ):
        wait_until(lambda: {key: client.get(key) for key in values} == values, SETTLE_S, "replicated values")
        assert "rejected_calls=0" in raw.info("commandstats")["cmdstat_get"]

    async def use():
        async with redis.asyncio.RedisCluster(**address) as client:
            assert await asyncio.gather(*map(client.get, values)) == list(values.values())
            assert await client.pipeline().incr("k1").incr("k2").incr("k3").execute() == [2, 3, 4]

    asyncio.run(use())


def test_redis_loads_the_files_of_a_cluster_backup(cluster, nodes, tmp_path):
    port, keys = nodes[1].resp_port, [cluster.key_in(name) for name in cluster.sets]
    for key in keys:
        run("redis-cli", "-c", "-p", port, "SET", key, "saved")
    run("redis-cli", "--cluster", "backup", f"127.0.0.1:{port}", tmp_path)
    found = []
    for path in tmp_path.glob("*.rdb"):
        with real_redis(
            program_or_skip("redis-server"), "--dir", str(tmp_path), "--dbfilename", path.name
        ) as real:
            found.append(real.client.mget(keys))
    assert len(found) == 2 and [b"saved", None] in found and [None, b"saved"] in found


def test_redis_tools(cluster, nodes):
    port = nodes[1].resp_port
    for name in cluster.sets:
        assert run("redis-cli", "-c", "-p", port, "INCR", cluster.key_in(name)) == "1\n"
    report = run("redis-cli", "--cluster", "check", f"127.0.0.1:{port}")
    assert "2 keys in 2 masters" in report and "All 16384 slots covered" in report and "[ERR]" not in report
    report = run("redis-benchmark", "--cluster", "-p", port, "-n", 200, "-c", 4, "-t", "set,get,mset", "-q")
    assert report.count("requests per second") == 3


# --- beside a real Redis Cluster ---
@pytest.fixture
def peers(cluster, tmp_path):
    """A real node for each set, with the same slots."""
    with contextlib.ExitStack() as stack:
        found, buses = [], [free_port() for _ in cluster.sets]
        for name, bus in zip(cluster.sets, buses, strict=True):
            words = ["--cluster-enabled", "yes", "--cluster-port", str(bus), "--dir", str(tmp_path)]
            words += ["--cluster-config-file", f"{name}.conf"]
            peer = stack.enter_context(real_redis(program_or_skip("redis-server"), *words))
            edges = [edge for *edges, owner in cluster.owners.runs if owner == name for edge in edges]
            peer.client.execute_command("CLUSTER", "ADDSLOTSRANGE", *edges)
            found.append(stack.enter_context(Raw(peer.port)))
        ports = [raw.socket.getpeername()[1] for raw in found]
        assert found[0].ask(f"CLUSTER MEET 127.0.0.1 {ports[1]} {buses[1]}") == "+OK"
        wait_until(lambda: all(b"state:ok" in raw.ask("CLUSTER INFO") for raw in found), SETTLE_S, "Redis")
        yield dict(zip(ports, found, strict=True))


class Packets(Raw):
    """For `ask`, which sends bytes."""

    def send(self, data):
        self.socket.sendall(data)


def random_command(pick, tag):
    """With a `tag`, most keys share its slot."""
    key = pick.choice(command_forms.ALL_KEYS)
    other = pick.choice(command_forms.ALL_KEYS)
    extras = [
        ["EVAL", "return redis.call('type', KEYS[1])", "1", key],
        ["EVAL", "return redis.call('del', unpack(KEYS))", "2", key, other],
        ["EVAL_RO", "return #ARGV", "0", key],
        ["SPUBLISH", key, "message"],
        ["SELECT", pick.choice(["0", "1", "99", "x"])],
        ["SORT", key, "BY", "nosort", "LIMIT", "0", "0"],
    ]
    words = pick.choice(extras) if pick.random() < 0.1 else command_forms.command(pick)
    # Encodings and reference counts are documented differences, and a TTL depends on the clock.
    if words[0] in ("OBJECT", "TTL"):
        words = pick.choice([["OBJECT", "UNKNOWN", key], ["TYPE", key]])
    is_tagged = [word in command_forms.ALL_KEYS and tag and pick.random() < 0.95 for word in words]
    return [(tag + word if tagged else word).encode() for word, tagged in zip(words, is_tagged, strict=True)]


def has_countable_keys(words):
    """If numkeys is wrong, Redis finds no keys, while shmcache may redirect the command."""
    at = TABLE[name].numkeys if (name := words[0].decode()) in TABLE else 0
    return not at or (len(words) > at and words[at].isdigit() and 0 < int(words[at]) < len(words) - at)


def move_real_slot(slot, source, target):
    """As `redis-cli --cluster reshard` does."""
    source_id, target_id = (raw.ask("CLUSTER MYID").decode() for raw in (source, target))
    assert target.ask(f"CLUSTER SETSLOT {slot} IMPORTING {source_id}") == "+OK"
    assert source.ask(f"CLUSTER SETSLOT {slot} MIGRATING {target_id}") == "+OK"
    for key in source.ask(f"CLUSTER GETKEYSINSLOT {slot} 1000"):
        assert (
            source.ask(f"MIGRATE 127.0.0.1 {target.socket.getpeername()[1]} {key.decode()} 0 60000") == "+OK"
        )
    for raw in (target, source):
        assert raw.ask(f"CLUSTER SETSLOT {slot} NODE {target_id}") == "+OK"


def test_replies_and_redirects_are_those_of_redis_cluster(cluster, nodes, peers):
    pick, ours = random.Random(29), [nodes[0].resp_port, nodes[2].resp_port]
    tags = ["", *(f"{{{cluster.key_in(name)}}}" for name in cluster.sets)]
    codes = set()

    def same_form(reply, ports):
        if isinstance(reply, str) and reply.startswith("-MOVED"):
            head, _, port = reply.rpartition(":")
            return f"{head} node {ports.index(int(port))}"
        return unordered(reply)

    with contextlib.ExitStack() as stack:
        pairs = [
            [stack.enter_context(Packets(port)) for port in pair] for pair in zip(ours, peers, strict=True)
        ]
        slots = {key_slot(tags[1]), *map(key_slot, command_forms.ALL_KEYS)}
        slots = sorted(slot for slot in slots if cluster.owners.by_slot[slot] == "s0")
        # The slots go to s1 with their keys, and come back.
        third = scaled(300, 1000)
        moves = {third: ("s1", [*peers.values()]), 2 * third: ("s0", [*peers.values()][::-1])}
        for turn in range(3 * third):
            if turn in moves:
                cluster.move(",".join(map(str, slots)), moves[turn][0])
                for slot in slots:
                    move_real_slot(slot, *moves[turn][1])
                for pair in pairs:
                    counts = [[b"CLUSTER", b"COUNTKEYSINSLOT", b"%d" % slot] for slot in slots]
                    assert ask(pair[0], counts) == ask(pair[1], counts)
            tag, (own, real) = pick.choice(tags), pick.choice(pairs)
            commands = [random_command(pick, tag) for _ in range(pick.randint(1, 5))]
            commands = list(filter(has_countable_keys, commands))
            if pick.random() < 0.4:
                watched = [[b"WATCH", (tag + pick.choice(command_forms.ALL_KEYS)).encode()]]
                commands = [*watched[: pick.randrange(2)], [b"MULTI"], *commands, [b"EXEC"]]
            for words, found, expected in zip(commands, ask(own, commands), ask(real, commands), strict=True):
                assert same_form(found, ours) == same_form(expected, list(peers)), (words, commands)
                codes.add((words[0] == b"EXEC", str(found).split()[0]))
    assert {(False, "-MOVED"), (False, "-CROSSSLOT"), (True, "-CROSSSLOT"), (True, "-EXECABORT")} <= codes


# --- failovers ---
def test_only_the_slots_of_a_set_without_a_primary_are_down(etcd):
    with replica_set(etcd, (1,), initial_sets="s0,s1", **OPTIONS) as own, Raw(own.primary().resp_port) as raw:
        assert (raw.ask("SET b 1"), raw.ask("GET d")) == (DOWN, "$-1")
        assert {b"cluster_state:ok", b"cluster_slots_assigned:8192"} <= set(raw.ask("CLUSTER INFO").split())


def test_with_one_set_stopped_new_clients_still_connect(etcd):
    with sharded_cluster(etcd, ((1,), (1,)), **OPTIONS) as found:
        running, gone = (found.sets[name].primary() for name in ("s0", "s1"))
        server = Server("cluster", {running.resp_port, gone.resp_port}, set())
        gone.stop()
        with Raw(running.resp_port) as raw:
            wait_until(lambda: raw.ask(f"GET {found.key_in('s1')}") == DOWN, SETTLE_S, "the stop is known")
            assert b"cluster_slots_fail:8192" in raw.ask("CLUSTER INFO").split()
            assert raw.ask("CONFIG GET cluster-require-full-coverage")[1] == b"no"
        for client in CLIENTS:
            with Raw(running.resp_port) as raw:
                server.replay(raw, client)


def test_a_demoted_primary_redirects_and_a_fenced_one_is_down(etcd):
    with replica_set(etcd, (2, 1), failover_after="3s", **OPTIONS) as one:
        old = one.settle()[0]
        with (
            Raw(old.resp_port) as raw,
            Raw(old.resp_port) as blocked,
            Raw(old.resp_port, "MULTI", "INCR n") as multi,
        ):
            blocked.send("BLPOP list 0")
            raw.wait_blocked(1)
            count = 0
            with ThreadPoolExecutor(1) as pool:
                roles = pool.submit(fail_over, one)
                while (reply := raw.ask("INCR n")) == count + 1:
                    count += 1
            new = roles.result()[0]
            assert reply == raw.ask("GET n") == multi.ask("EXEC") == moved("n", new)
            assert blocked.reply() == moved("list", new)
            assert (blocked.ask("PING"), multi.ask("PING")) == ("+PONG", "+PONG")
        with Raw(new.resp_port) as raw, Raw(new.resp_port) as blocked:
            assert raw.ask("INCR n") == count + 1
            blocked.send("BLPOP list 0")
            raw.wait_blocked(1)
            with stopped(new.child_pid("agent"), old.child_pid("agent"), new.pid, old.pid):
                assert blocked.reply() == raw.ask("GET n") == raw.ask("INCR n") == DOWN


def test_a_client_writes_through_the_death_of_a_primary(etcd):
    with sharded_cluster(etcd, ((2, 1, 1), (1,)), failover_after="3s", **OPTIONS) as cluster:
        wait_listed(cluster)
        primary, standby, replica = cluster.sets["s0"].settle()
        other, ended = cluster.sets["s1"].primary(), threading.Event()
        keys, counts = {name: cluster.key_in(name) for name in cluster.sets}, dict.fromkeys(cluster.sets, 0)

        def write(name, client):
            with client:
                while not ended.wait(0.005):
                    assert client.set(keys[name], counts[name] + 1)
                    counts[name] += 1

        def wait_writes():
            goals = {name: count + 20 for name, count in counts.items()}
            wait_until(lambda: all(counts[name] >= goals[name] for name in goals), SETTLE_S, "writes")

        # RedisCluster does not pause between retries, so only their number makes them last.
        patient = {"socket_timeout": SETTLE_S, "retry": Retry(ConstantBackoff(0.2), 5000)}
        with ThreadPoolExecutor(2) as pool:
            writers = [
                pool.submit(write, "s0", redis.RedisCluster("127.0.0.1", other.resp_port, **patient)),
                pool.submit(write, "s1", redis.Redis("127.0.0.1", other.resp_port, retry=None)),
            ]
            try:
                wait_writes()
                cluster.sets["s0"].kill_host(primary)
                with Raw(replica.resp_port) as raw, Raw(standby.resp_port) as held:
                    target = moved(keys["s0"], standby)
                    wait_until(
                        lambda: raw.ask(f"GET {keys['s0']}") == target, SETTLE_S, "the standby is named"
                    )
                    assert held.ask(f"INCR {{{keys['s0']}}}held") == 1
                wait_writes()
            finally:
                ended.set()
                for writer in writers:
                    writer.result()
        wait_listed(cluster)
        with redis.RedisCluster("127.0.0.1", replica.resp_port) as client:
            assert {name: int(client.get(key)) for name, key in keys.items()} == counts
