"""The role changes of replication.md, by their commands, with a comparison of all data."""

import contextlib

import pytest

from shmcache.protocol.shm.full_syncs import FullSyncs
from tests.procedures.data import WAIT_S, fill, state
from tests.replication.pairs import pair, role, wait_caught_up, wait_equal
from tests.support.instance import running_instance, wait_until
from tests.support.slow_work import SlowWork
from tests.support.words import in_process


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_each_role_change_keeps_all_data(capsys):
    def run(*words):
        done = in_process(capsys, *words, "--timeout", WAIT_S)
        assert done.returncode == 0, done

    def check(label, primary, *replicas):
        nonlocal expected
        assert state(primary) == expected
        expected = fill(primary, label)
        for node in replicas:
            wait_until(lambda node=node: role(node) == "replica", WAIT_S)
            # A replica keeps for an hour the elements of a collection that was deleted during its full sync.
            wait_equal(primary, node, seconds=WAIT_S, keys_only=True)
            wait_caught_up(node, WAIT_S)
            assert state(node) == expected

    with pair({"workers": 2}) as (a, b), running_instance() as c, running_instance() as d:
        expected = fill(a, databases=(0, 9))
        fill(c, "discarded")
        run("replicate", a.tcp, "--name", c.name)
        check("added", a, b, c)

        run("switchover", b.name, "--name", a.name)
        run("replicate", b.tcp, "--name", c.name)
        check("switched", b, a, c)

        assert b.stop() == 0
        run("promote", c.name)
        run("replicate", c.tcp, "--name", a.name)
        check("promoted", c, a)

        fill(d, "discarded")
        run("demote", c.tcp, "--name", d.name)
        check("demoted", c, a, d)


@pytest.mark.slow
def test_a_replica_that_is_promoted_during_a_full_sync_saves_its_data(capsys, tmp_path):
    work = SlowWork(tmp_path)
    with (
        running_instance(environment=work.environment) as primary,
        running_instance(data_dir=tmp_path / "data", aof="everysec") as node,
        work.slowed("full sync"),
    ):
        fill(primary)
        fill(node, "earlier")
        assert not in_process(
            capsys, "replicate", primary.tcp, "--name", node.name, "--timeout", WAIT_S
        ).returncode
        with contextlib.closing(FullSyncs(node.name)) as syncs:
            wait_until(lambda: syncs.poll() and syncs.is_running, WAIT_S)
        assert b"--accept-loss" in in_process(capsys, "promote", node.name, "--timeout", WAIT_S).stderr
        assert not in_process(capsys, "promote", node.name, "--accept-loss", "--timeout", WAIT_S).returncode
        expected = fill(node, "later")
        assert node.stop() == 0
        assert state(node.start()) == expected
