"""`shmcache verify` in a cluster of one set."""

import json

import pytest

import shmcache
from tests.support.replica_set import SETTLE_S, replica_set
from tests.support.words import in_process, refused


@pytest.mark.slow
def test_the_primary_is_compared_with_its_replicas(etcd, capsys):
    with replica_set(etcd, (1, 1), failover_after="5s") as nodes:
        primary, standby = nodes.settle()
        with shmcache.connect(primary.url, timeout=SETTLE_S) as client:
            client.with_options(ack=1).set("key", 1)
        for target in primary.name, primary.tcp, standby.name:
            done = in_process(capsys, "verify", target, "--json")
            assert (done.returncode, json.loads(done.stdout)["keys"]) == (0, 1), done
        assert json.loads(done.stdout)["against"] == primary.tcp
        refused(in_process(capsys, "verify", primary.name, "--this-node"), "follows no other node")
