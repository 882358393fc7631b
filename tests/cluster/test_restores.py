"""A set's restore to an earlier state holds, or is refused."""

import pytest

from tests.cluster.test_move_durability import archived_slots, fill, with_disks
from tests.lifecycles.chores import moment
from tests.persistence.calls import execute, keeper_call, refusal
from tests.procedures.data import fill_all, state
from tests.replication.pairs import wait_equal
from tests.support import words
from tests.support.instance import wait_until
from tests.support.replica_set import SETTLE_S, replica_set

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.mark.parametrize("way", ["snapshot", "snapshot and reboot", "until", "until on all"])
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
