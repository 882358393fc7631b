"""Restarts and planned failovers of every node under load: no sync, and no acknowledged write lost.

With `-s`, the tests print the longest write pause of each step.
"""

import pytest
import redis

import shmcache
from shmcache.errors import NotReplicated
from shmcache.protocol.wire.membership import NO_STANDBY
from shmcache.protocol.wire.supervisor_requests import ask_supervisor
from shmcache.server.supervisor.processes import KINDS
from tests.cluster.load import Load, assert_same, contents, syncs
from tests.replication.pairs import pair, replica, status
from tests.support.collections import fill_collections
from tests.support.instance import role_of, wait_until
from tests.support.releases import LATEST, cases, release_python, served_by
from tests.support.replica_set import SETTLE_S, agent_call, memory_of, replica_set, request_failover
from tests.support.tiers import scaled
from tests.support.wheels import BUILD_S_MAX

pytestmark = pytest.mark.slow
FILLED = b"-small", b"-large"
"""The endings of the keys that the load does not change."""


@pytest.fixture(scope="module")
def nodes(etcd):
    with replica_set(etcd, scaled((2, 1, 1), (2, 1, 3)), ephemeral=False, failover_after="6s") as found:
        with shmcache.connect(found.settle()[0].url, timeout=30) as client:
            fill_collections(client)
        yield found


@pytest.fixture
def load(nodes):
    before = syncs(*nodes.nodes.values())
    expected = {key: value for key, value in contents(nodes.primary()).items() if key.endswith(FILLED)}
    with Load(nodes) as found:
        yield found
    assert b"hash-large" in expected
    assert found.check().items() >= expected.items()
    assert syncs(*nodes.nodes.values()) == before


def roll(node):
    """A rolling restart; returns its error."""

    def ended():
        found = ask_supervisor(node.folder, node.name, "restarting")
        return found["is_over"] and found

    ask_supervisor(node.folder, node.name, "restart", timeout=SETTLE_S)
    return wait_until(ended, 3 * SETTLE_S, "the end of the rolling restart")["error"]


@pytest.mark.parametrize("turns", [1, pytest.param(3, marks=pytest.mark.long)])
def test_rolling_restarts_cause_no_failover(nodes, load, turns):
    roles = nodes.settle()
    epoch = memory_of(roles[0]).state.epoch
    for node in roles[:turns]:
        pids = set(node.child_pids())
        assert roll(node) == ""
        assert len(node.child_pids()) == len(pids)
        assert pids.isdisjoint(node.child_pids())
        print("rolling restart of the", memory_of(node).role, load.wait())
    assert memory_of(nodes.settle()[0]).state.epoch == epoch


@pytest.mark.parametrize("turns", [2, pytest.param(9, marks=pytest.mark.long)])
def test_repeated_planned_failovers(nodes, load, turns):
    for turn in range(turns):
        primary, *replicas = nodes.settle()
        target = replicas[turn % 3 // 2]
        request_failover(primary, to=target.options["node_name"])
        assert nodes.primary(other_than=primary) is target
        print("planned failover", load.wait())


def test_each_node_stops_and_starts_with_its_memory(nodes, load):
    for role in scaled((1, 0), (2, 1, 0, 0)):
        node = nodes.settle()[role]
        assert node.stop() == 0
        print("stop of role", role, load.wait())
        node.start()
        nodes.settle()
        print("start", load.wait())


def test_every_kind_of_process_can_be_preloaded(etcd, tmp_path):
    options = {"channels": True, "resp": "127.0.0.1:0", "metrics": "127.0.0.1:0", "data_dir": tmp_path}
    with replica_set(etcd, (1,), aof="always", **options) as nodes:
        node = nodes.primary()
        pids = set(node.child_pids())
        assert roll(node) == ""
        assert pids.isdisjoint(node.child_pids())
        assert set(map(role_of, node.child_pids())) == {kind.role for kind in KINDS}
        with redis.Redis("127.0.0.1", node.resp_port) as client:
            assert client.incr("after") == 1


def test_a_successor_that_cannot_be_imported_ends_no_process(etcd, tmp_path):
    with replica_set(etcd, (1,), environment={"PYTHONPATH": str(tmp_path)}) as nodes:
        node = nodes.primary()
        pids = node.child_pids()
        (tmp_path / "setproctitle.py").write_text("raise ImportError('a broken installation')")
        assert "the successor of worker 0 cannot start" in roll(node)
        assert node.child_pids() == pids


@pytest.mark.timeout(BUILD_S_MAX)
@pytest.mark.parametrize("release", cases(LATEST))
def test_a_running_pair_of_the_last_release_joins_without_a_sync(etcd, release):
    old = {"prefix": served_by(release_python(release)), "ephemeral": False, "log_level": "info"}
    with pair(old | {"workers": 2}, old) as (one, two):
        with shmcache.connect(one.url, timeout=30, ack=1, ack_timeout=30) as client:
            fill_collections(client)
        copies = [status(two)["links"][0]["copies"]]
        expected = contents(one)
        for name, node in (("a", one), ("b", two)):
            assert node.stop() == 0
            node.prefix = []
            node.options.pop("replica_of", None)
            node.start(cluster=one.name, replica_set="s0", etcd=etcd.option, node_name=name)
            with shmcache.connect(one.url, timeout=30) as client:
                client.rpush("list-large", name)
            expected[b"list-large"][1].append(name.encode())
            assert assert_same(one, two) == expected
            copies.append(status(two)["links"][0]["copies"])
        wait_until(lambda: memory_of(one).state.has_standby, SETTLE_S, "a standby")
        # The old relay has counted its first full sync; the new one starts at 0.
        assert copies == [2, 2, 0]


def test_an_outside_replica_is_never_the_standby(etcd):
    with replica_set(etcd, (2, 1)) as nodes:
        primary, standby = nodes.settle()
        with replica(primary) as outside, shmcache.connect(primary.url, timeout=30) as client:
            nodes.kill_host(standby)
            assert client.with_options(ack="standby", ack_timeout=30).set("key", 1)
            assert assert_same(primary, outside) == {b"key": b"1"}
            with pytest.raises(NotReplicated):
                client.with_options(ack=1, ack_timeout=2).set("key", 2)
            assert agent_call(primary, "state")["relay"]["close"] == []
            assert memory_of(primary).state.standby == NO_STANDBY
