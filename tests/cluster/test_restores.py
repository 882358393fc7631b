"""A set's restore to an earlier state holds, or is refused."""

import shutil

import pytest

from shmcache.persistence.aside.sets import list_sets
from shmcache.server.common.slots_file import Provenance
from tests.cluster.test_move_durability import archived_slots, fill, with_disks
from tests.lifecycles.chores import moment
from tests.persistence.calls import execute, keeper_call, refusal
from tests.procedures.data import fill_all, state
from tests.replication.pairs import wait_equal
from tests.support import words
from tests.support.instance import remove_objects, running_instance, wait_until
from tests.support.replica_set import SETTLE_S, replica_set
from tests.support.stopped_sets import set_with_aof
from tests.support.tiers import scaled

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.mark.parametrize("way", ["snapshot and reboot", "until on all", *scaled([], ["snapshot", "until"])])
def test_a_restore_undoes_a_flush_on_all_nodes(etcd, way):
    with replica_set(etcd, (1, 2), starts=False, ephemeral=False, aof="always", failover_after="3s") as nodes:
        for node in nodes.nodes.values():
            node.options["data_dir"] = node.folder / "data"
        nodes.start()
        first, second = nodes.settle()
        expected = fill_all(first, second)
        keeper_call(second, "save")
        number = keeper_call(first, "save")["number"]
        options = {} if "snapshot" in way else {"cold": True, "until": moment()}
        execute(first, "FLUSHALL")
        # A busy machine may have dropped the standby meanwhile.
        nodes.settle()
        assert first.stop() == 0
        assert nodes.primary() is second
        if "snapshot" in way:
            assert not words.shmcache(
                "snapshot", "restore", number, "--data-dir", first.folder / "data"
            ).returncode
            assert "start this one first" in refusal(first)
        assert second.stop() == 0
        first.options |= options
        if way == "until on all":
            second.options |= options
        else:
            first.start()
        if "reboot" in way:
            nodes.kill_host(first)
        nodes.start()
        wait_equal(*nodes.settle(), seconds=SETTLE_S)
        assert state(first) == state(second) == expected


def stop_replica_and_crash_primary(nodes):
    """`key` is "old" in the replica's snapshot, whose number is returned too, and "new" at the primary."""
    nodes.start()
    primary, replica = nodes.settle()
    execute(primary, "SET", "key", "old")
    wait_equal(primary, replica, seconds=SETTLE_S)
    number = keeper_call(replica, "save")["number"]
    assert replica.stop() == 0
    execute(nodes.primary(), "SET", "key", "new")
    nodes.kill_processes(primary)
    return primary, replica, number


def test_a_crashed_primary_returns_warm_after_a_restore_and_saves_its_files(etcd, tmp_path):
    with set_with_aof(etcd) as nodes:
        crashed, restored, number = stop_replica_and_crash_primary(nodes)
        done = words.shmcache("snapshot", "restore", number, "--data-dir", restored.options["data_dir"])
        assert done.returncode == 0, done
        restored.start()
        crashed.start()
        wait_equal(*nodes.settle(), seconds=SETTLE_S)
        assert execute(crashed, "GET", "key") == b"old"
        saved = wait_until(lambda: list_sets(crashed.options["data_dir"]), SETTLE_S)[-1]
        with running_instance(workers=1, data_dir=shutil.copytree(saved.path, tmp_path / "saved")) as rescue:
            assert execute(rescue, "GET", "key") == b"new"


def test_a_write_outside_the_cluster_wins_no_election(etcd):
    with set_with_aof(etcd) as nodes:
        newest, stale, _ = stop_replica_and_crash_primary(nodes)
        for node in (newest, stale):
            remove_objects(node.name)
        with running_instance(workers=1, data_dir=stale.options["data_dir"], aof="always") as plain:
            execute(plain, "SET", "outside", 1)
        nodes.start()
        assert execute(nodes.primary(), "GET", "key") == b"new"
        wait_until(lambda: Provenance.load(str(stale.options["data_dir"])).cluster_id, SETTLE_S, "its sync")


def test_a_time_before_a_slot_move_is_refused(etcd, tmp_path):
    archive = f"file://{tmp_path}/archive"
    with with_disks(etcd, tmp_path, ((1,), (1,)), aof="everysec", archive=archive) as cluster:
        slots, keys = fill(cluster)
        for name, node in cluster.nodes.items():
            keeper_call(node, "save")
            wait_until(lambda name=name: archived_slots(tmp_path, name), SETTLE_S)
        before = moment()
        cluster.move(slots, "s1")
        wait_until(lambda: all(len(archived_slots(tmp_path, name)) == 2 for name in cluster.nodes), SETTLE_S)
        after = moment()
        target = cluster.nodes["s1a"]
        number = keeper_call(target, "save")["number"]
        wait_until(lambda: keeper_call(target, "status")["archive"]["snapshot"] >= number, SETTLE_S)
        for name, node in cluster.nodes.items():
            assert node.stop() == 0
            assert "have moved since" in refusal(node, until=before)
            assert "have moved since" in refusal(
                node, until=before, restore=archive, data_dir=tmp_path / "new"
            )
            words.refused(
                words.shmcache("snapshot", "restore", 1, "--data-dir", tmp_path / name), "have moved"
            )
        cluster.nodes["s0a"].start(until=after)
        # A node that archives elsewhere from now on still finds its backup in URL/NODE.
        options = {"restore": archive, "archive": f"{archive}-new", "data_dir": tmp_path / "new"}
        target.start(until=after, cold=True, **options)
        assert execute(cluster.sets["s1"].primary(), "EXISTS", *keys) == len(keys)
