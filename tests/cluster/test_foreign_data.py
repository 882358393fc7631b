"""A node of a cluster with several replica sets does not start with keys of other sets, and keeps them."""

import contextlib
import uuid

import pytest

import shmcache
from shmcache import _engine
from shmcache.protocol.attach import open_reader
from tests.cluster.test_joining import refusal
from tests.support.instance import instance_folder, remove_objects
from tests.support.replica_set import ReplicaSet
from tests.support.sharded import Sharded

_SETS = Sharded("", dict.fromkeys(["s0", "s1"]))
OWN, FOREIGN = _SETS.key_in("s0"), _SETS.key_in("s1")


def joining(etcd, name="s0"):
    cluster = f"c{uuid.uuid4().hex[:10]}"
    return {"cluster": cluster, "initial_sets": "s0,s1", "replica_set": name, "etcd": etcd.option}


@contextlib.contextmanager
def plain(*keys, **options):
    with instance_folder(ephemeral=False, **options) as instance:
        with shmcache.connect(instance.start().url, timeout=30) as client:
            client.mset(dict.fromkeys(keys, "kept"))
        yield instance


def values(instance):
    return open_reader(instance.snapshot()).mget([OWN, FOREIGN])


def test_warm_data_join_only_without_foreign_keys(etcd):
    with plain(OWN, FOREIGN, workers=2) as node:
        node.stop()
        assert "/dev/shm have keys of other replica sets" in refusal(node, **joining(etcd), workers=1)
        assert values(node.start()) == [b"kept", b"kept"]
        with shmcache.connect(node.url, timeout=30) as client:
            client.delete(FOREIGN)
        attached = open_reader(node.snapshot())
        node.stop()
        assert open_reader(node.start(**joining(etcd)).snapshot()).get(OWN) == b"kept"
        with pytest.raises(_engine.Retired):
            attached.get(FOREIGN)


@pytest.mark.slow
def test_a_killed_node_keeps_its_regions_in_its_set_and_joins_no_other(etcd):
    with plain(OWN) as node:
        node.stop()
        attached = open_reader(node.start(**joining(etcd)).snapshot())
        node.stop()
        node.start()
        assert attached.get(OWN) == b"kept"
        node.kill_worker()
        ReplicaSet("", {}).kill_processes(node)
        assert "have keys of other replica sets" in refusal(node, **joining(etcd, "s1"))
        assert open_reader(node.start(workers=2).snapshot()).get(OWN) == b"kept"


@pytest.mark.slow
def test_files_join_only_without_foreign_keys(etcd, tmp_path):
    with plain(OWN, FOREIGN, data_dir=tmp_path, aof="always") as node:
        node.stop()
        remove_objects(node.name)
        # The second attempt finds the regions of the first.
        options = joining(etcd) | {"workers": 2}
        for _ in range(2):
            assert f"{tmp_path} have keys of other replica sets" in refusal(node, **options)
        assert values(node.start()) == [b"kept", b"kept"]
        with shmcache.connect(node.url, timeout=30) as client:
            client.delete(FOREIGN)
        node.stop()
        remove_objects(node.name)
        assert open_reader(node.start(**joining(etcd)).snapshot()).get(OWN) == b"kept"
