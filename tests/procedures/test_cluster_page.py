"""Procedures of cluster.md that no other test performs, with a comparison of all data."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.procedures.data import WAIT_S, fill, state
from tests.support.etcd import etcd_cluster
from tests.support.instance import wait_until
from tests.support.sharded import sharded_cluster
from tests.support.slow_work import SlowWork
from tests.support.words import in_process, shmcache


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_several_sets_are_added_with_one_rebalance(capsys, tmp_path):
    """A move after that is cancelled."""
    work = SlowWork(tmp_path)
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with sharded_cluster(
            etcd, ((1,), (1,), (1,)), initial=1, failover_after="20s", environment=work.environment
        ) as cluster:
            node = cluster.sets["s0"].primary()
            expected = fill(node, databases=(0, 9))
            for words in ("add-set s1 --no-slots", "add-set s2 --no-slots", "rebalance"):
                done = in_process(capsys, "cluster", *words.split(), "--name", node.name, "--timeout", WAIT_S)
                assert done.returncode == 0, done
            assert not cluster.await_moves()
            assert sorted(map(cluster.owners.count, cluster.sets)) == [5461, 5461, 5462]
            assert state(node) == expected
            with ThreadPoolExecutor() as pool, work.slowed("full sync"):
                drain = pool.submit(shmcache, "cluster", "drain", "s1", "--name", node.name)
                cancel = ("cluster", "cancel-moves", "--name", node.name, "--timeout", WAIT_S)
                wait_until(lambda: in_process(capsys, *cancel).stdout[:1] > b"0", WAIT_S, pause_s_max=1)
            assert drain.result().returncode
            assert cluster.owners.count("s1") >= 5461
            assert state(node) == expected
