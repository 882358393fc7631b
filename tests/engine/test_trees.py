"""Packed elements have no stamps. Copies, repetitions and kills must still end in the primary's state."""

import contextlib
import itertools
import os
import random
import signal
import time
from pathlib import Path

import pytest

from shmcache import _engine
from tests.engine.regions import execute, settle
from tests.engine.test_stale import mark, sweep
from tests.support.instance import wait_until
from tests.support.region_fixture import contents_of, load
from tests.support.tiers import scaled

SMALL_LIMITS = {f"{kind}_compact_entries": 2 for kind in ("hash", "list", "set", "zset")}
READS = [
    ["HGETALL", "hash"],
    ["SMEMBERS", "set"],
    ["ZRANGE", "zset", 0, -1, "WITHSCORES"],
    ["LRANGE", "list", 0, -1],
    ["XRANGE", "stream", "-", "+"],
]


def some_command(dice):
    name = b"%0*d" % (dice.choice([3, 3, 30]), dice.randrange(150))
    value = bytes([dice.randrange(256)]) * dice.choice([8, 8, 8, 40, 600])
    return dice.choice(
        [["HSET", "hash", name, value], ["SADD", "set", name], ["ZADD", "zset", dice.randrange(50), name]] * 3
        + [["RPUSH", "list", value], ["XADD", "stream", "MAXLEN", 200, "*", "field", value]] * 2
        + [
            ["HDEL", "hash", name],
            ["HPEXPIREAT", "hash", 4_000_000_000_000 + dice.randrange(9), "FIELDS", 1, name],
            ["SREM", "set", name],
            ["ZREM", "zset", name],
            ["ZINCRBY", "zset", 60, name],
            ["LPOP", "list"],
            ["XREADGROUP", "GROUP", "group", name, "COUNT", 2, "STREAMS", "stream", ">"],
        ]
    )


def write(primary, dice, count):
    for _ in range(count):
        commands = [some_command(dice) for _ in range(dice.choice([1, 1, 1, 4]))]
        execute(primary.owner, commands, _engine.FLAG_TRANSACTION * (len(commands) > 1))


def filled(writers, dice):
    primary = writers(**SMALL_LIMITS)
    primary.command("XGROUP", "CREATE", "stream", "group", 0, "MKSTREAM")
    write(primary, dice, 1500)
    return primary


@pytest.mark.parametrize("seed", range(scaled(6, 200)))
def test_a_sync_beside_writes_replaces_stale_trees_also_at_the_next_replica(writers, seed):
    dice = random.Random(seed)
    primary, replica, follower = filled(writers, dice), writers(replica=True), writers(replica=True)
    if seed % 2:
        replica.owner.apply(primary.news())
        write(primary, dice, 500)
    primary.news()
    mark(replica)
    stream, is_walked = _engine.ShardStream(primary.regions.reader(), 0, primary.tailer), False
    while not is_walked:
        write(primary, dice, dice.choice([0, 1, 5]))
        frame = stream.read(dice.choice([1, 2000]))
        for _ in range(dice.choice([1, 1, 2])):
            replica.owner.apply(frame.records)
        is_walked = frame.is_walked
    replica.owner.apply(primary.news())
    sweep(replica)
    follower.owner.apply(replica.news())
    for one in (replica, follower):
        settle(one.owner)
        one.owner.verify()
        assert one.owner.digest() == primary.owner.digest()


def test_a_repetition_that_stops_early_takes_no_element_back(writers):
    dice = random.Random(1)
    primary, replica = filled(writers, dice), writers(replica=True)
    frames = [primary.news()]
    for _ in range(20):
        write(primary, dice, 50)
        frames.append(primary.news())
    replica.owner.apply(b"".join(frames))
    for frame in frames[5:15]:
        replica.owner.apply(frame)
        assert execute(replica.owner, READS) == execute(primary.owner, READS)
    assert replica.owner.digest() == primary.owner.digest()


def test_older_records_follow_a_copy_that_began_with_a_newer_element(writers):
    """A stream of 0.3.0 has each element with its own stamp, in no order, and ahead of the log."""
    primary, replica = writers(**SMALL_LIMITS), writers(replica=True)
    primary.command("SADD", "set", *range(200))
    first = _engine.ShardStream(primary.regions.reader(), 0).read(1 << 20).records
    copies = [record for record in split(first) if _engine.decode_records(record)[0].type == "part"]
    replica.owner.apply(copies[0])
    replica.owner.apply(primary.news())
    assert replica.command("SCARD", "set") == 200


def test_a_field_expires_at_a_replica_that_has_missed_its_ttl(writers):
    primary, replica = writers(**SMALL_LIMITS), writers(replica=True)
    primary.command("HSET", "hash", "a", 1, "b", 2, "c", 3)
    replica.owner.apply(primary.news())
    primary.command("HPEXPIRE", "hash", 1, "FIELDS", 1, "b")
    # A tailer omits the record of a large value that is gone before it reads it.
    primary.news()
    time.sleep(0.01)
    assert primary.command("HTTL", "hash", "FIELDS", 1, "b") == [-2]
    replica.owner.apply(primary.news())
    assert replica.command("HLEN", "hash") == 2


def test_the_index_of_a_peer_grows_for_the_tombstones_of_expired_fields(writers):
    peer = writers(node=1)
    peer.command("HSETEX", "hash", "PX", 1, "FIELDS", 20_000, *range(40_000))
    before = peer.owner.stats()["buckets"]
    wait_until(lambda: settle(peer.owner) or peer.owner.stats()["tombstones"] >= 20_000)
    assert peer.owner.stats()["buckets"] > 4 * before


def split(records):
    while records:
        size = int.from_bytes(records[:4], "little")
        yield records[:size]
        records = records[size:]


def killed_at(point, after, work):
    """Whether a child that runs `work` has reached the fail point."""
    if not (child := os.fork()):
        try:
            _engine.arm_fail_point(point, after)
            work()
        finally:
            os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL


@pytest.mark.parametrize(
    ("point", "after", "is_done"),
    [("LogWritten", 0, False), ("GroupLogged", 0, True), ("WordSwung", 5, True)],
)
@pytest.mark.parametrize(
    "trim", [["ZREMRANGEBYSCORE", "key", 500, 3499], ["XTRIM", "key", "MAXLEN", 1000]], ids=["zset", "stream"]
)
def test_a_long_trim_is_atomic_through_a_kill(writers, trim, point, after, is_done):
    primary, replica, is_stream = writers(log_bytes=64 << 10), writers(replica=True), trim[0] == "XTRIM"
    for number in range(4000):
        primary.command(*(["XADD", "key", "*", "f", "v"] if is_stream else ["ZADD", "key", number, number]))
        replica.owner.apply(primary.news())
    assert killed_at(point, after, lambda: primary.command(*trim))
    with pytest.raises(_engine.Busy) if point == "WordSwung" else contextlib.nullcontext():
        assert primary.regions.reader().command("XLEN" if is_stream else "ZCARD", "key") == 4000
    primary.reattach()
    primary.owner.verify()
    assert primary.command("XLEN" if is_stream else "ZCARD", "key") == (1000 if is_done else 4000)
    replica.owner.apply(primary.news())
    assert replica.owner.digest() == primary.owner.digest()


def test_no_reader_sees_a_field_that_a_kill_has_half_overwritten(writers):
    primary = writers(**SMALL_LIMITS)
    primary.command("HSET", "hash", "a", "old", "b", "old", "c", "old")
    assert killed_at("ValueOverwritten", 0, lambda: primary.command("HSET", "hash", "b", "new"))
    with pytest.raises(_engine.Busy):
        primary.regions.reader().command("HGET", "hash", "b")
    primary.reattach()
    assert primary.regions.reader().command("HMGET", "hash", "a", "b", "c") == [b"old", b"new", b"old"]


@pytest.mark.parametrize("point", ["EntryWritten", "WordSwung", "EntryFreed"])
def test_the_conversion_of_an_earlier_region_survives_kills(point):
    path = Path(__file__).parents[1] / "fixtures/regions/2663ed6.zlib"
    calm, regions = load(path), load(path)
    calm.attach().close()
    kills = next(kills for kills in itertools.count() if not killed_at(point, 300 + kills, regions.attach))
    owner = regions.attach()
    owner.verify()
    assert kills > 5
    assert contents_of(regions) == contents_of(calm)
    owner.close()
    for one in (calm, regions):
        one.close()


@pytest.mark.parametrize("count", [200, 1_000, 5_000])
@pytest.mark.parametrize(
    ("write", "scan", "options"),
    [("SADD", "SSCAN", []), ("HSET", "HSCAN", ["NOVALUES"]), ("ZADD", "ZSCAN", ["NOSCORES"])],
)
def test_a_scan_returns_every_name_once_also_the_empty_one(writers, write, scan, options, count):
    names, owner = [b"", *(b"m%d" % n for n in range(count))], writers().owner
    forms = {"SADD": lambda name: [name], "HSET": lambda name: [name, 1], "ZADD": lambda name: [1, name]}
    execute(owner, [[write, "key", *itertools.chain.from_iterable(map(forms[write], names))]])
    cursor, found = 0, []
    while cursor != b"0":
        [(cursor, step)] = execute(owner, [[scan, "key", cursor, *options]])
        found += step
    assert sorted(found) == sorted(names)
