"""Large fields and members survive every way in which data travel."""

import hashlib
import os
import random

import pytest
import redis

import shmcache
from tests.persistence.calls import begin_cold
from tests.replication.pairs import primary, replica, wait_equal
from tests.support import words
from tests.support.etcd import etcd_cluster
from tests.support.instance import running_instance
from tests.support.real_redis import real_redis
from tests.support.releases import LATEST, cases, output, release_python
from tests.support.sharded import sharded_cluster
from tests.support.tiers import scaled

pytestmark = [pytest.mark.slow, pytest.mark.timeout(scaled(300, 1200))]

WAIT_S = 120
ROOMY = {"memory": scaled("256MB", "2GB"), "policy": "noeviction"}
LONG = b"m" * 70_000


@pytest.fixture(scope="module")
def members():
    return [b"short", LONG, random.Random(1).randbytes(scaled(3 << 20, 64 << 20))]


def connect(node):
    return shmcache.connect(node.url, timeout=WAIT_S)


def fill(client, members, label=""):
    for number, member in enumerate([*members, LONG + b"gone"]):
        client.hset(f"hash{label}", member, number)
        client.sadd(f"set{label}", member)
        client.zadd(f"zset{label}", {member: number})
    for name, key in (("HDEL", "hash"), ("SREM", "set"), ("ZREM", "zset")):
        assert client.execute_command(name, key + label, LONG + b"gone") == 1


def digests(names):
    return sorted(hashlib.sha1(name).hexdigest() for name in names)


def check(client, members, label=""):
    found = client.hkeys(f"hash{label}"), client.smembers(f"set{label}"), client.zrange(f"zset{label}", 0, -1)
    assert list(map(digests, found)) == [digests(members)] * 3
    for number, member in enumerate(members):
        answers = client.hget(f"hash{label}", member), client.zscore(f"zset{label}", member)
        is_member = client.sismember(f"set{label}", member)
        assert (*answers, is_member) == (b"%d" % number, number, True)


def check_node(node, members, labels=("",)):
    with connect(node) as client:
        for label in labels:
            check(client, members, label)


def run(*command):
    done = words.shmcache(*command)
    assert done.returncode == 0, done.stderr


def test_replicas_files_and_kills(members, tmp_path):
    """The keys "1" travel by snapshot and full sync, the keys "2" by the AOF and the log."""
    with primary(workers=2, data_dir=tmp_path, aof="everysec", ephemeral=False, **ROOMY) as node:
        with connect(node) as client:
            fill(client, members, "1")
            run("snapshot", "save", node.name)
            with replica(node, **ROOMY) as copy:
                fill(client, members, "2")
                wait_equal(node, copy, seconds=WAIT_S)
                check_node(copy, members, "12")
        for shard in range(2):
            node.wait_healed(shard, node.kill_worker(shard))
        check_node(node, members, "12")
        assert node.stop() == 0
        check_node(node.start(workers=1), members, "12")
        assert node.stop() == 0
        begin_cold(node)
        check_node(node, members, "12")


def test_imports_exports_and_dumps(members, redis_server_program, tmp_path):
    with (
        real_redis(redis_server_program, "--dir", os.fspath(tmp_path)) as source,
        redis.Redis(port=source.port, socket_timeout=WAIT_S) as theirs,
        running_instance(workers=2, resp="127.0.0.1:0", **ROOMY) as node,
        redis.Redis(port=node.resp_port, socket_timeout=WAIT_S) as ours,
    ):
        fill(theirs, members)
        theirs.save()
        run("import", source.url, node.name)
        check(ours, members)
        for key in ours.keys("*"):
            theirs.restore(key + b"2", 0, ours.dump(key))
        check(theirs, members, "2")
        run("snapshot", "export", tmp_path / "export.jsonl", node.name)
        for name in ("export.jsonl", "dump.rdb"):
            ours.flushall()
            run("snapshot", "import", tmp_path / name, node.name)
            check(ours, members)


def test_a_slot_move(members):
    with etcd_cluster() as etcd:
        etcd.wait_ready()
        with sharded_cluster(etcd, ((1,), (1,)), initial=1, failover_after="30s", **ROOMY) as cluster:
            with connect(cluster.nodes["s0a"]) as client:
                fill(client, members)
            cluster.add_set("s1")
            cluster.move("1-16383", "s1")
            check_node(cluster.nodes["s1a"], members)


def test_a_member_of_64_mb():
    member = bytes(64 << 20)
    with running_instance(memory="256MB") as node, connect(node) as client:
        added = client.zadd("z", {member: 1}), client.zincrby("z", 1, member)
        assert added == (1, 2)
        [(found, score)] = client.zpopmin("z")
        assert (found == member, score) == (True, 2)


@pytest.mark.parametrize("release", cases(LATEST))
def test_a_local_client_of_the_previous_release_finds_them(release):
    program = """if True:
        import shmcache, sys
        client, member = shmcache.connect(sys.argv[1], timeout=60), b"m" * 70_000
        print(client.hget("hash", member), client.zmscore("zset", [member]))
        print(int(client.sismember("set", member)), client.hget("hash", "short"), len(client.keys("*")))
    """
    with running_instance() as node, connect(node) as client:
        fill(client, [b"short", LONG])
        # A new root keeps the flag.
        client.expire("set", 1000)
        assert output(release_python(release), program, node.url) == "b'1' [1.0]\n1 b'0' 3\n"
