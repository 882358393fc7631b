"""Read replicas follow their set's primary, serve their own region, and never count or take over."""

import contextlib
import io
import json

import pytest

import shmcache
from shmcache.cli.cluster.probes import check_ready
from shmcache.cli.doctor.cluster_checks import check_size
from shmcache.errors import NotReplicated, ShmcacheError
from shmcache.observation.cluster_status import read_status
from shmcache.protocol.wire import control
from shmcache.protocol.wire.membership import ALONE
from tests.cluster.redis_port import RESP, Raw
from tests.cluster.test_failover import fill, has_keys
from tests.procedures import data
from tests.support import netns
from tests.support.etcd import etcd_cluster
from tests.support.hosts import hosts
from tests.support.instance import wait_until
from tests.support.replica_set import (
    SETTLE_S,
    agent_call,
    despite_slow_etcd,
    has_lease,
    memory_of,
    replica_set,
    request_failover,
)
from tests.support.sharded import sharded_cluster
from tests.support.words import in_process


@pytest.fixture
def cluster(capsys):
    return lambda *words: in_process(capsys, "cluster", *words, "--timeout", 20)


def eventually(condition):
    def holds():
        with contextlib.suppress(ShmcacheError):
            return condition()

    return wait_until(holds, SETTLE_S)


def follows(reader, primary):
    eventually(lambda: check_ready(reader.name, 10) and memory_of(reader).state == memory_of(primary).state)
    reader_id = memory_of(reader).node.id
    eventually(lambda: reader_id in [lag[0] for lag in agent_call(primary, "state")["relay"]["lags"]])


@pytest.fixture(scope="module")
def pair(etcd):
    """A primary and its read replica."""
    with replica_set(etcd, (1, 1), starts=False, failover_after="5s", **RESP) as nodes:
        primary, reader = nodes.nodes.values()
        reader.options["read_replica"] = True
        nodes.start()
        follows(reader, primary)
        yield primary, reader


def test_a_read_replica_serves_reads_and_forwards_writes(pair):
    primary, reader = pair
    for url in (reader.url, f"{reader.tcp}?direct=true"):
        with shmcache.connect(url, timeout=30) as client:
            client.set("key", url)
            assert client.get("key") == url.encode()
        with shmcache.connect(primary.url, timeout=30) as client:
            assert client.get("key") == url.encode()


def test_a_primary_with_a_read_replica_is_a_set_of_one_node(pair):
    primary, reader = pair
    assert memory_of(primary).state.standby == ALONE
    with shmcache.connect(primary.url, timeout=30, ack_timeout=0.3) as client:
        client.with_options(ack="all").set("key", 1)
        with pytest.raises(NotReplicated):
            client.with_options(ack=1).set("key", 2)
    with Raw(primary.resp_port) as port:
        assert port.ask("CONFIG SET min-replicas-to-write 1")
        try:
            eventually(lambda: "NOREPLICAS" in str(port.ask("SET key 3")))
        finally:
            port.ask("CONFIG SET min-replicas-to-write 0")
            eventually(lambda: "NOREPLICAS" not in str(port.ask("SET key 4")))
    assert (
        check_size("x", read_status(reader.name)).finding == "1 node besides 1 read replica(s): no failover"
    )


def test_the_primary_names_no_read_replica_to_clients(pair):
    primary, _ = pair
    assert list(control.call(primary.tcp, "topology", {}, 30)["cluster"]["nodes"]) == ["a"]
    with Raw(primary.resp_port) as port:
        assert (
            port.ask("SENTINEL REPLICAS s0") == port.ask("SENTINEL SENTINELS s0") == port.ask("ROLE")[2] == []
        )


def test_the_commands_show_the_role_and_refuse_to_promote_it(pair, cluster):
    primary, reader = pair
    (found,) = json.loads(cluster("status", "--json", "--name", reader.name).stdout)["sets"]
    assert [node["role"] for node in found["nodes"]] == ["primary", "read_replica"]
    assert b"read replica" in cluster("status", "--name", reader.name).stdout
    assert (
        b"is a read replica"
        in despite_slow_etcd(cluster, "failover", "--to", "b", "--name", primary.name).stderr
    )
    assert b"besides read replicas" in cluster("leave", "--name", primary.name).stderr


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_distant_read_replica_follows_failovers_and_never_counts():
    with contextlib.ExitStack() as stack:
        wires = stack.enter_context(hosts(2, wire="user"))
        etcd = stack.enter_context(
            etcd_cluster(hosts=[(wires[0].address, netns.command_prefix(wires[0].namespace))])
        )
        options = {"curve": "off", "etcd_plaintext": True, "failover_after": "3s"}
        nodes = stack.enter_context(replica_set(etcd, (2, 1, 1), starts=False, **options))
        reader = nodes.nodes["c"]
        reader.options["read_replica"] = True
        for number, node in enumerate(nodes.nodes.values()):
            host = wires[int(node is reader)]
            node.prefix = netns.command_prefix(host.namespace)
            node.options["listen"] = f"tcp://{host.address}:{7400 + number}"
        wires.wire().set(delay_ms=50)
        with wires[0].inside():
            etcd.wait_ready()
        nodes.start()

        def settle():
            primary = nodes.primary()
            eventually(lambda: memory_of(primary).state.has_standby and not memory_of(primary).pending)
            follows(reader, primary)
            return primary

        primary = settle()
        fill(primary)
        with (
            shmcache.connect(primary.url, timeout=30, ack=2, ack_timeout=1) as client,
            pytest.raises(NotReplicated),
        ):
            client.set("key", 1)
        far = stack.enter_context(shmcache.connect(reader.url, timeout=30))
        request_failover(primary)
        nodes.primary(other_than=primary)
        primary = settle()
        assert far.incr("count") == 1

        wires.wire().partition()
        with shmcache.connect(primary.url, timeout=30, ack="all", ack_timeout=20) as client:
            client.incr("count")
        nodes.kill_host(primary)
        with shmcache.connect(nodes.primary().url, timeout=30) as client:
            assert client.incr("count") == 3
        assert far.get("count") == b"1"
        wires.heal()
        wires.wire().set(delay_ms=50)
        eventually(lambda: far.get("count") == b"3")
        follows(reader, nodes.primary())
        assert far.incr("count") == 4
        assert has_keys(reader)


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("loses_etcd", [False, True])
def test_a_read_replica_takes_over_only_after_a_restart_without_the_option(
    etcd, cluster, monkeypatch, loses_etcd
):
    with replica_set(etcd, (1, 1), starts=False, ephemeral=False) as nodes, contextlib.ExitStack() as stack:
        primary, reader = nodes.nodes.values()
        reader.options["read_replica"] = True
        nodes.start()
        follows(reader, primary)
        expected = data.fill_all(primary, reader)
        nodes.kill_host(primary)
        with pytest.raises(AssertionError, match="node a is the primary of set s0"):
            primary.start(read_replica=True)
        force = "failover", "--accept-loss", "--name", reader.name
        eventually(lambda: b"is a read replica" in cluster(*force).stderr)
        reader.stop()
        if loses_etcd:
            empty = stack.enter_context(etcd_cluster())
            empty.wait_ready()
            reader.options["etcd"], force = empty.option, ("recover", "--name", reader.name)
        reader.start(read_replica=False)

        def is_forced():
            typed = nodes.name.encode() if loses_etcd else b"s0"
            monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(typed)))
            return cluster(*force).returncode == 0

        eventually(is_forced)
        assert has_lease(reader)
        assert data.state(reader) == expected
        primary.start(etcd=reader.options["etcd"])
        follows(primary, reader)
        assert data.state(primary) == expected


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_other_sets_are_read_from_the_read_replicas_of_the_same_zone(etcd):
    options = {"resp_cluster": True, "failover_after": "5s"} | RESP
    with sharded_cluster(etcd, ((1, 1), (1, 1)), settles=False, **options) as found:
        readers = []
        for one in found.sets.values():
            primary, reader = one.settle()
            reader.stop()
            readers.append(reader.start(read_replica=True, zone="eu"))
            follows(reader, primary)
            eventually(lambda primary=primary: memory_of(primary).state.standby == ALONE)
        eventually(lambda: sum(node.is_read_replica for node in memory_of(readers[0]).nodes.values()) == 2)
        with Raw(primary.resp_port) as port:
            assert [len(entry) for entry in port.ask("CLUSTER SLOTS")[:2]] == [3, 3]
            assert len(port.ask("CLUSTER NODES").splitlines()) == 2
        key = found.key_in("s1")
        with (
            shmcache.connect(readers[0].url, timeout=30) as client,
            shmcache.Cache(readers[0].url, timeout=30) as cache,
        ):
            client.set(key, "value")
            assert client.get(key) == b"value"
            for number in range(8):
                cache.set(f"k{number}", number)
                assert cache.get(f"k{number}") == number
                with cache.lock(f"lock{number}"):
                    cache.delete(f"k{number}")
            found.sets["s1"].kill_host(primary)
            assert client.get(key) == b"value"
