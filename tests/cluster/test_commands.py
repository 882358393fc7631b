"""`shmcache cluster` against real nodes: status and planned changes."""

import contextlib
import json
import time
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from shmcache.cli.cluster import handover, local
from shmcache.cli.cluster.probes import check_ready
from shmcache.cluster.registry import prefix_of
from shmcache.errors import ConfigError, InstanceNotFound
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.wire import control
from shmcache.protocol.wire.membership import canonical
from tests.cluster.test_failover import fill, has_keys
from tests.procedures import data
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.replica_set import (
    SETTLE_S,
    agent_call,
    despite_slow_etcd,
    has_lease,
    memory_of,
    replica_set,
)
from tests.support.words import in_process, refused


def letter(node):
    return node.options["node_name"]


@pytest.fixture(scope="module")
def nodes(etcd):
    with replica_set(etcd, (2, 1), failover_after="5s") as found:
        yield found


@pytest.fixture
def stored(etcd, nodes):
    with contextlib.closing(etcd.client(prefix_of(nodes.name))) as client:
        yield client


@pytest.fixture
def cluster(capsys):
    return lambda *words: in_process(capsys, "cluster", *words, "--timeout", 20)


@pytest.mark.slow
def test_status_is_the_same_on_each_node_and_elsewhere(cluster, nodes, etcd):
    primary, standby = nodes.settle()
    ways = [
        ("--name", primary.name),
        ("--url", standby.url),
        ("--cluster", nodes.name, "--etcd", etcd.option),
    ]
    for way in ways:
        done = cluster("status", "--json", *way)
        found = json.loads(done.stdout)
        (one,) = found["sets"]
        assert (done.returncode, one["health"], found["warnings"]) == (0, "ok", [])
        assert (one["primary"], one["standby"]) == (letter(primary), letter(standby))
        rows = {row["role"]: row for row in one["nodes"]}
        assert (rows["primary"]["router"], rows["primary"]["has_lease"]) == (primary.tcp, True)
        assert (rows["standby"]["has_lease"], rows["standby"]["problems"]) == (False, [])
        assert rows["standby"]["lag_bytes"] is not None


@pytest.mark.slow
def test_status_works_without_etcd(cluster, nodes):
    primary, standby = nodes.settle()
    closed = f"http://127.0.0.1:{free_port()}"
    done = cluster("status", "--name", standby.name, "--etcd", closed)
    assert done.returncode == 0
    assert b"etcd UNREACHABLE" in done.stdout
    assert f"{letter(primary)}     primary".encode() in done.stdout
    refused(cluster("status", "--cluster", nodes.name, "--etcd", closed), "Connection refused", code=2)


def test_wrong_options_are_named(cluster, nodes, etcd):
    here = "--name", nodes.nodes["a"].name
    refused(cluster("status", "--etcd", etcd.option), "both --cluster and --etcd")
    refused(cluster("status", "--cluster", "absent", "--etcd", etcd.option), "no cluster 'absent'", code=2)
    refused(cluster("status", "--cluster", "a/b", "--etcd", etcd.option), "1 to 63 letters")
    refused(cluster("status", "--cluster", "other", *here), "not 'other'")
    refused(cluster("status", "--name", f"{nodes.name}x"), "not in a cluster", code=2)
    refused(cluster("failover", "s9", *here), "no set 's9'; its sets: s0")
    refused(cluster("failover", "--to", "z", *here), "no node 'z'; its nodes: a, b")
    refused(cluster("failover", "--accept-loss", *here), "is running")
    refused(cluster("forget", "b", *here), "is running")
    assert b"needs no recovery" in cluster("recover", *here).stdout


def test_the_node_of_this_host_is_found(monkeypatch):
    monkeypatch.delenv("SHMCACHE_URL", raising=False)
    found = {name: Memory(cluster=name[0], cluster_id=name[0]) for name in ("a1", "a2", "a3", "b1")}
    monkeypatch.setattr(local, "_nodes", lambda: found)
    monkeypatch.setattr(local, "is_running", lambda name: name != "a1")
    assert (local.local_node("a", is_any=True), local.local_node("b")) == ("a2", "b1")
    for cluster, is_any in (("", True), ("a", False)):
        with pytest.raises(ConfigError, match="several nodes"):
            local.local_node(cluster, is_any=is_any)
    with pytest.raises(InstanceNotFound):
        local.local_node("c")


@pytest.mark.slow
def test_failover_returns_when_the_new_primary_takes_writes(cluster, nodes, etcd):
    primary, standby = nodes.settle()
    expected = data.fill(primary, "failover")
    fill(primary, ack=0)
    done = despite_slow_etcd(cluster, "failover", "--cluster", nodes.name, "--etcd", etcd.option)
    assert (done.returncode, has_lease(standby), has_lease(primary)) == (0, True, False), done
    assert data.state(standby).items() >= expected.items()
    assert has_keys(standby)
    assert b"already" in cluster("failover", "s0", "--to", letter(standby), "--name", primary.name).stdout


@pytest.mark.slow
def test_a_node_that_has_left_takes_no_role_until_that_is_cancelled(cluster, nodes):
    primary, standby = nodes.settle()
    here = "--name", primary.name
    expected = data.fill(primary, "leave")
    assert cluster("leave", *here).returncode == 0
    assert memory_of(primary).role == "replica"
    refused(cluster("probe", "ready", *here), "leaving")
    assert cluster("probe", "live", *here).stdout == b"live\n"
    assert nodes.primary() is standby
    done = cluster("status", *here)
    assert (done.returncode, b"NO STANDBY" in done.stdout) == (3, True)
    refused(cluster("failover", "--to", letter(primary), *here), "has left")
    refused(cluster("leave", "--wait", 0.2, "--name", standby.name), "still the primary")
    interrupted = SimpleNamespace(monotonic=time.monotonic, sleep=Mock(side_effect=KeyboardInterrupt))
    with patch.object(handover, "time", interrupted), pytest.raises(KeyboardInterrupt):
        handover.leave(standby.name, SETTLE_S, SETTLE_S)
    assert not agent_call(standby, "state")["is_leaving"]
    assert cluster("leave", "--cancel", *here).returncode == 0
    assert nodes.settle() == [standby, primary]
    assert data.state(standby) == expected
    wait_until(lambda: cluster("probe", "ready", *here).stdout == b"ready: replica\n", SETTLE_S)
    wait_until(lambda: cluster("probe", "ready", "--name", standby.name).returncode == 0, SETTLE_S)


def test_upgrade_waits_for_an_old_node_until_it_is_forgotten(cluster, nodes, stored):
    primary, _ = nodes.settle()
    here, current = ("--name", primary.name), json.loads(stored.read(20)["cluster"])
    old = {"id": "old.1", "set": "s0", "formats": 1, "release": "\x1b[2J", "zone": "\x1b]0;"}
    values = {"node/old": canonical(old), "cluster": canonical(current | {"format": 1, "later": 7})}
    stored.swap({}, values, 20)
    shown = cluster("status", *here).stdout
    assert (b"\\x1b[2J" in shown, b"\x1b" in shown) == (True, False)
    refused(cluster("upgrade", *here), "too new for old (release \\x1b[2J)")
    assert cluster("forget", "old", *here).returncode == 0
    assert b"raised from 1" in cluster("upgrade", *here).stdout
    assert json.loads(stored.read(20)["cluster"]) == current | {"later": 7}
    assert b"no later one" in cluster("upgrade", *here).stdout
    wait_until(lambda: "old" not in memory_of(primary).nodes, SETTLE_S)


def test_replication_commands_name_the_cluster_command(capsys, nodes):
    primary, standby = nodes.settle()
    for words, advice in (
        (["promote"], "failover --to NODE"),
        (["switchover", "b"], "failover --to NODE"),
        (["demote", primary.tcp], "cluster leave"),
        (["replicate", primary.tcp], "without --cluster"),
    ):
        refused(in_process(capsys, *words, "--name", standby.name), advice)


def test_a_replica_is_not_ready_before_it_has_the_data(nodes, monkeypatch):
    """Its agent cannot tell: no full sync has begun yet."""
    _, standby = nodes.settle()
    call = control.call
    for link, cause in (
        ({"state": "greeting"}, "connecting"),
        ({"lag_bytes": 1 << 30, "lag_ms": 5000}, "bytes behind"),
    ):

        def changed(endpoint, name, *rest, link=link):
            found = call(endpoint, name, *rest)
            return {"links": [found["links"][0] | link]} if name == "replicas" else found

        monkeypatch.setattr(control, "call", changed)
        with pytest.raises(ConfigError, match=cause):
            check_ready(standby.name, 20)
