"""RENAME of a large collection, and the large groups that it needs, are atomic."""

import itertools
import os
import signal

import msgpack
import pytest

from shmcache import _engine
from tests.engine.regions import ErrorReply, execute, regions, settle
from tests.support.large_collections import additions

RENAME = ["RENAME", "source", "target"]
MEMBERS = 10_000
"""Their records take several pieces of the annex."""


def is_killed(shard, point, after, work):
    if not (child := os.fork()):
        try:
            owner = shard.attach()
            _engine.arm_fail_point(point, after)
            work(owner)
            os._exit(0)
        finally:
            os._exit(1)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, -signal.SIGKILL)
    return code != 0


@pytest.mark.parametrize("point", ["EntryWritten", "LogWritten", "WordSwung", "Applied"])
def test_a_kill_leaves_a_collection_under_one_name(point):
    for after in itertools.count():
        with regions() as shard:
            owner = shard.create(log_bytes=1 << 20)
            execute(owner, additions("hash", "source", range(3), 3_000))
            owner.close()
            killed = is_killed(shard, point, after, lambda owner: owner.command(*RENAME))
            owner = shard.attach()
            owner.verify()
            assert execute(owner, [["HLEN", "source"], ["HLEN", "target"]]) in ([3, 0], [0, 3])
        if not killed:
            break
    assert after > 3


@pytest.mark.slow_after_first
@pytest.mark.parametrize(
    ("point", "key"),
    [
        ("PreparedPublished", "target"),
        ("PreparedWritten", "source"),
        ("DecisionNoted", "source"),
        ("GroupHalfApplied", "target"),
    ],
)
def test_a_group_that_is_logged_in_pieces_is_atomic(point, key):
    def rename(owner):
        owner.prepare(msgpack.packb([["RENAME", "source", "abandoned"]]), 1, 0)
        owner.abandon_prepared()
        owner.prepare(msgpack.packb([RENAME]), 2, 0)
        owner.commit_prepared([1])

    with regions() as shard:
        owner = shard.create(log_bytes=64 << 10)
        owner.command("SADD", "source", *range(MEMBERS))
        owner.close()
        assert is_killed(shard, point, 0, rename)
        owner = shard.attach()
        owner.verify()
        assert owner.command("DBSIZE") == 1
        assert sorted(map(int, owner.command("SMEMBERS", key))) == list(range(MEMBERS))


@pytest.mark.parametrize("flags", [0, _engine.FLAG_TRANSACTION])
@pytest.mark.parametrize("kind", ["hash", "list", "set", "zset", "stream"])
def test_a_replica_follows_a_rename(kind, flags):
    with regions() as primary, regions() as replica:
        owner, follower = primary.create(log_bytes=1 << 20), replica.create()
        tailer = _engine.LogTailer(primary.log, "test")
        for commands in (
            [*additions(kind, "source", range(1_000), 600), ["EXPIRE", "source", 1_000]],
            [RENAME],
        ):
            execute(owner, commands, flags)
            while frame := tailer.poll_frame(reader=primary.reader()):
                follower.apply(frame.records)
        follower.verify()
        assert follower.command("TTL", "target") > 0
        assert follower.command("DBSIZE") == 1
        assert follower.command("DUMP", "target") == owner.command("DUMP", "target")


def test_a_failed_command_restores_what_it_added_and_replaced():
    with regions() as shard:
        owner = shard.create()
        failing = ["MSET", "new", 1, "old", 2, "other", 3, "new", 4, "old", 5, "last", 6, "k" * 70_000, 7]
        commands = [
            ["SET", "old", 0],
            ["DBSIZE"],
            failing,
            ["DBSIZE"],
            ["MGET", "old", "new", "other", "last"],
        ]
        results = execute(owner, commands, _engine.FLAG_TRANSACTION)
        assert isinstance(results[2], ErrorReply)
        assert results[3:] == [1, [b"0", None, None, None]]
        owner.verify()


def test_a_worker_restarts_after_an_aborted_large_transaction():
    with regions() as shard:
        owner = shard.create(log_bytes=64 << 10)
        owner.command("SADD", "source", *range(1_000))
        owner.prepare(msgpack.packb([RENAME]), 1, 0)
        owner.abandon_prepared()
        settle(owner)
        owner.close()
        assert shard.attach().command("SCARD", "source") == 1_000
