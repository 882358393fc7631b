"""Real nodes move slots, and start with the keys of slots that have moved."""

import contextlib
import itertools

import pytest

import shmcache
from shmcache._engine import key_slot
from shmcache.protocol.attach import open_reader
from shmcache.protocol.wire.slot_owners import text_of
from shmcache.server.common.slots_file import Provenance
from shmcache.server.supervisor.startup_data.partial_data import disown_data
from tests.cluster.test_joining import refusal
from tests.cluster.test_repairs import replace_data
from tests.support.etcd import etcd_cluster
from tests.support.instance import remove_objects, wait_until
from tests.support.replica_set import SETTLE_S, memory_of
from tests.support.sharded import served_mask, sharded_cluster

VALUES = {f"key{number}": b"%d" % number for number in range(200)}
LOW = "0-8191"
LOW_KEYS = sum(key_slot(key) < 8192 for key in VALUES)


def connect(node):
    return contextlib.closing(shmcache.connect(node.url, timeout=SETTLE_S))


def fill(node):
    with connect(node) as client:
        client.mset(VALUES)


def check_values(node):
    with connect(node) as client:
        assert client.mget(list(VALUES)) == list(VALUES.values())


def await_keys(node, count):
    """Also those that the node does not serve."""

    def stored():
        reader = open_reader(node.snapshot())
        return sum(reader.shard_info(shard)["keys"] for shard in range(len(node.snapshot().shards)))

    wait_until(lambda: stored() == count, SETTLE_S, f"{count} keys in memory")


def test_a_single_set_grows_and_is_drained(etcd):
    with sharded_cluster(etcd, ((2,), (1,)), initial=1, failover_after="20s") as cluster:
        first, second = (one.primary() for one in cluster.sets.values())
        fill(first)
        assert (memory_of(first).is_sharded, served_mask(second)) == (False, 0)
        cluster.add_set("s1")
        cluster.move(LOW, "s1")
        await_keys(first, len(VALUES) - LOW_KEYS)
        await_keys(second, LOW_KEYS)
        cluster.move("0-16383", "s1")
        await_keys(first, 0)
        check_values(first)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_an_old_snapshot_loses_the_keys_that_have_moved(etcd, tmp_path):
    with sharded_cluster(etcd, ((1,), (1,)), initial=1, starts=False, ephemeral=False) as cluster:
        source, target = cluster.sets["s0"].nodes["s0a"], cluster.sets["s1"].nodes["s1a"]
        source.options["data_dir"] = tmp_path
        cluster.start()
        fill(source)
        with connect(source) as client:
            client.save()
        cluster.add_set("s1")
        cluster.move(LOW, "s1")
        cluster.sets["s0"].kill_host(source)
        await_keys(source.start(), len(VALUES) - LOW_KEYS)
        check_values(source)

        source.stop()
        remove_objects(source.name)
        assert "have keys of other replica sets" in refusal(source, replica_set="s2", node_name="other")
        target.stop()
        await_keys(target.start(initial_sets="s0,s1,s2"), LOW_KEYS)
        check_values(source.start())

        # A plain instance could have written any key.
        source.stop()
        remove_objects(source.name)
        disown_data(str(tmp_path))
        assert "have keys of other replica sets" in refusal(source)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_the_slots_survive_the_loss_of_etcd_and_of_all_memory(tmp_path):
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with sharded_cluster(etcd, ((1,), (1,)), starts=False, ephemeral=False, aof="always") as cluster:
            nodes = list(itertools.chain.from_iterable(one.nodes.values() for one in cluster.sets.values()))
            for node in nodes:
                node.options["data_dir"] = tmp_path / node.name
            cluster.start()
            fill(nodes[0])
            cluster.move(text_of(cluster.owners.mask("s0") & (1 << 8192) - 1), "s1")
            for node, one in zip(nodes, cluster.sets.values(), strict=True):
                folder = str(node.options["data_dir"])
                wait_until(lambda: Provenance.load(folder).owners == cluster.owners, SETTLE_S)  # noqa: B023
                one.kill_host(node)
            etcd.kill()
            replace_data(etcd)
            cluster.start()
            cluster.settle()
            assert cluster.registry().owners == cluster.owners
            check_values(nodes[0])
