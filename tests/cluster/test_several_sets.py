"""Operating a cluster of several replica sets: starts that are refused, commands, and failures."""

import contextlib
import json
import os
import select
import struct
import uuid
from functools import partial
from pathlib import Path

import pytest

import shmcache
from shmcache.cli.doctor.cluster_facts import node_checks
from shmcache.cluster.registry import Registry, prefix_of
from shmcache.observation.cluster_status import read_status
from shmcache.protocol.shm.names import cluster_name
from tests.cluster.test_joining import refusal
from tests.cluster.test_repairs import await_stamp, cluster, replace_data
from tests.procedures import data
from tests.support.etcd import etcd_cluster
from tests.support.instance import instance_folder, remove_objects, wait_until
from tests.support.replica_set import SETTLE_S, has_lease, memory_of, replica_set
from tests.support.sharded import sharded_cluster
from tests.support.words import in_process, refused

pytestmark = pytest.mark.slow


def stored(etcd, name):
    with contextlib.closing(etcd.client(prefix_of(name))) as client:
        return Registry.parse(client.read(20))


def write(node, key):
    with shmcache.connect(node.url, timeout=30, ack="standby", ack_timeout=20) as client:
        return client.incr(key)


@pytest.fixture(scope="module")
def sets(etcd):
    with sharded_cluster(etcd, ((1,), (1,)), failover_after="20s", ephemeral=False) as found:
        yield found


def test_the_commands_know_all_sets(sets, capsys):
    here = sets.sets["s0"].primary().name

    def run(*words):
        return in_process(capsys, "cluster", *words, "--name", here, "--timeout", 20)

    done = run("status", "--json")
    found = json.loads(done.stdout)
    rows = [(one["name"], one["slots"], one["primary"]) for one in found["sets"]]
    assert (done.returncode, rows, found["warnings"]) == (3, [("s0", 8192, "s0a"), ("s1", 8192, "s1a")], [])
    refused(run("failover"), "needs the name of a set; its sets: s0, s1")
    refused(run("failover", "s0", "--to", "s1a"), "set s0 has no node 's1a'")
    assert b"already the primary of set s1" in run("failover", "--to", "s1a").stdout
    assert b"needs no recovery" in run("recover").stdout
    assert b"no later one" in run("upgrade").stdout
    assert f"node s1a from {here}" in [check.name for check in node_checks(here, read_status(here))]


def test_a_node_that_does_not_fit_is_refused(sets, etcd):
    joining = {"cluster": sets.name, "replica_set": "s0", "etcd": etcd.option}
    with instance_folder(**joining, node_name="z") as node:
        assert "is a node of set s1" in refusal(node, node_name="s1a")
        founding = {"cluster": f"{sets.name}x", "initial_sets": "s1,s2"}
        assert "the list lacks this node's set, s0" in refusal(node, **founding)
    assert sorted(stored(etcd, sets.name).nodes) == ["s0a", "s1a"]


def test_a_restart_keeps_the_slots_without_the_option_and_without_etcd():
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with sharded_cluster(etcd, ((1,), (1,)), ephemeral=False) as sets:
            node, key = sets.sets["s0"].primary(), sets.key_in("s0")
            write(node, key)
            node.stop()
            etcd.kill()
            del node.options["initial_sets"]
            assert write(node.start(), key) == 2
            assert memory_of(node).states()["s1"].primary.startswith("s1a.")

            sets.sets["s1"].primary().stop()
            replace_data(etcd)
            wait_until(lambda: "s0" in stored(etcd, sets.name).sets, SETTLE_S, "the set's state")
            assert stored(etcd, sets.name).owners == sets.owners
            assert sorted(memory_of(node).nodes) == ["s0a", "s1a"]
            assert b"lost the latest state of set s1" in cluster("status", "--name", node.name).stdout
            sets.sets["s1"].start()
            wait_until(lambda: cluster("status", "--name", node.name).returncode == 3, SETTLE_S)


def test_the_data_of_one_set_do_not_found_a_cluster_with_a_single_set(etcd, tmp_path):
    options = {"initial_sets": "s0,s1", "ephemeral": False, "data_dir": tmp_path, "aof": "always"}
    with replica_set(etcd, (1,), **options) as nodes:
        node = nodes.primary()
        write(node, "d")
        node.stop()
        # As after the loss of etcd.
        elsewhere = {"cluster": f"{nodes.name}x"}
        assert "/dev/shm are one set's part" in refusal(node, **elsewhere, initial_sets=None)
        remove_objects(node.name)
        assert "give --initial-sets s0,s1" in refusal(node, **elsewhere, initial_sets=None)
        assert write(node.start(**elsewhere), "d") == 2


def test_a_cluster_region_of_an_earlier_layout_is_replaced(etcd):
    with replica_set(etcd, (1,), ephemeral=False) as nodes:
        node = nodes.primary()
        write(node, "key")
        node.stop()
        with Path(f"/dev/shm{cluster_name(node.name)}").open("r+b") as region:
            os.pwrite(region.fileno(), struct.pack("<I", 1), 8)
            region.truncate(576 + (1 << 19))
        assert write(node.start(), "key") == 2


def test_two_first_nodes_with_different_lists_never_run_with_different_slots(etcd):
    name = f"c{uuid.uuid4().hex[:10]}"
    with contextlib.ExitStack() as stack:
        nodes = [
            stack.enter_context(
                instance_folder(
                    cluster=name, etcd=etcd.option, replica_set=own, node_name=own, initial_sets=sets
                )
            )
            for own, sets in (("s0", "s0,s1"), ("s1", "s0,s1,s2"))
        ]
        lines = []
        for node in nodes:
            node.process = node.launch(**node.options)
        for node in nodes:
            assert select.select([node.process.stdout], [], [], SETTLE_S)[0]
            lines.append(node.process.stdout.readline())
        assert any(lines)
        for node, line in zip(nodes, lines, strict=True):
            if line:
                wait_until(partial(has_lease, node), SETTLE_S)
                assert memory_of(node).owners == stored(etcd, name).owners
            else:
                # It found etcd empty, and the other node registered first.
                assert node.process.wait(SETTLE_S) != 0
                assert "Give all nodes the same list" in node.log().splitlines()[-1]


@pytest.mark.timeout(300)
def test_one_set_is_recovered_and_the_other_heals_by_itself():
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with sharded_cluster(etcd, ((1, 1), (1,)), failover_after="5s") as sets:
            (primary, standby), other = sets.sets["s0"].settle(), sets.sets["s1"].primary()
            key, epoch = sets.key_in("s0"), memory_of(other).state.epoch
            write(primary, key)
            expected = data.fill_all(primary, standby)
            etcd.kill()
            sets.sets["s0"].kill_processes(primary)
            replace_data(etcd)
            await_stamp(standby)
            done = cluster("recover", "--name", other.name, typed=sets.name)
            assert (done.returncode, b"s1" in done.stderr) == (0, False), done
            assert write(standby, key) == 2
            sets.settle()
            assert (stored(etcd, sets.name).owners, memory_of(other).state.epoch) == (sets.owners, epoch)
            assert data.state(standby) == expected | {(0, key.encode()): (b"2", -1, [])}
