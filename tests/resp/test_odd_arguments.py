"""Commands with repeated options and empty arguments give the replies and the data of a real Redis."""

import itertools
import re
from collections.abc import Iterator
from contextlib import closing

import pytest

from tests.support.real_redis import real_redis
from tests.support.stories import VALUES, Client, unordered

DATA = """DEL s n l h u z x g p d; SET s hello; SET n 5 EXAT 9000000000; RPUSH l 3 1 2 1; HSET h a 1; SADD u 1
ZADD z 1 a 2 b 3 c; XADD x 1-1 a b; XADD x 2-1 a b; XADD x 3-1 a b; XGROUP CREATE x one 0; PFADD p a
XREADGROUP GROUP one me COUNT 2 STREAMS x >; GEOADD g 13.36 38.11 a 15.08 37.5 b 12.5 41.9 c"""
_GEO = "ASC, DESC, COUNT 1, COUNT 2, COUNT 9 ANY, WITHDIST, WITHHASH"
_AREA = "FROMMEMBER b, FROMLONLAT 12 41, BYRADIUS 9 mi, BYBOX 900 900 km"
_TTL = "EXAT 9100000000, EXAT 9200000000, PXAT 9300000000000"
_LIMIT = "LIMIT 0 1, LIMIT 1 2"
_SORT = f"ASC, DESC, ALPHA, {_LIMIT}, BY nosort, BY w*, GET #"
_WEIGHTS = "WEIGHTS 1 2, WEIGHTS 3 4, AGGREGATE MIN, AGGREGATE MAX, WITHSCORES"
_SCAN = "MATCH a, MATCH s, COUNT 100, COUNT 200"
FORMS = f"""
SET n v [NX, XX, GET, KEEPTTL, {_TTL}]; GETEX n [PERSIST, {_TTL}]; SETNX|GETSET|APPEND|MSET|MSETNX s v
EXPIREAT|PEXPIREAT n 9100000000000 [NX, XX, GT, LT]; EXPIRE|PEXPIRE n -1 [NX, XX, GT, LT]; SETEX|PSETEX s 0 v
GET|GETDEL|STRLEN|INCR|DECR|MGET|DEL|UNLINK|EXISTS|TOUCH|TYPE|PERSIST|EXPIRETIME|PEXPIRETIME|KEYS n
TTL|PTTL s; INCRBY|DECRBY|INCRBYFLOAT|GETBIT|MOVE n 0; GETRANGE|SUBSTR|SETRANGE|SETBIT s 1 1
BITCOUNT s 0 1 [BIT, BYTE]; BITPOS s 1 0 1 [BIT, BYTE]; BITOP AND d s n; BITFIELD_RO s [GET u8 0]
BITFIELD s [OVERFLOW SAT, OVERFLOW FAIL, GET u8 0, SET u8 #1 7] INCRBY u8 0 200
LCS s s [LEN, IDX, MINMATCHLEN 1, MINMATCHLEN 9, WITHMATCHLEN]; RENAME|RENAMENX s d; COPY s n [REPLACE, DB 0]
RESTORE d 0 bad [REPLACE, ABSTTL, IDLETIME 1, FREQ 1]; SCAN 0 COUNT 99 [{_SCAN}, TYPE string, TYPE list]
SORT l [{_SORT}, STORE d, STORE s]; SORT_RO l [{_SORT}]; FLUSHDB|FLUSHALL [SYNC, ASYNC]
LPUSH|RPUSH|LPUSHX|RPUSHX|LPOP|RPOP|LINDEX|BLPOP|BRPOP l 1; LRANGE|LTRIM|LSET|LREM l 0 1; LLEN l
LINSERT l BEFORE 1 v; LMOVE l d LEFT RIGHT; BLMOVE l d LEFT RIGHT 1; RPOPLPUSH l d; BRPOPLPUSH l d 1
LPOS l 1 [RANK 1, RANK -1, COUNT 0, COUNT 1, MAXLEN 1, MAXLEN 3]
LMPOP 1 l LEFT [COUNT 1, COUNT 2]; BLMPOP 1 1 l LEFT [COUNT 1, COUNT 2]
HSET|HMSET|HSETNX|HINCRBY|HINCRBYFLOAT h a 2; HGET|HMGET|HDEL|HEXISTS|HSTRLEN h a; HGETALL|HKEYS|HVALS|HLEN h
HRANDFIELD h 1 [WITHVALUES]; HSCAN h 0 [{_SCAN}]; SSCAN u 0 [{_SCAN}]; ZSCAN z 0 [{_SCAN}]
SADD|SREM|SISMEMBER|SMISMEMBER|SPOP|SRANDMEMBER u 1; SCARD|SMEMBERS u; SMOVE u d 1; SINTER|SUNION|SDIFF u u
SINTERSTORE|SUNIONSTORE|SDIFFSTORE d u u; SINTERCARD 1 u [LIMIT 0, LIMIT 1]; ZINTERCARD 1 z [LIMIT 1, LIMIT 2]
ZADD z [NX, XX, GT, LT, CH, INCR] 5 a; ZINCRBY z 1 a; ZREM|ZSCORE|ZMSCORE|ZRANK|ZREVRANK z a; ZCARD z
ZCOUNT|ZREMRANGEBYSCORE|ZREMRANGEBYRANK z 1 2; ZLEXCOUNT|ZREMRANGEBYLEX z - +; ZRANDMEMBER z 9 [WITHSCORES]
ZPOPMIN|ZPOPMAX|BZPOPMIN|BZPOPMAX z 1; ZMPOP 1 z MIN [COUNT 1, COUNT 2]; BZMPOP 1 1 z MIN [COUNT 1, COUNT 2]
ZRANGE|ZREVRANGE|ZRANGEBYSCORE z 0 3 [BYSCORE, BYLEX, REV, WITHSCORES, {_LIMIT}]
ZRANGE z 0 3 BYSCORE [{_LIMIT}]; ZREVRANGEBYSCORE z 3 0 [WITHSCORES, {_LIMIT}]; ZRANGEBYLEX z - + [{_LIMIT}]
ZREVRANGEBYLEX z + - [{_LIMIT}]; ZRANGESTORE d z 0 3 [BYSCORE, REV, {_LIMIT}]
ZUNION|ZINTER|ZDIFF 2 z z [{_WEIGHTS}]; ZUNIONSTORE|ZINTERSTORE|ZDIFFSTORE d 2 z u [{_WEIGHTS}]
GEOADD g [NX, XX, CH] 1 2 a; GEODIST g a b [km]; GEOPOS|GEOHASH g a
GEOSEARCH g FROMMEMBER a BYRADIUS 200 km ASC [{_AREA}, {_GEO}, WITHCOORD]
GEOSEARCH g FROMLONLAT 15 37 BYBOX 400 400 km ASC [{_AREA}]
GEOSEARCHSTORE d g FROMMEMBER a BYRADIUS 200 km [{_AREA}, COUNT 1, STOREDIST]
GEORADIUS|GEORADIUS_RO g 15 37 200 km ASC [{_GEO}, STORE d, STORE s, STOREDIST n]
GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO g a 200 km ASC [{_GEO}, STORE d, STOREDIST n]
PFADD p b; PFCOUNT|PFMERGE p d; XLEN x; XDEL x 1-1; XACK x one 1-1
XADD x [NOMKSTREAM, MAXLEN 1, MAXLEN = 2, MINID 2, LIMIT 1] 9-1 a b; XTRIM x MAXLEN ~ 9 [LIMIT 1, LIMIT 2]
XTRIM x [MAXLEN 1, MAXLEN 2, MINID 2]; XRANGE x - + [COUNT 1, COUNT 2]; XREVRANGE x + - [COUNT 1, COUNT 2]
XREAD [COUNT 1, COUNT 2, BLOCK 1] STREAMS x 0; XPENDING x one [IDLE 0] 3 + 9 me
XREADGROUP GROUP one me [GROUP one you, GROUP two me, COUNT 1, COUNT 2, BLOCK 1, NOACK] STREAMS x >
XCLAIM x one you 0 1-1 [IDLE 1, TIME 1, RETRYCOUNT 1, FORCE, JUSTID, LASTID 3-1]
XAUTOCLAIM x one you 0 0 [COUNT 1, COUNT 2, JUSTID]; XINFO GROUPS x; XINFO STREAM d [FULL, COUNT 1]
XSETID x 9-1 [ENTRIESADDED 5, ENTRIESADDED 6, MAXDELETEDID 0-1]; XGROUP SETID x one 0 ENTRIESREAD 1
XGROUP CREATE d two 0 [MKSTREAM, ENTRIESREAD 1]; XGROUP DESTROY x one; XGROUP CREATECONSUMER x one you
XGROUP DELCONSUMER x one me
"""
"""Commands with their options in brackets. `A|B` stands for two commands with the same arguments."""


def lines(text: str) -> list[str]:
    return re.split("; |\n", text.strip())


def variants(option_count: int) -> Iterator[list[str]]:
    for form in lines(FORMS):
        head, options, tail = re.split(r"[\[\]]", form if "[" in form else form + "[]")
        names, *before = head.split()
        for name in names.split("|"):
            for chosen in itertools.product(filter(None, options.split(", ")), repeat=option_count):
                yield [name, *before, *" ".join(chosen).split(), *tail.split()]


def with_empty_arguments() -> Iterator[list[str]]:
    for words in (*variants(0), *variants(1)):
        yield from ([*words[:at], "", *words[at + 1 :]] for at in range(1, len(words)))
        yield [*words, ""]


def outcome(client: Client, words: list[str]) -> tuple[object, ...]:
    """The reply, an error by its code, and the keys that the command names. MULTI keeps it from blocking."""
    keys = sorted({word for word in words if len(word) < 2 and not word.isdigit()} - {"p"})
    data = [line.split() for line in lines(DATA) if line.startswith("DEL") or {*line.split()} & {*words, "s"}]
    replies = client.ask(["DEL", ""], *data, ["MULTI"], words, ["EXEC"], *(["TYPE", key] for key in keys))
    result, *kinds = replies[len(data) + 3 :]
    reply = result[1] if isinstance(result, list) else "-ERR"
    reads = [VALUES[kind](key) for key, kind in zip(keys, kinds, strict=True) if words[0][:2] != "PF"]
    state = client.ask(*reads, *(["PEXPIRETIME", key] for key in keys))
    return reply.split()[0] if isinstance(reply, str) else unordered(reply), *map(unordered, state)


@pytest.mark.slow
@pytest.mark.parametrize("oddity", ["repeated options", "empty arguments"])
def test_the_outcome_is_that_of_redis(oddity, instance, redis_server_program):
    with (
        real_redis(redis_server_program) as peer,
        closing(Client(instance.resp_port)) as ours,
        closing(Client(peer.port)) as theirs,
    ):
        ours.ask(["FLUSHALL"])
        commands = variants(2) if oddity == "repeated options" else with_empty_arguments()
        outcomes = ((words, outcome(ours, words), outcome(theirs, words)) for words in commands)
        differing = [f"{words}: {own}, not {other}" for words, own, other in outcomes if own != other]
    assert not differing, "\n".join(differing)


def test_the_forms_cover_every_command_with_a_key(redis_server_program):
    with real_redis(redis_server_program) as peer, closing(Client(peer.port)) as theirs:
        names = {row[1].decode().upper() for row in theirs.ask(["COMMAND"])[0][1:] if row[4]}
    others = {
        "DUMP",
        "MIGRATE",
        "PFDEBUG",
        "RESTORE-ASKING",
        "WATCH",
        "SPUBLISH",
        "SSUBSCRIBE",
        "SUNSUBSCRIBE",
    }
    assert names - {words[0] for words in variants(0)} == others
