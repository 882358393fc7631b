"""What belongs to one node although all nodes have the same options: its archive and its key."""

import shutil

import pytest

import shmcache
from shmcache.errors import ResponseError
from shmcache.protocol.connections import curve
from shmcache.protocol.connections.security import Security
from shmcache.protocol.wire import control
from tests.cluster.load import assert_same
from tests.support.etcd import etcd_cluster
from tests.support.replica_set import SETTLE_S, agent_call, memory_of, replica_set
from tests.support.tiers import scaled


@pytest.mark.slow
def test_each_node_has_its_own_archive_and_restores_from_it(etcd, tmp_path):
    url = f"file://{tmp_path}/archive/"
    with replica_set(etcd, scaled((1, 1), (2, 1)), starts=False, archive=url, aof="always") as nodes:
        for node in nodes.nodes.values():
            node.options["data_dir"] = node.folder / "data"
        nodes.start()
        with shmcache.connect(nodes.settle()[0].url, timeout=30, ack=1, ack_timeout=30) as client:
            client.set("kept", 1)
        for node in reversed(nodes.settle()):
            assert node.stop() == 0
            shutil.rmtree(node.folder / "data")
            node.options["restore"] = url
        assert sorted(path.name for path in (tmp_path / "archive").iterdir()) == ["a", "b"]
        nodes.start()
        assert assert_same(*nodes.settle()) == {b"kept": b"1"}


@pytest.mark.slow
def test_only_a_registered_key_renews_also_while_etcd_is_down(tmp_path):
    keys = {name: curve.generate(tmp_path / "keys", name) for name in ("node", "client")}
    secret, public = keys["node"]
    options = {"curve": "on", "server_key": secret, "authorized": public.parent, "peer_keys": public}
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with replica_set(etcd, (1, 2), ephemeral=False, failover_after="3s", **options) as nodes:
            primary, standby = nodes.settle()
            report = agent_call(primary, "state")

            def call(key, name, arguments):
                prepare = Security("on", str(keys[key][0]), peer_keys=str(public)).client
                agent = memory_of(standby).node.agent
                return control.call(agent, name, arguments, SETTLE_S, prepare=prepare, is_sealed=True)

            assert call("client", "state", {})["set"] == call("node", "renew", report)["set"] == "s0"
            with pytest.raises(ResponseError, match="not registered with this CURVE key"):
                call("client", "renew", report)
            etcd.kill()
            for node in (standby, primary):
                nodes.kill_processes(node)
                node.start()
                assert nodes.settle() == [primary, standby]
