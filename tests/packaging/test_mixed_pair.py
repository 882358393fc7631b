"""Servers of this release and the previous one: role changes, refused rolling restarts and rollbacks."""

import os
import signal
import subprocess
import sys

import pytest

import shmcache
from cli.replication import relay_call
from tests.persistence.calls import keeper_call
from tests.procedures import data
from tests.replication.pairs import role, wait_caught_up, wait_equal
from tests.replication.survival import switch_over, takes_writes
from tests.support import words
from tests.support.instance import instance_folder, remove_objects, wait_until
from tests.support.releases import Installation, served_by
from tests.support.wheels import BUILD_S_MAX

pytestmark = pytest.mark.timeout(BUILD_S_MAX)

WAIT_S = 60


def restart(node, prefix, *, reboots):
    assert node.stop() == 0
    if reboots:
        remove_objects(node.name)
    node.prefix = prefix
    node.start()


def test_role_changes_and_a_rollback_keep_all_writes(tmp_path, previous):
    old, written = served_by(previous), []

    def check(primary, replica):
        wait_until(lambda: (role(primary), role(replica)) == ("primary", "replica"), WAIT_S, "the roles")
        wait_caught_up(replica)
        wait_until(lambda: takes_writes(primary), WAIT_S, "the worker's role")
        with shmcache.connect(primary.url, timeout=WAIT_S) as client:
            written.append(b"%d" % len(written))
            client.rpush("steps", written[-1])
            assert client.lrange("steps", 0, -1) == written
        wait_equal(primary, replica)
        wait_caught_up(replica)

    options = {"ephemeral": False, "aof": "everysec", "relay_listen": "tcp://127.0.0.1:0"}
    with (
        instance_folder(prefix=old, data_dir=tmp_path / "a", **options) as a,
        instance_folder(data_dir=tmp_path / "b", **options) as b,
    ):
        b.start(replica_of=a.start().tcp)
        check(a, b)
        for primary, target in ((a, b), (b, a)):
            switch_over(primary, target.name)
            check(target, primary)
        relay_call(b.name, "promote", timeout=WAIT_S)
        check(b, a)

        restart(a, old, reboots=True)
        check(b, a)

        keeper_call(b, "save")
        restart(b, old, reboots=True)
        check(b, a)
        switch_over(b, a.name)
        check(a, b)

        restart(b, [], reboots=True)
        assert wait_until(lambda: role(b), WAIT_S) == "replica"
        check(a, b)
        switch_over(a, b.name)
        check(b, a)
        relay_call(a.name, "promote", timeout=WAIT_S)
        check(a, b)


@pytest.mark.parametrize("is_upgrade", [True, False])
def test_a_rolling_restart_to_the_other_release_is_refused(tmp_path, previous, is_upgrade):
    first, other = (previous, sys.executable) if is_upgrade else (sys.executable, previous)
    installation = Installation(tmp_path, first)
    with instance_folder(workers=2, prefix=installation.prefix) as node:
        expected, children = data.fill(node.start()), node.child_pids()
        installation.install(other)
        done = words.shmcache("restart", "--rolling", node.name)
        assert done.returncode
        assert b"stop the instance and start it again" in b" ".join(done.stderr.split())
        assert (node.child_pids(), data.state(node)) == (children, expected)
        advice = b" ".join(words.shmcache("doctor", node.name).stdout.split())
        assert (b"with a full restart" in advice) == is_upgrade


def test_a_worker_of_the_previous_release_does_not_start_on_trees(tmp_path, previous):
    installation = Installation(tmp_path, sys.executable)
    with instance_folder(prefix=installation.prefix) as node:
        expected = data.fill(node.start())
        assert not words.shmcache("restart", "--rolling", node.name).returncode
        installation.install(previous)
        generation = node.kill_worker(0)
        wait_until(lambda: "needs_release_0_4" in node.log(), WAIT_S, "the failed start")
        installation.install(sys.executable)
        node.wait_healed(0, generation)
        assert data.state(node) == expected


def test_a_new_worker_converts_nothing_under_the_previous_supervisor(tmp_path, previous):
    installation = Installation(tmp_path, previous)
    with instance_folder(prefix=installation.prefix, ephemeral=False) as node:
        expected = data.fill(node.start())
        # Until a rolling restart, the supervisor forks its children, so they run its own release.
        command = [previous, "-P", "-m", "shmcache.cli", "restart", "--rolling", node.name]
        subprocess.run(command, check=True)
        installation.install(sys.executable)
        os.kill(node.worker_pid(0), signal.SIGKILL)
        wait_until(lambda: "with a full restart" in node.log(), WAIT_S, "the new worker's refusal")
        node.stop()
        installation.install(previous)
        assert data.state(node.start()) == expected
