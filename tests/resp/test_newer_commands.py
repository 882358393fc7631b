"""Commands and options that Redis 7.0 lacks. The expected replies are those of Redis 8.8 and Valkey 9.1.

A line of a script is a command and its reply. `!` precedes the start of an error; `...` matches any value.
"""

import ast
import random
from typing import Any

import pytest
import redis

import shmcache
from shmcache.errors import ResponseError
from tests.resp.test_table import ask
from tests.support.instance import RunningInstance

STREAM = "\n".join(f"XADD s {number} f v -> '{number}-0'" for number in range(1, 7))
GROUPS = f"""{STREAM}
    XGROUP CREATE s g 0 -> 'OK'
    XGROUP CREATE s h 0 -> 'OK'
    XREADGROUP GROUP g c COUNT 4 STREAMS s > -> ...
    XREADGROUP GROUP h c COUNT 3 STREAMS s > -> ...
"""
REDIS = {
    "msetex": """
        MSETEX 3 a 1 b 2 c 3 EXAT 9999999999 -> 1
        MSETEX 3 d 4 b 0 e 5 NX -> 0
        MSETEX 3 a 0 b 0 e 5 XX -> 0
        MSETEX 3 a 4 b 5 c 6 XX KEEPTTL -> 1
        MGET a b c d e -> ['4', '5', '6', None, None]
        EXPIRETIME a -> 9999999999
        EXPIRETIME b -> 9999999999
        MSETEX 1 a 7 KEEPTTL -> 1
        EXPIRETIME a -> 9999999999
        MSETEX 2 a 1 b 2 -> 1
        TTL b -> -1
        MSETEX 2 {t}a 1 {t}b 2 NX PXAT 9999999999000 -> 1
        MSETEX 2 {t}c 1 {t}b 2 NX -> 0
        EXPIRETIME {t}b -> 9999999999
        MSETEX 2 a 1 b 2 PXAT 1 -> 1
        EXISTS a b -> 0
        MSETEX 0 a 1 -> !invalid numkeys value
        MSETEX 2 a 1 b -> !wrong number of key-value pairs
        MSETEX 2 a 1 b 2 NX XX -> !syntax error
        MSETEX 2 a 1 b 2 EX 0 -> !invalid expire time in 'msetex' command
        COMMAND GETKEYS MSETEX 2 a 1 b 2 NX -> ['a', 'b']
        SELECT 1 -> 'OK'
        MSETEX 2 a 1 b 2 -> 1
        MGET a b -> ['1', '2']
        SELECT 0 -> 'OK'
    """,
    "digests": """
        SET a hello -> 'OK'
        DIGEST a -> '9555e8555c62dcfd'
        DIGEST none -> None
        SET a x IFDEQ 0000000000000000 -> None
        SET a x IFDNE 9555e8555c62dcfd -> None
        SET a hello IFDEQ 9555E8555C62DCFD -> 'OK'
        SET a x IFDEQ 12 -> !must be exactly 16 hexadecimal characters
        SET none x IFDEQ 12 -> None
        SET none x IFDNE 12 -> 'OK'
        DELEX a IFDNE 9555e8555c62dcfd -> 0
        DELEX a IFDEQ 9555e8555c62dcfd -> 1
        RPUSH l a -> 1
        DIGEST l -> !WRONGTYPE
    """,
    "bitop": """
        MSET a gq b c c e -> 'OK'
        BITOP DIFF d a b c -> 2
        GET d -> '\\x00q'
        BITOP DIFF1 d b a c -> 2
        GET d -> '\\x04q'
        BITOP ANDOR d a b none -> 2
        GET d -> 'c\\x00'
        BITOP ONE d a b c -> 2
        GET d -> '\\x00q'
        BITOP ONE d b c -> 1
        GET d -> '\\x06'
        BITOP andor d a -> !BITOP ANDOR must be called with at least two source keys.
    """,
    "xdelex": f"""{GROUPS}
        XACK s g 1 2 -> 2
        XACK s h 1 -> 1
        XDELEX s ACKED IDS 4 1 2 4 9 -> [1, 2, 2, 2]
        XDELEX s IDS 2 2 2 -> [1, -1]
        XPENDING s h -> [2, '2-0', '3-0', ...]
        XDELEX s IDS 2 2 3 DELREF -> [-1, 1]
        XPENDING s h -> [0, None, None, None]
        XLEN s -> 3
        XDELEX none IDS 1 1 -> [-1]
        XDELEX s IDS 2 4 x -> !Invalid stream ID
        XDELEX s IDS 0 1 -> !Number of IDs must be a positive integer
        XDELEX s IDS 2 1 -> !The `numids` parameter must match
        XDELEX s ACKED DELREF IDS 1 1 -> !syntax error
    """,
    "xackdel": f"""{GROUPS}
        XACKDEL s g ACKED IDS 3 1 1 5 -> [2, -1, -1]
        XACKDEL s h ACKED IDS 1 1 -> [1]
        XACKDEL s g IDS 1 2 -> [1]
        XACKDEL s h IDS 1 2 -> [1]
        XACKDEL s g DELREF IDS 1 3 -> [1]
        XPENDING s h -> [0, None, None, None]
        XACKDEL s none IDS 1 4 -> [-1]
        XLEN s -> 3
    """,
    "trimming": f"""{GROUPS}
        XACK s g 2 3 4 -> 3
        XACK s h 2 3 -> 2
        XTRIM s MAXLEN 5 ACKED -> 1
        XRANGE s - + COUNT 2 -> [['1-0', ...], ['3-0', ...]]
        XTRIM s MINID 3 ACKED -> 0
        XADD s ACKED MAXLEN 0 7 f v -> '7-0'
        XRANGE s - + COUNT 2 -> [['1-0', ...], ['4-0', ...]]
        XADD s DELREF MINID 2 8 f v -> '8-0'
        XPENDING s g -> [0, None, None, None]
        XADD s KEEPREF MAXLEN 1 9 f v -> '9-0'
        XLEN s -> 1
        XTRIM s MAXLEN 0 ACKED DELREF -> !syntax error
    """,
    "claim": f"""{GROUPS}
        XCLAIM s g c 0 3 IDLE 900000 JUSTID -> ['3-0']
        XCLAIM s g c 0 1 2 IDLE 800000 JUSTID -> ['1-0', '2-0']
        XDEL s 2 -> 1
        XREADGROUP GROUP g d CLAIM 700000 COUNT 3 STREAMS s > -> \
[['s', [['3-0', ['f', 'v'], ..., 1], ['1-0', ['f', 'v'], ..., 1], ['5-0', ['f', 'v'], 0, 0]]]]
        XPENDING s g - + 2 d -> [['1-0', 'd', ..., 2], ['3-0', 'd', ..., 2]]
        XREADGROUP GROUP g d CLAIM 0 COUNT 1 STREAMS s 0 -> [['s', [['1-0', ['f', 'v']]]]]
        XREADGROUP GROUP g d CLAIM -1 STREAMS s > -> !min-idle-time must be a positive integer
        XREAD CLAIM 1 STREAMS s 0 -> !The CLAIM option is only supported by XREADGROUP
    """,
    "scores": """
        ZADD z 1e-7 a 0.1 b 1e18 c 1.5e300 d -> 4
        ZRANGE z 0 -1 WITHSCORES -> ['a', '1e-7', 'b', '0.1', 'c', '1000000000000000000', 'd', '1.5e+300']
    """,
    "timeouts": """
        RPUSH a 1 -> 1
        BLMOVE a b LEFT LEFT x -> !timeout is not a float or out of range
        BRPOPLPUSH a b -1 -> !timeout is negative
        LLEN a -> 1
    """,
}
VALKEY = {
    "valkey": """
        SET a 1 -> 'OK'
        DELIFEQ a 2 -> 0
        DELIFEQ a 1 -> 1
        DELIFEQ a 1 -> 0
        HSETEX h XX FIELDS 1 a 1 -> 0
        HSETEX h NX FNX FIELDS 1 a 1 -> 1
        HSETEX h NX FIELDS 1 b 1 -> 0
        HSETEX h XX FIELDS 1 b 1 -> 1
        HSETEX h NX XX FIELDS 1 b 1 -> !syntax error
        DELIFEQ h 1 -> !WRONGTYPE
        ZADD z 1 a -> 1
        ZSCAN z 0 NOSCORES -> ['0', ['a']]
    """,
}


def matches(expected: Any, found: Any) -> bool:
    if isinstance(expected, list) and isinstance(found, list):
        return len(expected) == len(found) and all(map(matches, expected, found))
    return expected is ... or bool(expected == found)


def check(client: redis.Redis, script: str) -> None:
    client.flushall()
    for line in filter(str.strip, script.splitlines()):
        command, _, reply = line.partition(" -> ")
        found = ask(client, *command.split())
        is_right = (
            str(found).startswith(reply[1:]) if reply[0] == "!" else matches(ast.literal_eval(reply), found)
        )
        assert is_right, (line, found)


@pytest.mark.parametrize("name", REDIS | VALKEY)
def test_replies(instance: RunningInstance, name: str) -> None:
    with redis.Redis(port=instance.resp_port, protocol=2) as client:
        check(client, (REDIS | VALKEY)[name])


def test_client_methods(instance: RunningInstance) -> None:
    with shmcache.connect(instance.url) as client:
        client.flushall()
        assert [client.msetex({"a": 1, "b": 2}, "NX", ex=100) for _ in range(2)] == [1, 0]
        assert client.set("a", 3, ifdeq=client.digest("a"))
        assert [client.delex("a", ifdne=client.digest("a")), client.delifeq("a", 3)] == [0, 1]
        for number in range(1, 5):
            client.xadd("s", {"f": "v"}, number, ref_policy="KEEPREF")
        client.xgroup_create("s", "g", 0)
        assert client.xreadgroup("g", "c", {"s": ">"}, 1, claim_min_idle_time=0) == [
            [b"s", [(b"1-0", {b"f": b"v"}, 0, 0)]]
        ]
        assert client.xtrim("s", 0, approximate=False, ref_policy="ACKED") == 0
        assert client.xackdel("s", "g", 1, 2) == [1, -1]
        assert client.xdelex("s", 2, ref_policy="ACKED") == [2]
        client.zadd("z", {"noscores": 1})
        assert client.execute_command("ZSCAN", "z", 0, "NOSCORES") == (0, [b"noscores"])
        assert client.zscan("z", match="noscores") == (0, [(b"noscores", 1.0)])
        client.rpush("a", 1)
        with pytest.raises(ResponseError, match="timeout is negative"):
            client.eval("return redis.call('BLMOVE', KEYS[1], KEYS[2], 'LEFT', 'LEFT', -1)", 2, "a", "c{b}")


def test_one_scan_step_covers_all_shards(instance: RunningInstance, client: redis.Redis) -> None:
    keys = {b"k%d" % number for number in range(30)}
    client.mset(dict.fromkeys(keys, 1))
    with shmcache.connect(instance.url) as local, shmcache.connect(instance.tcp) as remote:
        steps = [one.scan(0, count=1000) for one in (client, local, remote)]
    steps.append(client.eval("return redis.call('SCAN', 0, 'COUNT', 1000)", 0))
    assert [(int(cursor), set(found)) for cursor, found in steps] == [(0, keys)] * 4


@pytest.mark.slow
def test_randomkey_reaches_every_key_of_another_database(instance: RunningInstance) -> None:
    keys = {b"k%d" % number for number in range(8)}
    with redis.Redis(port=instance.resp_port, db=1) as port, shmcache.connect(instance.url, db=1) as native:
        port.flushall()
        assert [port.randomkey(), native.randomkey()] == [None, None]
        port.mset(dict.fromkeys(keys, 1))
        for one in (port, native):
            assert {one.randomkey() for _ in range(250)} == keys


def test_algebra_across_shards_agrees_with_one_shard(instance: RunningInstance) -> None:
    """The sources differ enough in size that some are copied, and others probed in several requests."""
    pick = random.Random(1)
    forms = [
        "SINTER a b",
        "SDIFF a b e",
        "SDIFF b a",
        "SUNION a e none",
        "SINTERCARD 2 b e LIMIT 5",
        "SINTERSTORE d e b",
        "SDIFFSTORE d a a",
    ]
    forms += [
        "ZINTER 3 x y b WEIGHTS 0.1 3 7 WITHSCORES",
        "ZDIFF 2 x y WITHSCORES",
        "ZINTERCARD 2 y e",
        "ZUNIONSTORE d 2 x a AGGREGATE MAX",
    ]
    forms += [
        "ZRANGESTORE d y 5 14 REV",
        "ZRANGESTORE d y 0.2 0.3 BYSCORE LIMIT 1 5",
        "ZRANGESTORE d y 0 1 WITHSCORES",
        "SINTER a x",
    ]
    sizes = {"a": 20, "b": 4500, "e": 1100, "x": 20, "y": 600}
    with shmcache.connect(instance.url) as client:
        client.flushall()
        for key, size in sizes.items():
            members = {
                member: pick.random() for member in pick.sample(range(max(5000 * (size > 1000), 700)), size)
            }
            for name in (key, "{t}" + key):
                client.zadd(name, members) if key in "xy" else client.sadd(name, *members)

        def outcome(form: str, tag: str) -> Any:
            try:
                reply = client.execute_command(
                    *(tag + word if word.islower() else word for word in form.split())
                )
            except ResponseError as error:
                return str(error)
            return reply, client.zunion([tag + "d"], withscores=True)

        for form in forms:
            assert outcome(form, "") == outcome(form, "{t}"), form


def test_small_results_do_not_copy_large_sources(instance: RunningInstance, client: redis.Redis) -> None:
    client.sadd("small", 1, 2, 3)
    for name in "abc":
        client.sadd(name, *range(600))
        client.zadd("z" + name, dict.fromkeys(map(str, range(500)), 1))

    def dumps() -> int:
        return int(client.info("commandstats").get("cmdstat_dump", {}).get("calls", 0))

    before = dumps()
    assert client.sintercard(4, ["a", "b", "c", "small"]) == 3
    assert [client.zrangestore("d", "z" + name, 0, 9) for name in "abc"] == [10] * 3
    assert dumps() - before <= 1


def test_pipelined_xadds_act_like_single_ones(instance: RunningInstance) -> None:
    with shmcache.connect(instance.url) as client:
        client.flushall()
        pipeline = client.pipeline(transaction=False)
        for number in range(150):
            pipeline.xadd("other" if number == 70 else "s", {"n": number})
        ids = pipeline.execute()
        assert client.xrange("s") == [
            (ids[number], {b"n": b"%d" % number}) for number in range(150) if number != 70
        ]
        about = client.xinfo_stream("s")
        assert (about["entries-added"], about["last-generated-id"]) == (149, ids[-1])


def test_notifications(instance: RunningInstance, client: redis.Redis) -> None:
    expected = {
        "MSETEX 1 m 1 EX 100": "0:set 0:expire",
        "MOVE m 1": "0:move_from 1:move_to",
        "HSET h a 1 b 2": "0:hset",
        "HEXPIRE h 100 FIELDS 1 a": "0:hexpire",
        "HGETEX h PERSIST FIELDS 1 a": "0:hpersist",
        "HEXPIRE h 0 FIELDS 1 b": "0:hdel",
        "HSETEX h EX 100 FIELDS 1 a 1": "0:hset 0:hexpire",
        "HPEXPIRE h 20 FIELDS 1 a": "0:hexpire 0:hexpired 0:del",
        "XADD s 1 f v": "0:xadd",
    }
    client.config_set("notify-keyspace-events", "EA")
    try:
        with client.pubsub() as subscriber:
            subscriber.psubscribe("__keyevent@*")
            assert subscriber.get_message(timeout=10)["type"] == "psubscribe"

            def event() -> str:
                name = subscriber.get_message(timeout=10)["channel"].decode()[11:].replace("__", "")
                return event() if name.endswith("flush") else str(name)

            for command, events in expected.items():
                ask(client, *command.split())
                assert [event() for _ in events.split()] == events.split(), command
            pipeline = client.pipeline(transaction=False)
            for _ in range(5):
                pipeline.xadd("s", {"f": "v"})
            pipeline.delete("s").execute()
            assert [event() for _ in range(6)] == ["0:xadd"] * 5 + ["0:del"]
    finally:
        client.config_set("notify-keyspace-events", "")
