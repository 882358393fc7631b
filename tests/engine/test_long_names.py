"""Fields and members that are too long for a key behave as any others."""

import random
from pathlib import Path

from tests.engine.regions import settle, walk
from tests.support.differential import exact, pairs, unordered
from tests.support.region_fixture import FAR_MS, LARGE, load
from tests.support.seeds import run_seed
from tests.support.tiers import scaled

NAMES = [b"n" * (size - 1) + end for size in (1, 65_522, 65_523, 65_530, 150_001) for end in (b"a", b"z")]
"""Around the limit of a key. They differ only in their lengths or last bytes."""
KEYS = {kind: [f"{kind}1", f"{kind}2"] for kind in "hsz"}
COMMANDS = {
    exact: """HSET h m i m m, HSET h m i, HSETNX h m i, HGET h m, HMGET h m m, HEXISTS h m, HSTRLEN h m,
        HDEL h m m, HINCRBY h m i, HINCRBYFLOAT h m i, HLEN h, COPY h h REPLACE, RENAME h h,
        SADD s m m m, SADD s m, SREM s m, SISMEMBER s m, SMISMEMBER s m m, SMOVE s s m, SCARD s,
        SUNIONSTORE s s s, SINTERSTORE s s s, SINTERCARD 2 s s, SORT s ALPHA, COPY s s REPLACE,
        ZADD z i m i m i m, ZADD z GT CH i m, ZINCRBY z i m, ZREM z m, ZSCORE z m, ZMSCORE z m m,
        ZRANK z m, ZREVRANK z m, ZRANGE z 0 i WITHSCORES, ZPOPMIN z, ZPOPMAX z, ZREMRANGEBYSCORE z i i,
        ZUNIONSTORE z 2 z s, ZINTERSTORE z 2 z z, ZDIFF 2 z s, ZRANGESTORE z z 1 -1, RENAME z z""",
    unordered: "HKEYS h, HVALS h, HRANDFIELD h 99, SMEMBERS s, SDIFF s s, SPOP s 99, ZRANDMEMBER z 99",
    pairs: "HGETALL h",
}


def test_random_commands_answer_as_redis(both):
    pick, choices = random.Random(run_seed()), KEYS | {"m": NAMES, "i": range(3)}
    lines = [(line, by) for by, text in COMMANDS.items() for line in text.split(",")]

    def filled(line):
        return [pick.choice(choices.get(word, [word])) for word in line.split()]

    for _ in range(scaled(8, 200)):
        for line, by in pick.sample(lines, len(lines)):
            both.same(*filled(line), by=by)
        both.same_transaction([filled(line) for line in pick.sample(COMMANDS[exact].split(","), 10)])
        both.same_state(*(key for keys in KEYS.values() for key in keys))
        both.owner.verify()


def test_a_long_field_has_a_ttl_and_a_value_of_its_own(both):
    ask, field = both.owner.command, NAMES[-1]
    ask("HSET", "h", field, "value", NAMES[-2], "other")
    assert ask("HPEXPIREAT", "h", FAR_MS, "FIELDS", 1, field) == [1]
    assert ask("HPEXPIRETIME", "h", "FIELDS", 2, field, NAMES[-2]) == [FAR_MS, -1]
    assert ask("HGETEX", "h", "PERSIST", "FIELDS", 1, field) == [b"value"]
    ask("RPUSH", "list", "h")
    assert ask("SORT", "list", "BY", "nosort", "GET", b"*->" + field) == [b"value"]
    assert ask("HGETDEL", "h", "FIELDS", 1, field) == [b"value"]
    assert ask("HSCAN", "h", 0) == [b"0", [NAMES[-2], b"other"]]


def test_a_peer_ignores_the_deletion_of_a_key_over_the_limit(both):
    """Its tombstone would not fit an entry's header."""
    both.owner.configure(node=1)
    try:
        assert [both.owner.command("DEL", b"k" * size) for size in (70_000, 200_000)] == [0, 0]
        assert both.owner.stats()["tombstones"] == 0
        both.owner.verify()
    finally:
        both.owner.configure(node=0)


def test_the_fixture_opens_as_a_region_and_as_records(both):
    regions, name = load(Path(__file__).parents[1] / "fixtures/regions/long-names.zlib"), LARGE[:70_000]
    owner = regions.attach()
    both.owner.apply(b"".join(walk(regions.reader())))
    for one in (owner, both.owner):
        settle(one)
        one.verify()
        assert one.command("HGET", "hash", name) == b"value"
        assert one.command("SMEMBERS", "set") == [name]
        assert one.command("ZSCORE", "zset", name) == b"1.5"
    assert both.reader.command("SISMEMBER", "set", name) == 1
    owner.close()
    regions.close()
