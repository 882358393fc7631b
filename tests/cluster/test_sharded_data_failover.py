"""The commands for a whole cluster, with a CURVE key for each node, before and after a failover."""

import itertools
import json

import pytest

import shmcache
from shmcache.cli.common.connection import parse_target
from shmcache.cli.common.sets import find_sets
from shmcache.cli.stats import reports as stats_sets
from shmcache.cli.top import cluster as top_sets
from shmcache.protocol.connections import curve
from tests.support.instance import wait_until
from tests.support.ports import free_port
from tests.support.replica_set import SETTLE_S, memory_of, replica_set
from tests.support.sharded import Sharded
from tests.support.words import in_process

pytestmark = pytest.mark.slow

KEYS = {f"key{number}": number for number in range(100)}


@pytest.fixture
def cluster(etcd, tmp_path):
    authorized, peers = tmp_path / "authorized", tmp_path / "peers"
    peers.mkdir()
    for name in ("s0a", "s1a", "s1b", "client"):
        curve.authorize(authorized, curve.public_key(curve.generate(tmp_path, name)[1]), name)
    options = {"curve": "on", "authorized": str(authorized), "peer_keys": str(peers), "starts": False}
    options |= {"initial_sets": "s0,s1", "failover_after": "5s"}
    with (
        replica_set(etcd, (1,), prefix="s0", **options) as one,
        replica_set(etcd, (1, 2), prefix="s1", replica_set="s1", cluster=one.name, **options) as two,
    ):
        for number, (name, node) in enumerate((one.nodes | two.nodes).items(), 2):
            listen = f"tcp://127.0.0.{number}:{free_port()}"
            node.options |= {"server_key": str(tmp_path / f"{name}.key"), "listen": listen}
            (peers / f"127.0.0.{number}.pub").write_text((tmp_path / f"{name}.pub").read_text())
        one.start()
        two.start()
        found = Sharded(one.name, {"s0": one, "s1": two})
        found.settle()
        yield found


def test_the_commands_follow_a_failover(cluster, tmp_path, capsys, monkeypatch):
    given, (former, standby) = cluster.sets["s0"].primary(), cluster.sets["s1"].settle()
    key = str(tmp_path / "client.key")
    remote = f"{given.tcp}?server_key={tmp_path / 's0a.pub'}&client_key={key}"

    def run(*words):
        return in_process(capsys, *words)

    def export(file, url):
        done = run("snapshot", "export", tmp_path / file, url, "--json", "--timeout", SETTLE_S)
        assert done.returncode == 0, done
        return json.loads(done.stdout)["keys"]

    with shmcache.connect(remote, timeout=SETTLE_S) as client:
        client.mset(KEYS)
    wait_until(lambda: run("verify", remote).returncode == 0, SETTLE_S)
    assert export("remote", remote) == len(KEYS)
    without_key = run("stats", given.name, "--timeout", 3)
    assert (without_key.returncode != 0, b"set s1" in without_key.stderr) == (True, True)
    monkeypatch.setenv("SHMCACHE_CLIENT_KEY", key)
    assert run("verify", standby.name).returncode == 0
    assert b"only node" in run("verify", standby.name, "--this-node").stderr

    with find_sets(parse_target(given.name), SETTLE_S) as sets:
        watches = [one.with_sets(itertools.repeat({"warnings": []}), sets) for one in (stats_sets, top_sets)]
        assert [next(watch)["sets"][1]["primary"] for watch in watches] == [memory_of(former).node.name] * 2
        cluster.sets["s1"].kill_host(former)
        for found in map(next, watches):
            assert found["sets"][1]["primary"] == memory_of(standby).node.name
            assert found["cluster_total"]["keys"] == len(KEYS)
    assert export("local", given.name) == len(KEYS)
    done = run("verify", given.name, "--timeout", 5)
    assert (done.returncode, b"set s1, node" in done.stderr) == (2, True)
