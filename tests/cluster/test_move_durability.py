"""A slot move never lowers a key's durability: replicas, disks and archives have it before the cutover."""

import contextlib
import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

import shmcache
from shmcache.protocol.shm.persistence import PersistenceRegion, Row
from shmcache.protocol.wire import control
from shmcache.protocol.wire.membership import NO_STANDBY
from shmcache.protocol.wire.slot_owners import text_of
from shmcache.server.common.paths import ipc_endpoint
from tests.cluster.test_move_transfer import keys_in, relay_call, stored_keys
from tests.procedures import data
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, memory_of
from tests.support.sharded import sharded_cluster
from tests.support.small_disk import small_disk
from tests.support.tiers import scaled
from tests.support.words import in_process

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

COUNT = 200
SHORT_WAIT = """
# A preloaded server may import this file late.
import sys

import shmcache.limits

shmcache.limits.MOVE_OBSTACLE_S = 0.5
if module := sys.modules.get("shmcache.replication.slot_moves.move_target"):
    module.MOVE_OBSTACLE_S = 0.5
"""


@contextlib.contextmanager
def with_disks(etcd, folder, workers, starts=True, **options):
    with sharded_cluster(etcd, workers, starts=False, ephemeral=False, **options) as cluster:
        for name, node in cluster.nodes.items():
            node.options["data_dir"] = folder / name
        if starts:
            cluster.start()
            cluster.settle()
        yield cluster


def connect(cluster):
    return shmcache.connect(cluster.sets["s0"].primary().tcp, timeout=SETTLE_S)


def fill(cluster):
    """Returns the slots of s0, and the keys that it has written there."""
    slots = text_of(cluster.owners.mask("s0"))
    keys = keys_in(slots, COUNT)
    with connect(cluster) as client:
        client.mset(dict.fromkeys(keys, 1))
    return slots, keys


def existing(cluster, keys):
    with connect(cluster) as client:
        return client.exists(*keys)


def keeper_call(node, name):
    return control.call(ipc_endpoint(node.folder, node.name, "keeper"), name, {}, SETTLE_S)


def kill_hosts(cluster):
    for one in cluster.sets.values():
        for node in one.running():
            one.kill_host(node)


def lose_all_but_the_archives(cluster):
    kill_hosts(cluster)
    cluster.change(lambda registry: dict.fromkeys(registry.values, ""))
    for node in cluster.nodes.values():
        shutil.rmtree(node.options["data_dir"])


def obstacle(cluster):
    return wait_until(lambda: relay_call(cluster.sets["s1"].primary(), "move")["obstacle"], SETTLE_S)


def shorten_the_wait(node, folder):
    (folder / "sitecustomize.py").write_text(SHORT_WAIT)
    node.environment["PYTHONPATH"] = str(folder)


@pytest.mark.parametrize("ack", scaled([0], [0, 1]))
def test_a_move_waits_for_the_targets_replica(etcd, ack):
    """With `--ack 0`, a client may still have asked for an acknowledgement."""
    with sharded_cluster(etcd, ((1, 1), (1, 1)), ack=ack, failover_after="4s") as cluster:
        slots, keys = fill(cluster)
        primary, replica = cluster.sets["s1"].settle()
        cluster.sets["s1"].kill_host(replica)
        wait_until(lambda: memory_of(primary).state.standby == NO_STANDBY, SETTLE_S)
        cluster.start_move(slots, "s1")
        assert "set s1 has no standby" in obstacle(cluster)
        assert cluster.registry().owners.version == 1
        replica.start()
        assert not cluster.await_moves()
        cluster.sets["s1"].kill_host(cluster.sets["s1"].settle()[0])
        assert existing(cluster, keys) == COUNT


def test_a_move_fails_if_the_target_lacks_the_replicas_of_ack(etcd, tmp_path, capsys):
    with sharded_cluster(etcd, ((1,), (1, 1)), starts=False, failover_after="5s") as cluster:
        for node in cluster.sets["s1"].nodes.values():
            node.options["ack"] = 2
            shorten_the_wait(node, tmp_path)
        cluster.start()
        cluster.settle()
        _, keys = fill(cluster)
        done = in_process(
            capsys, "cluster", "drain", "s0", "--name", cluster.nodes["s0a"].name, "--timeout", 30
        )
        assert done.returncode == 1
        assert b"less durable: set s1 has 1 of the 2 replica(s) that --ack 2 needs" in done.stderr
        assert existing(cluster, keys) == COUNT


def test_every_node_of_the_target_has_the_keys_in_a_snapshot(etcd, tmp_path):
    with with_disks(etcd, tmp_path, ((1,), (1, 2)), failover_after="4s") as cluster:
        slots, keys = fill(cluster)
        for node in cluster.running():
            keeper_call(node, "save")
        cluster.move(slots, "s1")
        primary = cluster.sets["s1"].primary()
        kill_hosts(cluster)
        shutil.rmtree(primary.options["data_dir"])
        cluster.start()
        cluster.settle()
        assert existing(cluster, keys) == COUNT
        assert f"{COUNT} keys read" in cluster.nodes["s0a"].ready_line


def test_every_node_of_the_target_syncs_its_aof_whatever_the_policy(etcd, tmp_path):
    with with_disks(etcd, tmp_path, ((1,), (1, 1)), aof="no", failover_after="3s") as cluster:
        slots, _ = fill(cluster)
        cluster.move(slots, "s1")
        primary, standby = cluster.sets["s1"].settle()
        with contextlib.closing(PersistenceRegion.open(primary.name)) as region:
            assert region.row(0, Row.DURABLE) == relay_call(primary, "replicas")["log_bytes"]
        with contextlib.closing(PersistenceRegion.open(standby.name)) as region:
            assert region.row(0, Row.DURABLE) > COUNT * len("key")


def test_a_move_waits_for_space_on_the_targets_disk(etcd, tmp_path):
    with small_disk() as disk, with_disks(etcd, tmp_path, ((1,), (1,)), starts=False) as cluster:
        cluster.nodes["s1a"].options["data_dir"] = disk.folder / "data"
        cluster.start()
        cluster.settle()
        slots, _ = fill(cluster)
        disk.fill()
        cluster.start_move(slots, "s1")
        assert "node s1a cannot save the keys: snapshots fail" in obstacle(cluster)
        disk.free()
        assert not cluster.await_moves()


def test_a_less_durable_target_gets_a_warning(etcd, tmp_path, capsys):
    with sharded_cluster(etcd, ((1, 1), (1,)), starts=False, failover_after="3s") as cluster:
        for name, node in cluster.sets["s0"].nodes.items():
            archive = f"file://{tmp_path}/archive"
            node.options |= {"data_dir": tmp_path / name, "aof": "everysec", "archive": archive, "ack": 1}
            node.options["policy"] = "noeviction"
        cluster.start()
        cluster.settle()
        words = "--plan", "--json", "--name", cluster.nodes["s0a"].name, "--timeout", 30
        assert not in_process(capsys, "cluster", "drain", "s1", *words).stderr
        done = in_process(capsys, "cluster", "drain", "s0", *words)
    (warning,) = json.loads(done.stdout)["warnings"]
    assert done.stderr.decode() == f"shmcache: warning: {warning}\n"
    for words in (
        "0 replica(s)",
        "--ack 0",
        "no --data-dir instead of --aof everysec",
        "no --archive",
        "--policy",
    ):
        assert words in warning


def archived_slots(folder, name):
    return sorted((folder / "archive" / name / "slots").glob("[0-9]*[0-9]"))


@contextlib.contextmanager
def archived_move(etcd, folder, covers_move=False, **options):
    """A lost cluster whose set s0 had moved its keys to s1, its state, and a time before that move."""
    archive = f"file://{folder}/archive"
    with with_disks(etcd, folder, ((1,), (1,)), archive=archive, **options) as cluster:
        slots, expected = text_of(cluster.owners.mask("s0")), data.fill(cluster.nodes["s0a"])
        for name, node in cluster.nodes.items():
            keeper_call(node, "save")
            wait_until(lambda node=node: keeper_call(node, "status")["archive"]["snapshot"], SETTLE_S)
            wait_until(lambda name=name: archived_slots(folder, name), SETTLE_S)
        before = datetime.now(UTC)
        cluster.move(slots, "s1")
        wait_until(lambda: all(len(archived_slots(folder, name)) == 2 for name in cluster.nodes), SETTLE_S)
        if covers_move:
            # A restore refuses a time after the end of its archive.
            source = cluster.nodes["s0a"]
            number = keeper_call(source, "save")["number"]
            wait_until(lambda: keeper_call(source, "status")["archive"]["snapshot"] >= number, SETTLE_S)
        lose_all_but_the_archives(cluster)
        yield cluster, expected, before


@pytest.mark.parametrize("aof", scaled(["everysec"], ["off", "everysec"]))
def test_archives_alone_restore_a_cluster_after_a_move(etcd, tmp_path, aof):
    with archived_move(etcd, tmp_path, aof=aof) as (cluster, expected, _):
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: node.start(restore=node.options["archive"]), cluster.nodes.values()))
        assert not cluster.await_moves()
        assert (cluster.owners.count("s0"), data.state(cluster.nodes["s1a"])) == (0, expected)


def test_a_clone_under_another_name_takes_the_archived_owners(etcd, tmp_path):
    with archived_move(etcd, tmp_path, aof="everysec") as (cluster, expected, _):
        for node in cluster.nodes.values():
            node.start(restore=node.options["archive"], archive="", cluster=f"{cluster.name}x")
        source, target = cluster.nodes.values()
        wait_until(lambda: memory_of(target).role == memory_of(source).role == "primary", SETTLE_S)
        assert (memory_of(target).owners.count("s0"), data.state(target)) == (0, expected)


def test_a_node_starts_with_the_newest_owners_under_the_shared_prefix(etcd, tmp_path):
    """Snapshots alone then restore the whole cluster."""
    with archived_move(etcd, tmp_path, aof="off") as (cluster, expected, _):
        archived_slots(tmp_path, "s0a")[-1].unlink()
        source, target = cluster.nodes.values()
        assert memory_of(source.start(restore=source.options["archive"])).owners.count("s0") == 0
        target.start(restore=target.options["archive"])
        assert not cluster.await_moves()
        assert (cluster.owners.count("s0"), data.state(target)) == (0, expected)


def test_a_target_with_outdated_owners_keeps_the_keys_until_the_source_returns(etcd, tmp_path):
    archive = f"file://{tmp_path}/archive"
    with with_disks(etcd, tmp_path, ((1,), (1,)), archive=archive) as cluster:
        slots, keys = fill(cluster)
        # With version 1 of the owners, no node looks for keys to drop.
        cluster.move("16383", "s0")
        keeper_call(cluster.nodes["s0a"], "save")
        wait_until(lambda: all(archived_slots(tmp_path, name) for name in cluster.nodes), SETTLE_S)
        wait_until(lambda: b'"version":2' in archived_slots(tmp_path, "s1a")[-1].read_bytes(), SETTLE_S)
        before = archived_slots(tmp_path, "s1a")
        cluster.move(slots, "s1")
        wait_until(lambda: b'"version":3' in archived_slots(tmp_path, "s0a")[-1].read_bytes(), SETTLE_S)
        lose_all_but_the_archives(cluster)
        for path in set(archived_slots(tmp_path, "s1a")) - set(before):
            path.unlink()
        target = cluster.nodes["s1a"].start(restore=f"{archive}/s1a")
        assert (memory_of(target).owners.version, stored_keys(target)) == (2, COUNT)
        cluster.nodes["s0a"].start(restore=f"{archive}/s0a")
        assert not cluster.await_moves()
        assert existing(cluster, keys) == COUNT


def test_a_restore_to_a_time_before_a_move_has_the_owners_of_that_time(etcd, tmp_path):
    with archived_move(etcd, tmp_path, covers_move=True, aof="everysec") as (cluster, expected, before):
        for node in cluster.nodes.values():
            node.start(restore=node.options["archive"], until=before.isoformat())
        assert not cluster.await_moves()
        assert (cluster.owners.version, data.state(cluster.nodes["s0a"])) == (1, expected)
