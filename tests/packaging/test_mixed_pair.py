"""Servers of this release and the previous one: role changes, rolling restarts and rollbacks."""

import sys
from pathlib import Path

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

        restart(b, old, reboots=False)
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
def test_a_rolling_restart_goes_to_the_other_release_and_back(tmp_path, previous, is_upgrade):
    """The supervisor stays, so it runs beside all other kinds of process of the other release."""
    first, other = (previous, sys.executable) if is_upgrade else (sys.executable, previous)
    installation = Installation(tmp_path, first)
    options = {"resp": "127.0.0.1:0", "relay_listen": "tcp://127.0.0.1:0", "channels": True}
    with instance_folder(workers=2, prefix=installation.prefix, data_dir=tmp_path / "d", **options) as node:
        expected = data.fill(node.start(), databases=(0, 9))
        for python in (other, first):
            installation.install(python)
            assert not words.shmcache("restart", "--rolling", node.name).returncode
            maps = Path(f"/proc/{node.worker_pid(0)}/maps").read_text()
            assert (shmcache._engine.__file__ in maps) == (python == sys.executable)
            assert data.state(node) == expected
            with shmcache.connect(node.tcp, timeout=WAIT_S) as client:
                assert (
                    client.pipeline(transaction=True).mset({"a": 1, "b": 2}).delete("a", "b").execute()[1]
                    == 2
                )
        assert "child died" not in node.log()
