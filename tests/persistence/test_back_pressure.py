"""Writes wait for a slow disk or relay, instead of overrunning the write log."""

import contextlib
import os
import time

import psutil
import pytest
import redis

import shmcache
from shmcache import _engine
from shmcache.errors import Unavailable
from shmcache.protocol.shm.regions import opened
from shmcache.protocol.wire import control
from tests.persistence.calls import keeper_call
from tests.replication.pairs import pair, relay_pid, status, wait_caught_up, wait_equal
from tests.support.instance import running_instance, wait_until
from tests.support.signals import stopped
from tests.support.slow_work import SlowWork
from tests.support.small_disk import small_disk

VALUE = bytes(16 << 10)
RING = 64
"""So many values fill a log."""
# `b` is in the first of two shards, and `a` in the second.
WRITES = {
    "command": ("SET", "a", VALUE),
    "cross-shard": ("MSET", "b", 1, "a", VALUE),
    "script": ("EVAL", "redis.call('SET', KEYS[2], ARGV[1])", 2, "b", "a", VALUE),
    "large value": ("SET", "a", VALUE * 8),
}
# A tailer that gets no core for two seconds is ignored.
pytestmark = pytest.mark.alone


@pytest.fixture
def work(tmp_path):
    return SlowWork(tmp_path)


@pytest.fixture
def options(work, tmp_path):
    disk = {"data_dir": tmp_path / "data", "aof": "everysec"}
    return disk | {"workers": 2, "log_size": "1MB", "environment": work.environment}


def flood(instance, command=WRITES["command"], rings=3):
    with shmcache.connect(instance.url, timeout=60) as client:
        pipeline = client.pipeline(transaction=False)
        for _ in range(rings * RING):
            pipeline.execute_command(*command)
        pipeline.execute()


def total(instance, name):
    return sum(
        control.call(shard.endpoints[0], "stats", {}, 30)[name] for shard in instance.snapshot().shards
    )


def test_each_kind_of_write_waits_for_the_disk(work, options):
    with running_instance(**options) as instance, work.slowed("aof", 30):
        for kind, command in WRITES.items():
            before = total(instance, "paced_ms")
            flood(instance, command)
            keeper_call(instance, "sync")
            assert total(instance, "paced_ms") > before, kind
            assert keeper_call(instance, "status")["overtaken"] == 0, kind


def pacing_tailers(instance):
    """Of shard 1, by the words of `log/pacing.rs`."""
    with opened(instance.snapshot().shards[1].log_name) as fd:
        return sum(map(bool, memoryview(os.pread(fd, 256, 256)).cast("I")[::2]))


@pytest.mark.parametrize(("process", "cause"), [("keeper", "the disk"), ("relay", "the relay")])
def test_a_late_write_names_the_cause_and_is_not_executed(options, process, cause):
    with pair(options) as (primary, replica), shmcache.connect(primary.url, timeout=0.5) as client:
        wait_caught_up(replica)
        # The relay paces writers only once it has heard that the replica's full sync is over.
        wait_until(lambda: pacing_tailers(primary) == 2, what="the keeper and the relay pace writers")
        syncs, count = status(replica)["links"][0]["copies"], 0

        def write():
            nonlocal count
            while count < RING:
                count += client.set(f"{{a}}{count}", VALUE)

        with stopped(primary.child_pid(process)):
            with pytest.raises(Unavailable, match=f"{cause} .*keep up .* shard 1; not executed"):
                write()
            assert client.set("b", 1)
            assert client.execute_command("OBJECT", "ENCODING", "{a}0")
        wait_equal(primary, replica)
        assert client.dbsize() == count + 1
        assert status(replica)["links"][0]["copies"] == syncs


def has_channel(client, key):
    """Until the port has one to the key's worker, Python sends the commands of all clients in one order."""
    before = client.info("stats")["worker_batches"]
    client.delete(key)
    return client.info("stats")["worker_batches"] > before


def test_reads_overtake_only_the_paced_writes_of_other_clients():
    with running_instance(workers=2, log_size="1MB", resp="127.0.0.1:0", resp_threads=1) as instance:
        with redis.Redis(port=instance.resp_port, socket_timeout=60) as client:
            wait_until(lambda: has_channel(client, "a") and has_channel(client, "b"))
        cases = {
            ("ZADD", "a", 1, "new"): ("ZRANGE", "a", 0, -1),
            ("ZUNIONSTORE", "{a}2", 1, "b"): ("ZUNION", 2, "{a}2", "{b}2"),
        }

        def overtakes(write, read):
            with contextlib.ExitStack() as stack:
                fd = stack.enter_context(opened(instance.snapshot().shards[1].log_name, writable=True))
                writer, reader = (redis.Connection(port=instance.resp_port, socket_timeout=60) for _ in "wr")
                for connection in (writer, reader):
                    stack.callback(connection.disconnect)
                    connection.send_command("ZADD", "b", 1, "new")
                    connection.read_response()
                remote = stack.enter_context(shmcache.connect(instance.tcp, timeout=60))
                remote.delete(write[1])
                remote.execute_command(*read)
                with contextlib.closing(_engine.LogTailer(fd, "test")) as tailer:
                    tailer.pace(len(VALUE))
                    remote.mset({f"{{a}}-{number}": VALUE for number in range(8)})
                    # The port then finds both requests in one turn, which begins with a tick.
                    with stopped(instance.child_pid("gateway")):
                        writer.send_packed_command(writer.pack_commands([write, read]))
                        reader.send_command(*read)
                        time.sleep(0.05)
                    replies = [reader.read_response(), remote.execute_command(*read)]
                assert [writer.read_response(), writer.read_response()] == [1, [b"new"]]
                return replies == [[], []]

        for write, read in cases.items():
            # Pacing ends after 2 s, so a frozen machine can spoil an attempt.
            assert any(overtakes(write, read) for _ in range(3))


def test_a_snapshot_ends_under_a_flood(work, options):
    with running_instance(**options | {"aof": "off"}) as instance, work.slowed("snapshot", 50):
        with shmcache.connect(instance.url, timeout=60) as client:
            for number in range(8 * RING):
                client.set(f"{{a}}{number}", VALUE)
        keeper_call(instance, "save", wait=False)
        wait_until(lambda: flood(instance) or not keeper_call(instance, "status")["making"])
        assert keeper_call(instance, "status")["snapshots"] == [1]


def test_a_replica_waits_for_its_own_disk_and_its_primary_does_not(work, options):
    with pair({"log_size": "64MB"}, options | {"log_size": "8MB"}) as (primary, replica):
        wait_caught_up(replica)
        wait_until(lambda: keeper_call(replica, "status")["aof"]["state"] == "good")
        with work.slowed("aof", 20):
            flood(primary, rings=20)
            wait_equal(primary, replica)
        keeper_call(replica, "sync")
        assert (keeper_call(replica, "status")["overtaken"], total(primary, "paced_ms")) == (0, 0)


def test_a_replica_with_a_stopped_worker_queues_only_so_much():
    with pair({"log_size": "512MB"}, {"worker_timeout": 0}) as (primary, replica):
        wait_caught_up(replica)
        relay = psutil.Process(relay_pid(replica))
        before, syncs = relay.memory_info().rss, status(replica)["links"][0]["copies"]
        with stopped(replica.worker_pid()):
            for _ in range(48):
                flood(primary, rings=10)
            wait_until(lambda: status(replica)["links"][0]["lag_bytes"] > 470 << 20)
            assert relay.memory_info().rss - before < 400 << 20
        wait_equal(primary, replica, seconds=60)
        assert status(replica)["links"][0]["copies"] == syncs


def test_writes_leave_a_small_disk_to_the_running_snapshot(work, options):
    with small_disk(30 << 20) as disk, running_instance(**options | {"data_dir": disk.folder}) as instance:
        with work.slowed("snapshot"):
            keeper_call(instance, "save", wait=False)
            wait_until(lambda: flood(instance, rings=1) or total(instance, "paced_ms") > 2000)
            assert keeper_call(instance, "status")["aof"]["bytes"] < 15 << 20
