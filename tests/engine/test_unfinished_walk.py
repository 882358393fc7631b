"""A new owner walks the index in slices. No result may depend on how far that walk has come."""

import itertools
import time

import pytest

from tests.engine.regions import ErrorReply, execute, settle, walk
from tests.engine.test_stale import mark, sweep
from tests.support.large_collections import LENGTH, TYPES, additions
from tests.support.peer_sites import Site, connect, heal
from tests.support.write_commands import WRITES, setup

KEYS = [f"{{{number}}}key" for number in range(100)]
ELEMENTS = 20
LONG = "x" * 2100
"""An element of this size makes a collection large."""


def add_ballast(command):
    """Enough keys for a walk of about 20 slices."""
    command("MSET", *(word for number in range(4000) for word in (f"ballast{number}", "v")))


def filled(writer, kind, elements=ELEMENTS, size=110):
    add_ballast(writer.command)
    for key in KEYS:
        execute(writer.owner, additions(kind, key, range(elements), size))
    return writer


def advance(owner, slices=8):
    for _ in range(slices):
        owner.tick(0)
    assert owner.stats()["rebuilding"]


def restart(writer, slices=8):
    writer.reattach()
    advance(writer.owner, slices)


def finish(writer):
    """One slice at a time, so that all other housekeeping runs between the slices."""
    while writer.owner.stats()["rebuilding"]:
        writer.owner.tick(0)
    settle(writer.owner)
    writer.owner.verify()


def lengths(writer, kind, keys=KEYS):
    return {writer.command(LENGTH[kind], key) for key in keys}


def replica_of(primary, writers):
    replica = writers(replica=True)
    replica.owner.apply(primary.news())
    return replica


@pytest.mark.parametrize("slices", [0, 8])
@pytest.mark.parametrize("kind", TYPES)
def test_a_promotion_keeps_all_elements(writers, kind, slices):
    primary = filled(writers(), kind)
    replica = replica_of(primary, writers)
    restart(replica, slices)
    replica.owner.configure(replica=False)
    finish(replica)
    assert replica.owner.digest() == primary.owner.digest()


def test_a_promotion_still_frees_elements_whose_key_never_came(writers):
    primary, replica = filled(writers(), "set"), writers(replica=True)
    for records in itertools.islice(walk(primary.regions.reader(), 1 << 16), 4):
        replica.owner.apply(records)
    before = replica.owner.stats()["parts"]
    restart(replica, 1)
    replica.owner.configure(replica=False)
    finish(replica)
    assert (
        0 < sum(replica.command("SCARD", key) > 0 for key in KEYS) == replica.owner.stats()["parts"] < before
    )


@pytest.mark.parametrize(
    ("kind", "name", "arguments", "length"),
    [
        ("hash", "HGET", ["new"], 1),
        ("hash", "HSET", ["new", "v"], 2),
        ("set", "SISMEMBER", ["new"], 1),
        ("set", "SADD", ["new"], 2),
        ("zset", "ZSCORE", ["new"], 1),
        ("zset", "ZADD", [1, "new"], 2),
    ],
)
def test_a_missing_member_does_not_delete_its_key(writers, kind, name, arguments, length):
    writer = filled(writers(), kind, 1, len(LONG))
    restart(writer)
    writer.news()
    for key in KEYS:
        writer.command(name, key, *arguments)
    finish(writer)
    assert lengths(writer, kind) == {length}
    assert "expired" not in {record.kind for record in writer.records()}


@pytest.mark.parametrize("others", [0, 1])
def test_an_expired_field_deletes_its_hash_only_if_it_was_the_last(writers, others):
    writer = filled(writers(), "hash", 1 + others)
    for key in KEYS:
        writer.command("HPEXPIRE", key, 1, "FIELDS", 1, "00000000")
    time.sleep(0.01)
    restart(writer)
    assert {writer.command("HGET", key, "00000000") for key in KEYS} == {None}
    finish(writer)
    assert writer.command("EXISTS", *KEYS) == others * len(KEYS)
    assert lengths(writer, "hash") == {others}


@pytest.mark.parametrize("kind", TYPES)
def test_a_renamed_collection_keeps_its_elements(writers, kind):
    primary = filled(writers(), kind)
    replica = replica_of(primary, writers)
    for writer in (primary, replica):
        restart(writer)
    for key in KEYS:
        primary.command("RENAME", key, key + "2")
    replica.owner.apply(primary.news())
    for writer in (primary, replica):
        finish(writer)
        assert lengths(writer, kind, [key + "2" for key in KEYS]) == {ELEMENTS}


@pytest.mark.parametrize("share", [0.3, 0.6, 1])
def test_a_full_sync_continues_with_renamed_collections(writers, share):
    primary = filled(writers(), "set")
    primary.command("SADD", "other", LONG)
    replica = replica_of(primary, writers)
    for key in KEYS:
        primary.command("RENAME", key, key + "2")
    primary.command("MSET", *(word for key in KEYS[::2] for word in (key, "v")))
    frames = list(walk(primary.regions.reader(), 1 << 16))
    mark(replica)
    first = int(len(frames) * share)
    replica.owner.apply(b"".join(frames[:first]))
    restart(replica)
    for records in frames[first:]:
        replica.owner.apply(records)
        replica.owner.tick(0)
    sweep(replica)
    finish(replica)
    assert replica.owner.digest() == primary.owner.digest()


def test_a_replica_of_a_peer_removes_the_keys_that_both_peers_have_emptied():
    with Site(1) as one, Site(2) as two, Site(0) as replica:
        connect(one, two)
        link = replica.follow(one)
        add_ballast(one)
        one("HSET", "key", "a", LONG, "b", LONG)
        heal(one, two, replica)
        one("HDEL", "key", "a")
        two("HDEL", "key", "b")
        heal(one, two)
        replica.restart_worker()
        link.drain()
        replica.settle()
        assert [site("EXISTS", "key") for site in (one, two, replica)] == [0, 0, 0]


def test_a_write_that_cannot_fit_evicts_nothing(writers):
    writer = filled(writers(policy="volatile-lru"), "set", 100, 500)
    writer.command("SET", "volatile", "v", "EX", 1000)
    writer.owner.set_limit(writer.owner.stats()["used_bytes"])
    restart(writer, 0)
    (reply,) = execute(writer.owner, additions("set", "new", range(2000), 1000))
    assert isinstance(reply, ErrorReply)
    assert writer.command("GET", "volatile") == b"v"


READS = """
HGETALL hash; HLEN hash; HKEYS hash; HSCAN hash 0; HTTL hash FIELDS 1 none; LRANGE list 0 -1; LINDEX list 7
LPOS list m9; SMEMBERS set; SSCAN set 0; SINTERCARD 1 set; SMISMEMBER set m1 none; ZRANGE zset 0 -1
ZRANK zset m9; ZCOUNT zset 1 9; ZSCAN zset 0; ZINTER 2 zset set; XRANGE stream - +; XLEN stream
XPENDING stream g; XINFO GROUPS stream; XREAD STREAMS stream 0; DUMP list; DUMP set; OBJECT ENCODING set
MEMORY USAGE zset; SORT_RO set ALPHA; DBSIZE
"""


@pytest.mark.slow
def test_every_command_has_the_result_that_it_has_after_the_walk(writers):
    reads = [text.split() for line in READS.strip().splitlines() for text in line.split(";")]
    source, writer = writers(), writers()
    add_ballast(source.command)
    execute(source.owner, list(setup(150)))
    records = source.news()

    def outcome(command, is_walking):
        writer.command("FLUSHALL")
        writer.owner.apply(records)
        if is_walking:
            restart(writer)
        reply = execute(writer.owner, [command])
        finish(writer)
        return reply, execute(writer.owner, reads), writer.owner.stats()["parts"]

    for command in [*reads, *WRITES]:
        if command[0] != "SPOP":
            assert outcome(command, True) == outcome(command, False), command
