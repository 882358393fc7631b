"""WAITAOF counts a replica only when that replica's own append-only file has the writes on disk."""

import os
import signal

import pytest
import redis

import shmcache
from shmcache.errors import CommandFailed
from tests.replication.pairs import primary, relay_pid, replica
from tests.replication.test_wait import RESP, connect, replies  # noqa: F401
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped, suspend

NO_AOF = "WAITAOF cannot be used when numlocal is set but appendonly is disabled."


def with_aof(directory, policy="always"):
    return {"data_dir": str(directory), "aof": policy, **RESP}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """A primary, a replica with an AOF and another number of workers, and a replica without one."""
    with (
        primary(workers=3, **with_aof(tmp_path_factory.mktemp("primary"))) as one,
        replica(one, workers=2, **with_aof(tmp_path_factory.mktemp("replica"))) as two,
        replica(one, workers=1, forward_writes=True, **RESP) as three,
    ):
        yield one, two, three


@pytest.mark.slow
def test_the_sequence_of_redissons_lock(nodes):
    lock = "redis.call('hincrby', KEYS[1], ARGV[2], 1) redis.call('pexpire', KEYS[1], ARGV[1])"
    with redis.Redis(port=nodes[0].resp_port) as client:
        assert len(client.pipeline(transaction=False).wait(0, 0).waitaof(0, 0, 0).execute()) == 2
        wait_until(lambda: client.info("all")["connected_slaves"] == 2, 30)
        assert client.info("all")["aof_enabled"] == 1
        batch = client.pipeline(transaction=False).eval(lock, 1, "lock", 600_000, "me").waitaof(1, 1, 30_000)
        assert batch.execute() == [None, [1, 1]]
        assert (client.wait(2, 0), client.waitaof(1, 2, 100)) == (2, [1, 1])


def test_a_replica_counts_after_its_fsync(nodes, connect):  # noqa: F811
    one, two, _ = nodes
    admin, client = connect(one), connect(one, "WAITAOF 1 1 0")
    with shmcache.connect(one.url, timeout=30) as local, shmcache.connect(one.tcp, timeout=30) as remote:
        for key in "abcdef":
            with stopped(two.child_pid("keeper")):
                assert replies(client, f"SET {key} 1", "WAIT 2 0", "WAITAOF 1 1 30") == ["+OK", 2, [1, 0]]
                assert local.waitaof(1, 1, 30) == remote.waitaof(0, 1, 30) == [1, 0]
                client.send("MULTI", f"INCR {key}", "WAITAOF 1 1 0", "EXEC")
                admin.wait_blocked(1)
            assert [client.reply() for _ in range(4)][-1] == [2, [1, 1]]
            local.set(key, 3)
            assert local.waitaof(1, 1, 0) == remote.waitaof(1, 1, 0) == [1, 1]


def test_a_killed_keeper_or_relay_only_delays_the_count(nodes, connect):  # noqa: F811
    one, two, _ = nodes
    client = connect(one)
    for pid in (two.child_pid("keeper"), relay_pid(two), relay_pid(one)):
        suspend(pid)
        assert replies(client, "MSET a 1 b 2", "WAITAOF 0 1 30") == ["+OK", [1, 0]]
        client.send("WAITAOF 0 1 0")
        os.kill(pid, signal.SIGKILL)
        assert client.reply() == [1, 1]


def test_waitaof_is_not_forwarded(nodes, connect):  # noqa: F811
    found = replies(connect(nodes[2]), "SET k v", "WAITAOF 0 0 0", "WAITAOF 1 0 0", "WAITAOF 0 1 0")
    assert found[:3] == ["+OK", [0, 0], f"-ERR {NO_AOF}"] and "Send it to the primary" in found[3]
    for node in nodes[1:]:
        with shmcache.connect(node.url) as client, pytest.raises(CommandFailed, match="replica instances"):
            client.waitaof(0, 1, 0)


def test_the_python_client_without_an_aof():
    with shmcache.connect("memory://") as client:
        assert client.waitaof(0, 1, 10) == [0, 0]
        for arguments, text in (((1, 0, 0), "appendonly"), ((2, 0, 0), "0 or 1"), ((0, "x", 0), "0 or 1")):
            with pytest.raises(CommandFailed, match=text):
                client.waitaof(*arguments)


@pytest.mark.slow
def test_config_set_turns_the_count_on_and_off(connect, tmp_path):  # noqa: F811
    with (
        primary(workers=1, data_dir=str(tmp_path / "one"), **RESP) as one,
        replica(one, workers=2, data_dir=str(tmp_path / "two"), **RESP) as two,
    ):
        client, admin = connect(one), connect(one)
        assert replies(client, "WAIT 1 0", "WAITAOF 0 1 50") == [1, [0, 0]], "the logs are empty"
        for node in (one, two):
            assert connect(node).ask("CONFIG SET appendonly yes") == "+OK"
        assert replies(client, "SET k v", "WAITAOF 1 1 0") == ["+OK", [1, 1]]
        assert connect(two).ask("CONFIG SET appendonly no") == "+OK"
        wait_until(lambda: client.ask("WAITAOF 1 0 0") == [1, 0], 30)
        client.send("WAITAOF 1 1 0")
        admin.wait_blocked(1)
        assert (admin.ask("CONFIG SET appendonly no"), client.reply()) == ("+OK", f"-ERR {NO_AOF}")


@pytest.mark.slow
def test_a_full_sync_counts_when_it_is_on_disk(connect, tmp_path):  # noqa: F811
    """The replica's own earlier data are on its disk, at higher log positions than the primary has."""
    with (
        primary(workers=2, **RESP) as one,
        running_instance(workers=1, **with_aof(tmp_path, "everysec")) as two,
    ):
        client, other = connect(one, "MSET a 1 b 2"), connect(two, f"SET old {'x' * 9999}", "WAITAOF 1 0 0")
        with stopped(two.child_pid("keeper")):
            assert other.ask(f"REPLICAOF 127.0.0.1 {one.tcp.rpartition(':')[2]}") == "+OK"
            assert replies(client, "WAIT 1 0", "WAITAOF 0 1 700") == [1, [0, 0]]
        assert client.ask("WAITAOF 0 1 0") == [0, 1]
        two.kill()
        with running_instance(workers=1, **with_aof(tmp_path)) as restored:
            # It may be in a sync again, which answers only reads of one key.
            assert replies(connect(restored), "GET a", "GET b", "GET old") == [b"1", b"2", "$-1"]
