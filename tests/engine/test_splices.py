"""A small update of a compact collection logs only its change, and every copy gets the same value."""

import contextlib
import random
from pathlib import Path

import pytest

from shmcache import _engine
from tests.engine.regions import execute
from tests.engine.test_compact_by_size import is_compact, read, shards, tailed

__all__ = ["shards"]

CREATE = {
    "hash": ["HSET", "hash", *(word for n in range(500) for word in (f"field{n}", n))],
    "zset": ["ZADD", "zset", *(word for n in range(120) for word in (n, f"member{n}"))],
    "list": ["RPUSH", "list", *(f"entry {n:040}" for n in range(100))],
    "set": ["SADD", "set", *range(100_000, 100_300)],
}
UPDATES = (
    "HINCRBY hash field{0} {1}; HSET hash new{2} {0}; HDEL hash field{0}; ZINCRBY zset {1} member{2}; "
    "ZREM zset member{2}; LSET list {2} {0}; LPUSH list {0}; RPOP list; LTRIM list 0 99; SADD set {0}; "
    "SPOP set; EXPIRE hash {1}000"
).split("; ")


def updates(pick, count):
    numbers = pick.randrange(500), pick.randrange(1, 200), pick.randrange(10)
    return [update.format(*numbers).split() for update in pick.choices(UPDATES, k=count)]


def filled(shard):
    execute(shard.owner, [*CREATE.values(), *(["EXPIRE", key, 5000] for key in CREATE)])
    return shard


def contents(shard):
    found = {key: read(shard.command, key) for key in CREATE if key != "list"}
    return found | {"list": shard.command("LRANGE", "list", 0, -1)}


@pytest.mark.parametrize("tailer", [("relay",), ("keeper", 1 << 20)], ids=str)
def test_a_small_update_takes_under_300_bytes(shards, tailer):
    shard, copy, pick = filled(shards()), shards(replica=True), random.Random(1)
    copy.owner.apply(shard.news())
    with tailed(shard, *tailer), tailed(copy, *tailer):
        for _ in range(300):
            commands = updates(pick, pick.choice((1, 1, 4)))
            before = copy.owner.log_position
            execute(shard.owner, commands, _engine.FLAG_TRANSACTION * (len(commands) > 1))
            records = shard.news()
            assert len(records) < 300 * len(commands), commands
            for _ in range(2):
                copy.owner.apply(records)
            assert copy.owner.log_position - before < 300 * len(commands) + 300
    assert is_compact(shard) and contents(copy) == contents(shard)


def test_a_missing_key_is_skipped_and_a_missing_update_is_an_error(shards):
    shard, copy, empty = filled(shards()), shards(replica=True), shards(replica=True)
    copy.owner.apply(shard.news())
    before = contents(copy)
    with tailed(shard, "relay"):
        for _ in range(2):
            shard.command("HINCRBY", "hash", "field1", 1)
            records = shard.news()
    assert empty.owner.apply(records) == 0
    with pytest.raises(_engine.CommandError, match="earlier records are missing") as caught:
        copy.owner.apply(records)
    assert caught.value.code == "GAP" and contents(copy) == before


def test_an_earlier_release_gets_whole_values_from_the_backlog(shards):
    shard, pick = filled(shards()), random.Random(2)
    with contextlib.closing(_engine.LogTailer(shard.regions.log, "relay", None)) as tailer:
        execute(shard.owner, updates(pick, 100))
        frame = tailer.poll_frame(1 << 20, shard.regions.reader(), 0, True)
    (copy := shards(replica=True)).owner.apply(frame.records)
    assert contents(copy) == contents(shard)


def test_stored_splices_are_applied(shards):
    """A list of twenty entries, and then LSET, LPUSH and RPOP."""
    shard = shards(replica=True)
    assert shard.owner.apply((Path(__file__).parents[1] / "fixtures/records-4").read_bytes()) == 4
    expected = [b"first", b"changed", *(b"entry %020d" % n for n in range(1, 19))]
    assert shard.command("LRANGE", "list", 0, -1) == expected
