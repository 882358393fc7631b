"""The commands that handle keys cover every set of a cluster, or say that they do not."""

import json

import pytest

import shmcache
from shmcache.cli.common.sets import Sets
from shmcache.cli.moving import cluster_reading
from shmcache.replication.verification import contents, verifying
from tests.support.collections import collections
from tests.support.instance import running_instance, wait_until
from tests.support.real_redis import real_redis
from tests.support.replica_set import memory_of
from tests.support.sharded import sharded_cluster
from tests.support.words import in_process, refused

pytestmark = pytest.mark.slow

STRINGS = {b"key%d" % number: b"%d" % number for number in range(200)} | {b"\xff\0": b"\0\xfe", b"": b""}
LATER_MS = 4_000_000_000_000


@pytest.fixture(scope="module")
def cluster(etcd):
    with sharded_cluster(etcd, ((1, 1), (2,)), failover_after="20s") as found:
        yield found


@pytest.fixture(scope="module")
def nodes(cluster):
    """The primary and the replica of s0, and the only node of s1."""
    return *cluster.sets["s0"].settle(), cluster.sets["s1"].primary()


@pytest.fixture
def client(nodes):
    with shmcache.connect(nodes[0].url, timeout=30) as found:
        found.flushall()
        found.mset(STRINGS)
        yield found


@pytest.fixture
def run(capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    return lambda *words: in_process(capsys, *words)


def printed(done):
    assert (done.returncode, done.stderr) == (0, b""), done
    return json.loads(done.stdout)


def test_an_export_goes_to_a_plain_instance_and_back(cluster, nodes, client, run, monkeypatch):
    for name in cluster.sets:
        client.hset(cluster.key_in(name, "hash"), mapping={"a": 1, "b": 2})
        client.zadd(cluster.key_in(name, "zset"), {"a": 1.5})
        client.xadd(cluster.key_in(name, "stream"), {"a": 1})
    client.rpush(cluster.key_in("s0", "list"), *range(25))
    monkeypatch.setattr(cluster_reading, "MOVED_PAGE_ELEMENTS", 10)
    monkeypatch.setattr(cluster_reading, "EXPORT_SCAN_KEYS", 50)
    monkeypatch.setattr(cluster_reading, "EXPORT_BATCH_BYTES", 1_000)
    names = sorted({*client.keys()} - STRINGS.keys())
    expected = collections(client, names)
    with shmcache.connect(nodes[0].url, db=3) as other:
        for name in cluster.sets:
            other.set(cluster.key_in(name), name, pxat=LATER_MS)
    count = len(STRINGS) + len(names) + 2
    assert printed(run("snapshot", "export", "remote", nodes[1].tcp, "--json"))["keys"] == count
    assert printed(run("snapshot", "export", "local", nodes[2].name, "--json"))["keys"] == count
    with running_instance(workers=1) as plain:
        assert printed(run("snapshot", "import", "remote", plain.name, "--json"))["written"] == count
        assert printed(run("snapshot", "export", "plain", plain.name, "--json"))["keys"] == count
    client.flushall()
    assert printed(run("snapshot", "import", "plain", nodes[1].name, "--json"))["written"] == count
    assert client.mget(list(STRINGS)) == list(STRINGS.values())
    assert collections(client, names) == expected
    with shmcache.connect(nodes[0].url, db=3) as other:
        assert [other.pexpiretime(cluster.key_in(name)) for name in cluster.sets] == [LATER_MS] * 2


def test_an_export_fails_after_a_failover(nodes, client, run, monkeypatch, tmp_path):
    primary, epochs = Sets.primary, iter(range(100))

    def in_another_epoch(sets, name):
        found = primary(sets, name)
        return type(found)(found.node, next(epochs), found.topology)

    monkeypatch.setattr(Sets, "primary", in_another_epoch)
    refused(run("snapshot", "export", "file", nodes[2].tcp), "set s0", "the primary changed", code=2)
    assert not list(tmp_path.iterdir())


def test_the_key_commands_reach_every_set(cluster, nodes, client, run):
    keys, url = [cluster.key_in(name, "new") for name in cluster.sets], ("--url", nodes[2].tcp)
    for key in keys:
        assert run("set", key, "1", *url).stdout == b"OK\n"
        assert run("exec", "INCR", key, *url).stdout == b"(integer) 2\n"
        assert run("get", key, "--name", nodes[0].name).stdout == b"2\n"
    assert sorted(run("scan", "--match", "new*", *url).stdout.decode().split()) == sorted(keys)
    assert run("del", *keys, *url).stdout == b"2\n"
    done = run("exec", "DBSIZE", *url)
    assert (done.stdout, done.stderr) == (b"(integer) %d\n" % len(STRINGS), b"")


def test_stats_and_top_have_a_row_for_each_set(nodes, client, run):
    for words in (("stats", nodes[2].name), ("top", "--once", "-i", "0.1", nodes[2].tcp)):
        found = printed(run(*words, "--json"))
        rows = [(row["set"], row["primary"]) for row in found["sets"]]
        assert rows == [("s0", memory_of(nodes[0]).node.name), ("s1", "s1a")]
        assert found["cluster_total"]["keys"] == len(STRINGS) > found["total"]["keys"]
        assert found["total"]["keys"] == found["sets"][1]["keys"]
        lines = [line.split() for line in run(*words).stdout.decode().splitlines()]
        assert [line[0] for line in lines[1:4]] == ["s0", "s1", "total"]
        assert str(len(STRINGS)) in lines[3]


@pytest.mark.parametrize(
    "words",
    [
        "stats --this-node --json",
        "top --once -i 0.1 --this-node",
        "stats memory",
        "snapshot export file --this-node",
        "log --new",
        "exec SLOWLOG LEN",
    ],
)
def test_commands_for_one_node_say_so(nodes, run, words):
    done = run(*words.split(), "--name", nodes[2].name)
    assert done.returncode == 0, done
    assert b"of set s1; the cluster's keys are divided among 2 sets" in done.stderr
    assert b"cluster_total" not in done.stdout


def test_a_direct_url_is_one_node_and_several_addresses_are_the_cluster(nodes, client, run):
    done = run("scan", "--match", "key*", "--url", f"{nodes[2].url}?direct=true")
    assert b"only node s1a of set s1" in done.stderr
    assert 0 < done.stdout.count(b"\n") < 150
    found = printed(run("stats", "--json", f"{nodes[2].tcp},{nodes[1].tcp}"))
    assert found["cluster_total"]["keys"] == len(STRINGS)


def test_verify_compares_the_nodes_within_each_set(cluster, nodes, client, run, monkeypatch):
    key = cluster.key_in("s0", "large")
    client.sadd(key, *range(2_000))
    wait_until(lambda: run("verify", nodes[1].name).returncode == 0, 30)
    found = printed(run("verify", nodes[2].tcp, "--json"))
    assert [(row["set"], len(row["replicas"])) for row in found["sets"]] == [("s0", 1), ("s1", 0)]
    assert found["keys"] > 50
    monkeypatch.setattr(verifying, "_PAUSE_S", 0)
    monkeypatch.setattr(contents, "differing", lambda large, _here, _there: large)
    done = run("verify", nodes[2].name, "--json")
    (difference,) = json.loads(done.stdout)["differences"]
    assert (done.returncode, difference["set"], difference["key"]) == (1, "s0", key)


def test_an_import_loads_libraries_into_every_set(cluster, nodes, client, run, redis_server_program):
    with real_redis(redis_server_program) as redis:
        redis.client.function_load("#!lua name=one\nredis.register_function('one', function() return 1 end)")
        redis.client.mset({f"copied{number}": number for number in range(50)})
        assert printed(run("import", redis.url, nodes[2].tcp, "--json"))["written"] == 50
    assert client.dbsize() == len(STRINGS) + 50
    assert [client.fcall("one", 1, cluster.key_in(name)) for name in cluster.sets] == [1, 1]


def test_an_unreachable_set_is_named(cluster, nodes, client, run, tmp_path):
    """The last test: it ends the only node of s1."""
    assert run("snapshot", "export", "before", nodes[0].name).returncode == 0
    cluster.sets["s1"].kill_host(nodes[2])
    for words in ("stats", "top --once", "verify", "scan", "snapshot export after", "snapshot import before"):

        def names_the_set(words=words):
            # On a busy host the short timeout can also hit s0.
            done = run(*words.split(), "--name", nodes[0].name, "--timeout", "0.2")
            assert done.returncode != 0, done
            return done.returncode == 2 and b"set s1" in done.stderr.replace(b"'", b"")

        wait_until(names_the_set, 20, words)
    assert [path.name for path in tmp_path.iterdir()] == ["before"]
