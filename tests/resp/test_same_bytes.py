"""Replies are the bytes that a real Redis sends: clients with strict types take a string for nothing else."""

import shlex
from collections.abc import Iterator

import pytest

from tests.support.instance import RunningInstance
from tests.support.programs import program_or_skip
from tests.support.real_redis import real_redis

from .conftest import Wire
from .replies import read_reply, types

STORIES = {
    "strings": """SET k v;SET k w GET;SET k x NX;SET n 5 EX 100;SET no v XX;SET no v XX GET;GET k;GET no;GETSET k z;GETSET no2 a;GETDEL no2;GETDEL no2;GETEX k;GETEX k PX 100000;
        APPEND k abc;STRLEN k;STRLEN no;GETRANGE k 0 1;GETRANGE no 0 1;SUBSTR k 0 1;SETRANGE k 1 xx;INCR n;INCRBY n 3;DECR n;DECRBY n 2;INCRBYFLOAT n 1.5;INCR k;MSET a 1 b 2;
        MSETNX a 1 c 2;MSETNX {t}d 1 {t}e 2;MGET a b no;SETNX a 1;SETNX f 1;SETEX a 100 v;PSETEX a 100000 v;GET h;LCS {t}d {t}e;LCS {t}d {t}d LEN;LCS {t}d {t}d IDX WITHMATCHLEN""",
    "keys": """SET k v;EXISTS k k no;TYPE k;TYPE no;EXPIRE k 100;EXPIRE no 100;EXPIRE k 50 GT;TTL k;TTL no;PERSIST k;PERSIST k;TTL k;PTTL k;EXPIRETIME k;PEXPIRETIME no;EXPIREAT k 9999999999;
        EXPIRETIME k;RENAME k {k}2;RENAME k k3;RENAMENX {k}2 {k}3;COPY {k}3 {k}4;COPY {k}3 {k}4;TOUCH {k}3 no;DEL {k}3 no;UNLINK no;KEYS {k}*;KEYS no*;SCAN 0 MATCH {k}* COUNT 10000;DBSIZE;
        OBJECT ENCODING {k}4;OBJECT ENCODING no;OBJECT REFCOUNT {k}4;RANDOMKEY;MOVE {k}4 3;MOVE {k}4 3;RANDOMKEY;DUMP no;SORT no;WAIT 0 0""",
    "hashes": """HSET h a 1 b 2;HSET h a 3;HSETNX h a 1;HSETNX h c 1;HGET h a;HGET h no;HGET no a;HMGET h a no b;HMGET no a;HGETALL h;HGETALL no;HKEYS h;HVALS h;HLEN h;HLEN no;HEXISTS h a;
        HEXISTS h no;HSTRLEN h a;HINCRBY h a 2;HINCRBYFLOAT h a 0.5;HMSET h x 1 y 2;HSCAN h 0;HSCAN no 0;HRANDFIELD no;HRANDFIELD no 2;HRANDFIELD h 10 WITHVALUES;HDEL h a no;HSET h;HGET h""",
    "lists": """LPUSH l a b;RPUSH l c;LPUSHX no a;RPUSHX l d;LRANGE l 0 -1;LRANGE no 0 -1;LLEN l;LLEN no;LINDEX l 0;LINDEX l 99;LSET l 0 z;LSET l 99 z;LSET no 0 z;LINSERT l BEFORE z y;LINSERT l AFTER no y;
        LINSERT no AFTER no y;LPOS l z;LPOS l no;LPOS l z COUNT 2;LPOS l no COUNT 2;LREM l 0 z;LTRIM l 0 1;LPOP l;LPOP no;LPOP no 2;LPOP l 0;RPOP l 5;LPOP l;RPUSH {l}1 a b c;LMOVE {l}1 {l}2 LEFT RIGHT;
        RPOPLPUSH {l}1 {l}2;LMOVE no {l}2 LEFT LEFT;LMPOP 2 {l}2 {l}1 LEFT COUNT 2;LMPOP 1 no LEFT;BLPOP {l}1 1;BLPOP no 0.01;BRPOP no 0.01;BLMOVE no no LEFT LEFT 0.01;BRPOPLPUSH no no 0.01;BLMPOP 0.01 1 no LEFT""",
    "sets": """SADD s a;SADD s a b;SMEMBERS no;SISMEMBER s a;SISMEMBER s no;SMISMEMBER s a no;SMISMEMBER no a;SCARD s;SREM s a no;SMEMBERS s;SPOP no;SPOP no 2;SPOP s 1;SRANDMEMBER no;SRANDMEMBER no 2;
        SADD {s}1 a;SADD {s}2 a;SINTER {s}1 {s}2;SUNION {s}1 {s}2;SDIFF {s}1 {s}2;SINTERCARD 2 {s}1 {s}2;SINTERSTORE {s}3 {s}1 {s}2;SUNIONSTORE {s}3 {s}1 {s}2;SDIFFSTORE {s}3 {s}1 {s}2;SMOVE {s}1 {s}4 a;
        SMOVE {s}1 {s}4 a;SSCAN {s}4 0;SSCAN no 0;SRANDMEMBER {s}4;SRANDMEMBER {s}4 2;SPOP {s}4""",
    "sorted sets": """ZADD z 1 a 2 b;ZADD z CH 3 b 4 c;ZADD z INCR 1.5 a;ZADD z NX INCR 1 a;ZSCORE z a;ZSCORE z no;ZMSCORE z a no;ZINCRBY z 1 a;ZCARD z;ZCOUNT z -inf +inf;ZRANK z a;ZRANK z no;ZREVRANK z a;ZRANGE z 0 -1;
        ZRANGE z 0 -1 WITHSCORES;ZRANGE z 0 10 BYSCORE LIMIT 0 1 WITHSCORES;ZRANGE no 0 -1 WITHSCORES;ZREVRANGE z 0 -1 WITHSCORES;ZRANGEBYSCORE z 0 10 WITHSCORES;ZREVRANGEBYSCORE z 10 0;ZRANGEBYLEX z - +;
        ZLEXCOUNT z - +;ZSCAN z 0;ZPOPMIN z;ZPOPMIN z 1;ZPOPMIN no;ZPOPMIN no 2;ZPOPMAX z;ZADD {z}1 1 a 2 b;ZADD {z}2 1 a;ZUNION 2 {z}1 {z}2 WITHSCORES;ZINTER 2 {z}1 {z}2;ZINTERCARD 2 {z}1 {z}2;ZDIFF 2 {z}1 {z}2 WITHSCORES;
        ZUNIONSTORE {z}3 2 {z}1 {z}2;ZRANGESTORE {z}4 {z}1 0 -1;ZREM {z}1 a;ZREMRANGEBYRANK {z}1 0 0;ZREMRANGEBYSCORE {z}2 0 9;ZREMRANGEBYLEX {z}4 - [a;ZMPOP 1 {z}3 MIN;ZMPOP 1 no MIN;ZRANDMEMBER no;ZRANDMEMBER no 2;
        ZADD z1 1.5 a;ZRANDMEMBER z1;ZRANDMEMBER z1 1 WITHSCORES;BZPOPMIN z1 1;BZPOPMIN no 0.01;BZPOPMAX no 0.01;BZMPOP 0.01 1 no MIN""",
    "streams": """XADD x 1 f v g w;XADD x 2 f v;XADD x 3 f v;XADD x 3 f v;XADD no NOMKSTREAM 1 f v;XLEN x;XRANGE x - +;XRANGE x - + COUNT 0;XRANGE no - +;XREVRANGE x + - COUNT 1;XREVRANGE x + - COUNT 0;XREAD STREAMS x 1;
        XREAD STREAMS x 3;XREAD STREAMS {x}1 x 0 0;XREAD STREAMS no 0;XREAD BLOCK 10 STREAMS x $;XREAD BLOCK 10 STREAMS no $;XGROUP CREATE x g 0;XGROUP CREATE x g 0;XGROUP CREATECONSUMER x g bob;XPENDING x g;
        XREADGROUP GROUP g bob COUNT 2 STREAMS x >;XREADGROUP GROUP g bob STREAMS x >;XREADGROUP GROUP g bob STREAMS x >;XREADGROUP GROUP g bob BLOCK 10 STREAMS x >;XDEL x 2;XREADGROUP GROUP g bob STREAMS x 0;XREADGROUP GROUP g nobody STREAMS x 0;
        XPENDING x g;XPENDING x g - + 9 nobody;XCLAIM x g eve 0 1;XCLAIM x g eve 0 1 JUSTID;XAUTOCLAIM x g eve 0 0;XAUTOCLAIM x g eve 0 0 JUSTID;XACK x g 1 2;XINFO GROUPS x;XINFO GROUPS no;XINFO STREAM no;XINFO CONSUMERS x no;XGROUP SETID x g 0;
        XTRIM x MAXLEN 1;XSETID x 9;XGROUP DELCONSUMER x g bob;XGROUP DESTROY x g;XINFO GROUPS x;XINFO STREAM x FOO;MULTI|XADD x 11 f v|XREAD STREAMS x 9|XREAD BLOCK 0 STREAMS x 99|EXEC;TYPE x;OBJECT ENCODING x;XREAD STREAMS x;XGROUP""",
    "places, bits, sketches": """GEOADD g 13.361389 38.115556 p 15.087269 37.502669 c;GEOPOS g p no;GEODIST g p c km;GEODIST g p no;GEOHASH g p no;GEOSEARCH g FROMMEMBER p BYRADIUS 300 km ASC WITHDIST WITHCOORD WITHHASH;
        GEORADIUS g 15 37 200 km ASC;GEORADIUSBYMEMBER g p 10 m WITHDIST;SETBIT b 7 1;GETBIT b 7;BITCOUNT b;BITPOS b 1;BITPOS no 1;BITOP NOT {b}1 {b}no;BITFIELD b GET u8 0 INCRBY u4 0 1;BITFIELD_RO b GET u8 0;
        BITFIELD b OVERFLOW FAIL INCRBY u2 0 9;PFADD p a b;PFADD p a;PFCOUNT p;PFMERGE {p}1 {p}2""",
    "scripts": """EVAL "return 1" 0;EVAL "return {1,'a',{ok='x'},false}" 0;EVAL "return redis.call('SCAN',0,'MATCH','nosuch')" 0;SCRIPT LOAD "return 2";SCRIPT EXISTS 7f923f79fe76194c868d7e1d0820de36700eb649 x;
        EVALSHA 7f923f79fe76194c868d7e1d0820de36700eb649 0;EVALSHA x 0;SCRIPT FLUSH;FUNCTION LIST;FUNCTION STATS;FCALL no 0;EVAL "return {double=1.5}" 0""",
    "databases": """SELECT 1;MSET a 1 b 1;SELECT 0;MSET a 0 c 0;SWAPDB 0 1;MGET a b c;SELECT 1;MGET a b c;SWAPDB 1 1;SWAPDB 0 16;SWAPDB x 0;SWAPDB 0 x;SWAPDB 0;SELECT 0;SELECT x;
        MULTI|SELECT 2|SET a 2|SELECT 99|GET a|DBSIZE|SELECT 0|GET a|EXEC;GET a;MULTI|SELECT 2|EXEC;MGET a b;MULTI|SELECT 0|DISCARD;GET a;MULTI|SET b 3|FLUSHDB|SET c 3|DBSIZE|KEYS *|EXEC;MGET a b c;SELECT 0;MGET a b c;
        MULTI|SET b 4|SWAPDB 0 2|MGET b c|SELECT 2|GET b|FLUSHDB NONSENSE|EXEC;MULTI|SET b 5|FLUSHALL|SET c 5|EXEC;KEYS *;WATCH c|MULTI|FLUSHALL|EXEC;SET c 1|WATCH c|SET c 2|MULTI|FLUSHALL|EXEC;GET c;SELECT 0;KEYS *""",
    "memory that is used up": """CONFIG SET maxmemory-policy noeviction;SET a 1;CONFIG SET maxmemory 1;SET a 2;GET a;MULTI|SET a 2|INCR a|EXEC;MULTI|DISCARD;CONFIG SET maxmemory 0;CONFIG GET maxmemory;
        MULTI|SET a 2|EXEC;CONFIG SET maxmemory-policy allkeys-lru""",
    "connections": """PING;PING a;CONFIG SET notify-keyspace-events KEe$lshzxe;CONFIG GET notify-keyspace-events;CONFIG SET notify-keyspace-events xKdn;CONFIG GET notify-keyspace-events;
        CONFIG SET notify-keyspace-events "";ECHO a;SELECT 1;SELECT 99;SELECT 0;CLIENT GETNAME;CLIENT SETNAME a;CLIENT GETNAME;CLIENT NO-EVICT ON;CLIENT GETREDIR;CLIENT TRACKINGINFO;CLIENT UNBLOCK 99999;CLIENT KILL 1.2.3.4:5;
        MULTI|SET k v|GET k|SCAN 0 MATCH nosuch|LPOP no 2|EXEC;MULTI|SET k|EXEC;MULTI|DISCARD;DISCARD;EXEC;WATCH k;UNWATCH;AUTH x;CONFIG GET nosuch;CONFIG GET databases;CONFIG SET timeout 0;CONFIG SET save "900 1";CONFIG GET save;CONFIG SET save "";CONFIG SET nosuch 1;MODULE LIST;CONFIG RESETSTAT;
        PING|UNSUBSCRIBE|PING;PING|PUNSUBSCRIBE a b|PING;PUBLISH c m;SPUBLISH c m;PUBSUB CHANNELS;PUBSUB NUMSUB c;PUBSUB NUMPAT;SLOWLOG RESET;SLOWLOG LEN;LATENCY LATEST;LATENCY RESET;LATENCY HISTORY a;COMMAND GETKEYS GET k;MEMORY USAGE no;NOSUCH a;GET;UNSUBSCRIBE;RESET""",
}


@pytest.fixture(scope="module")
def peer() -> Iterator[Wire]:
    with real_redis(program_or_skip("redis-server")) as found:
        one = Wire(found.port)
        yield one
        one.close()


@pytest.fixture
def ours(single: RunningInstance) -> Iterator[Wire]:
    """One shard, as Redis is."""
    one = Wire(single.resp_port)
    yield one
    one.close()


def packed(line: str) -> bytes:
    """One command as clients send it, or several with `|` between them."""
    commands = [[word.encode() for word in shlex.split(one)] for one in line.split("|")]
    return b"".join(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words) for words in commands)


def answer(wire: Wire, line: str) -> bytes:
    """All that comes for it."""
    wire.send(packed(line + "|ECHO 'the end'"))
    found = b""
    while not found.endswith(b"$7\r\nthe end\r\n"):
        found += wire.read(1)
    return found.removesuffix(b"$7\r\nthe end\r\n")


@pytest.mark.slow_after_first
@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("story", STORIES)
def test_same_bytes(story: str, resp: int, ours: Wire, peer: Wire) -> None:
    for one in (ours, peer):
        answer(one, f"HELLO {resp}")
        answer(one, "FLUSHALL")
    differing = {}
    for line in STORIES[story].split(";"):
        line = " ".join(line.split())
        found, expected = answer(ours, line), answer(peer, line)
        if found != expected:
            differing[line] = found, expected
    assert not differing


TYPED = """HELLO;COMMAND INFO get strlen;COMMAND GETKEYSANDFLAGS set a b;COMMAND LIST;ACL GETUSER default;ACL LIST;ACL CAT;ACL WHOAMI;MEMORY DOCTOR;MEMORY MALLOC-STATS;LATENCY DOCTOR;LOLWUT;ROLE;CLIENT TRACKINGINFO;
    CLIENT INFO;CLIENT LIST;CLIENT ID;CONFIG GET maxmemory;TIME;INFO;LASTSAVE;SLOWLOG GET;FUNCTION STATS;PUBSUB NUMSUB a;CONFIG HELP"""


@pytest.mark.parametrize("resp", [2, 3])
def test_same_types(resp: int, ours: Wire, peer: Wire) -> None:
    """Where the values cannot be the same."""
    differing = {}
    for one in (ours, peer):
        # What was slow depends on the machine.
        answer(one, f"HELLO {resp}|CONFIG SET slowlog-log-slower-than -1|SLOWLOG RESET")
    for line in TYPED.split(";"):
        line = " ".join(line.split())
        found, expected = (types(read_reply(one.send(packed(line)))) for one in (ours, peer))
        if found != expected:
            differing[line] = found, expected
    assert not differing
