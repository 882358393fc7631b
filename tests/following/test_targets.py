"""Imports that follow a Redis into a cluster, and over TCP."""

import pytest
import redis

import shmcache
from shmcache.cli.common.folder import keeper_call
from shmcache.errors import ResponseError
from tests.support.etcd import etcd_cluster
from tests.support.following import WAIT_S, address, importing, writing
from tests.support.instance import wait_until
from tests.support.redis_files import LIBRARY, contents
from tests.support.replica_set import despite_slow_etcd
from tests.support.sharded import sharded_cluster
from tests.support.tiers import scaled
from tests.support.values import fill_values, values
from tests.support.words import in_process


def test_over_tcp(source, instance):
    with (
        writing(lambda: source.port) as writer,
        importing(address(source), instance.tcp, "--cutover") as running,
    ):
        running.phase("open")
        running.confirm()
    assert writer.rounds and contents(instance.resp_port) == contents(source.port)


@pytest.fixture(scope="module")
def running_cluster():
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with sharded_cluster(
            etcd, ((2, 1), (3,)), failover_after="20s", resp="127.0.0.1:0", resp_cluster=True
        ) as found:
            yield found


@pytest.fixture
def cluster(running_cluster, capsys):
    yield running_cluster
    url = running_cluster.nodes["s1a"].tcp
    in_process(capsys, "import", "redis://unused", url, "--abort")
    with shmcache.connect(url, timeout=WAIT_S) as client:
        client.flushall()
        client.function_flush()


def tagged_commands(pick):
    one, other = (f"{{{pick.randrange(40)}}}" for _ in range(2))
    return [
        *(
            ["MULTI"],
            ["RPUSH", f"{one}list", 1, 2],
            ["LMOVE", f"{one}list", f"{one}moved", "LEFT", "RIGHT"],
            ["EXEC"],
        ),
        ["MSET", f"{one}a", pick.random(), f"{other}b", 1, f"{other}c", 1],
        *(["MULTI"], ["DEL", f"{one}b"], ["UNLINK", f"{other}a", f"{one}c"], ["EXEC"]),
    ]


@pytest.mark.slow
def test_into_a_cluster_by_one_of_its_replicas(source, cluster):
    fill_values(source.client)
    source.client.function_load(LIBRARY.format("kept"))
    primary, replica = cluster.sets["s0"].settle()
    with (
        writing(lambda: source.port, tagged_commands, [("INCR", "count")]) as writer,
        importing(address(source), replica.name, "--follow") as running,
        shmcache.connect(replica.tcp, timeout=WAIT_S) as client,
    ):
        running.phase("following")
        for name in cluster.sets:
            with pytest.raises(ResponseError, match="import from Redis"):
                client.set(cluster.key_in(name), 1)
        with redis.Redis(port=primary.resp_port, retry=None) as port, pytest.raises(redis.BusyLoadingError):
            port.set(cluster.key_in("s0"), 1)
        writer.proceed(scaled(30, 100))
        with importing(address(source), replica.tcp, "--cutover") as last:
            last.phase("open")
            last.confirm()
        found = {}
        for one in cluster.sets.values():
            with redis.Redis(port=one.primary().resp_port) as port:
                found |= values(port)
        assert found == values(source.client)
        assert [client.fcall("kept", 1, cluster.key_in(name)) for name in cluster.sets] == [1, 1]


@pytest.mark.slow
def test_a_cutover_saves_every_set(source, cluster):
    source.client.mset({cluster.key_in(name): 1 for name in cluster.sets})
    names = [one.primary().name for one in cluster.sets.values()]
    for name in names:
        keeper_call(name, "status", timeout=WAIT_S, start=True)
    with importing(address(source), names[0], "--cutover") as running:
        running.confirm()
    for name in names:
        assert keeper_call(name, "status", timeout=WAIT_S)["last_snapshot"]["keys"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_transaction", [True, False])
def test_what_spans_two_sets_fails_the_import(source, cluster, is_transaction):
    one, other = map(cluster.key_in, cluster.sets)
    source.client.set(one, 1)
    with importing(address(source), cluster.nodes["s1a"].tcp, "--follow") as running:
        running.phase("following")
        if is_transaction:
            source.client.pipeline().incr(one).incr(other).execute()
        else:
            source.client.rename(one, other)
        running.ends(1, "spans several replica sets", one, other)
    with shmcache.connect(cluster.nodes["s1a"].tcp) as client:
        assert (client.get(one), client.get(other)) == (b"1", None)


@pytest.mark.slow
def test_a_failover_of_the_target_ends_the_import_and_leaves_no_lock(source, cluster, capsys):
    key, url = cluster.key_in("s0"), cluster.nodes["s1a"].tcp
    first, second = cluster.sets["s0"].settle()
    with importing(address(source), url, "--follow") as running:
        running.phase("following")
        switch_to(cluster, second, capsys)
        running.ends(1, "no longer holds")
    switch_to(cluster, first, capsys)
    with shmcache.connect(url, timeout=WAIT_S) as client:
        assert client.incr(key) == 1


def switch_to(cluster, node, capsys):
    primary, _ = cluster.sets["s0"].settle()
    done = despite_slow_etcd(in_process, capsys, "cluster", "failover", "s0", "--name", primary.name)
    assert done.returncode == 0, done
    wait_until(lambda: cluster.sets["s0"].primary() is node, WAIT_S)
