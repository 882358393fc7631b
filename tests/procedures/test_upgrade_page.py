"""Upgrades from the previous release, as upgrade.md says, with a comparison of all data."""

import subprocess

import pytest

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


READER = """
import hashlib, sys, shmcache
client = shmcache.connect(sys.argv[1], timeout=60)
lines = "HGETALL hash", "HLEN hash", "SCARD set", "ZRANGE zset 0 -1", "LRANGE list 0 -1", "XRANGE stream - +"
reads = [line.split() for line in lines]
for _ in sys.stdin:
    found = [client.execute_command(name, f"first:{kind}:large", *rest) for name, kind, *rest in reads]
    fields, members = sorted(found[0].items()), sorted(client.smembers("first:set:large"))
    assert all(client.hget("first:hash:large", field) == value for field, value in fields)
    assert all(client.sismember("first:set:large", member) for member in members)
    assert None not in client.zmscore("first:zset:large", found[3])
    found += [members, client.xpending("first:stream:large", "group")]
    print(len(fields), hashlib.sha256(repr([fields, *found[1:]]).encode()).hexdigest(), flush=True)
"""


@pytest.mark.parametrize("options", [{}, {"layout": 1}], ids=str)
def test_an_attached_client_of_the_previous_release_reads_on_after_a_warm_restart(release, options):
    python = release_python(release)
    with instance_folder(workers=2, prefix=served_by(python), ephemeral=False, **options) as node:
        expected = fill(node.start())
        command = [python, "-P", "-c", READER, node.url]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as reader:

            def answers():
                print(file=reader.stdin, flush=True)
                return reader.stdout.readline()

            before = answers()
            assert before.startswith("150 ")
            assert node.stop() == 0
            node.prefix = []
            node.options.pop("layout", None)
            assert state(node.start()) == expected
            assert answers() == before
