"""Collections that are compact by size in servers: local reads, the AOF, peers and the previous release."""

import os
import signal

import pytest

import shmcache
from tests.replication.pairs import wait_equal
from tests.support.instance import running_instance
from tests.support.ports import free_port
from tests.support.releases import LATEST, cases, output, release_python
from tests.support.signals import suspend

pytestmark = pytest.mark.slow
FIELDS = {b"short": b"1", b"long": b"x" * 1000}
MEMBERS = {b"%d" % number for number in range(300)}
RANKED = [b"a", b"x" * 1000]


def fill(client):
    client.hset("hash", mapping=FIELDS)
    client.sadd("set", *MEMBERS)
    client.zadd("zset", dict.fromkeys(RANKED, 1))


def contents(client):
    return client.hgetall("hash"), client.smembers("set"), client.zrange("zset", 0, -1)


def is_compact(client, key):
    """A scan returns a compact collection in one batch."""
    return client.sscan(key, count=1)[0] == 0


def test_an_instance_gets_an_aof_and_then_a_peer(tmp_path):
    with running_instance(data_dir=tmp_path, ephemeral=False) as first:
        with shmcache.connect(first.url, timeout=60) as client:
            fill(client)
            assert client.srem("set", 0) == client.sadd("set", 0) == client.copy("set", "busy") == 1
            assert is_compact(client, "set")
            client.config_set("appendonly", "yes")
            assert all(client.sadd("busy", client.spop("busy")) for _ in range(200))
            assert is_compact(client, "busy")
        first.stop()
        address = f"tcp://127.0.0.1:{free_port()}"
        first.start(node=1, peers=address, aof="always", ephemeral=True)
        with running_instance(node=2, peers=first.tcp, listen=address) as second:
            wait_equal(first, second)
        with shmcache.connect(first.url, timeout=60) as client:
            assert not is_compact(client, "set")
            client.sadd("set", "new")
        first.stop()
        with shmcache.connect(first.start().url, timeout=60) as client:
            assert contents(client) == (FIELDS, MEMBERS | {b"new"}, RANKED)


@pytest.mark.parametrize("release", cases(LATEST))
def test_the_previous_release_reads_them_without_the_worker(release):
    python = release_python(release)
    program = """import shmcache, sys
client = shmcache.connect(sys.argv[1])
print(client.hgetall("hash"), sorted(client.smembers("set")), client.zrange("zset", 0, -1))"""
    with (
        running_instance() as instance,
        shmcache.connect(instance.url, timeout=60) as client,
    ):
        fill(client)
        suspend(worker := instance.worker_pid())
        try:
            assert contents(client) == (FIELDS, MEMBERS, RANKED)
            assert output(python, program, instance.url).strip() == f"{FIELDS} {sorted(MEMBERS)} {RANKED}"
        finally:
            os.kill(worker, signal.SIGCONT)
