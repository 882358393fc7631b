"""Upgrades from the previous release and back, as upgrade.md says, with a comparison of all data."""

import pytest

import shmcache
from tests.cluster.test_mixed_releases import patch
from tests.procedures.data import WAIT_S, fill, state
from tests.replication.pairs import wait_equal
from tests.support import words
from tests.support.instance import instance_folder
from tests.support.releases import LATEST, cases, release_python, served_by
from tests.support.wheels import BUILD_S_MAX

pytestmark = [pytest.mark.parametrize("release", cases(LATEST)), pytest.mark.timeout(BUILD_S_MAX)]


@pytest.mark.parametrize("kind", ["replica", "peers"])
def test_two_instances_are_upgraded_in_turn(kind, release):
    options = {"prefix": served_by(release_python(release)), "ephemeral": False}
    with instance_folder(**options) as first, instance_folder(**options) as second:
        if kind == "peers":
            first.start(node=1, peers=second.options["listen"])
            second.start(node=2, peers=first.tcp)
        else:
            second.start(replica_of=first.start().tcp)
        for node in (second, first):
            expected = fill(first, node.name)
            assert node.stop() == 0
            node.prefix = []
            node.start()
            wait_equal(first, second, seconds=WAIT_S, keys_only=kind == "peers")
            assert state(first) == state(second) == expected
        assert not words.shmcache("verify", second.name, "--against", first.tcp).returncode


def test_a_downgrade_with_a_data_directory(tmp_path, release):
    with instance_folder(data_dir=tmp_path, aof="everysec", ephemeral=False) as node:
        fill(node.start())
        with shmcache.connect(node.url, timeout=WAIT_S) as client:
            patch(client)
            patch(client)
        expected = state(node)
        node.prefix = served_by(release_python(release))
        for is_cold in (False, True):
            assert node.stop() == 0
            assert state(node.start(cold=is_cold)) == expected
