"""Servers of this release and the previous one: role changes and refused rolling restarts."""

import sys

import pytest

import shmcache
from cli.replication import relay_call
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


def test_role_changes_keep_all_writes(tmp_path, previous):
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
        restart(a, [], reboots=True)
        assert wait_until(lambda: role(a), WAIT_S) == "replica"
        check(b, a)
        switch_over(b, a.name)
        check(a, b)


def test_a_rolling_restart_to_this_release_is_refused(tmp_path, previous):
    installation = Installation(tmp_path, previous)
    with instance_folder(workers=2, prefix=installation.prefix, ephemeral=False) as node:
        expected, children = data.fill(node.start()), node.child_pids()
        installation.install(sys.executable)
        done = words.shmcache("restart", "--rolling", node.name)
        assert done.returncode
        assert b"stop the instance and start it again" in b" ".join(done.stderr.split())
        assert (node.child_pids(), data.state(node)) == (children, expected)
        assert b"with a full restart" in b" ".join(words.shmcache("doctor", node.name).stdout.split())
        assert not words.shmcache("stop", node.name).returncode
        node.stop()
        node.prefix = []
        assert data.state(node.start()) == expected
