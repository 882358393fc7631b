"""An example of every write command, with the keys that it works on."""

from collections.abc import Iterator
from typing import Any

FAR_MS = 9_999_999_999_999

_CREATING = """
APPEND new x; BITFIELD new SET u8 0 1; BITOP NOT new string; BLMOVE list new LEFT LEFT 1
BRPOPLPUSH list new 1; COPY string new; COPY string new REPLACE; COPY hash new REPLACE; DECR new
DECRBY new 2; GEOADD new 1 1 m; GEORADIUS geo 1 1 9 km STORE new; GEORADIUSBYMEMBER geo m 9 km STORE new
GEOSEARCHSTORE new geo FROMMEMBER m BYRADIUS 9 km; GETSET new v; HINCRBY new f 1; HINCRBYFLOAT new f 1.5
HMSET new f v; HSET new f v; HSETEX new EX 99 FIELDS 1 f v; HSETNX new f v; INCR new; INCRBY new 2
INCRBYFLOAT new 1.5; LMOVE list new LEFT LEFT; LPUSH new a; MOVE string 1; MSET new v; MSET new v other v
MSETNX new v; PFADD new a; PFMERGE new; PSETEX new 99000 v; RENAME string new; RENAME set new
RENAME large new; RENAMENX string new; RPOPLPUSH list new; RPUSH new a; SADD new a; SDIFFSTORE new set
SET new v; SET new longer; SET new v EX 99; SET new v KEEPTTL; SET new v NX; SETBIT new 1 1; SETEX new 99 v
SETNX new v; SETRANGE new 1 v; SINTERSTORE new set; SMOVE set new m1; SORT list ALPHA STORE new
SUNIONSTORE new set; XADD new 1 f v; XGROUP CREATE new g 0 MKSTREAM; ZADD new 1 m; ZDIFFSTORE new 1 zset
ZINCRBY new 1 m; ZINTERSTORE new 1 zset; ZRANGESTORE new zset 0 -1; ZUNIONSTORE new 1 zset
MSETEX 1 new v EX 99; INCREX new; INCREX new BYFLOAT 1.5 EX 99 ENX
"""
_CHANGING = f"""
BLMPOP 0.01 1 list LEFT; BLPOP list 0.01; BRPOP list 0.01; BZMPOP 0.01 1 zset MIN
BZPOPMAX zset 0.01; BZPOPMIN zset 0.01
DEL string hash; DELEX string; EXPIRE hash 99; EXPIRE large 99; EXPIREAT set {FAR_MS // 1000}; GETDEL string
GETEX large EX 99; HDEL hash m1; HDEL hash m1 m2; HEXPIRE hash 99 FIELDS 1 m1
HEXPIREAT hash {FAR_MS // 1000} FIELDS 1 m1; HGETDEL hash FIELDS 1 m1; HGETEX hash EX 99 FIELDS 1 m1
HPERSIST hash FIELDS 1 m1; HPEXPIRE hash 99000 FIELDS 1 m1; HPEXPIREAT hash {FAR_MS} FIELDS 1 m1
LINSERT list BEFORE m1 x; LMPOP 1 list RIGHT COUNT 2; LPOP list; LPUSHX list x; LREM list 0 m1
LSET list 0 longer; LTRIM list 1 -2; MOVE hash 1; PERSIST volatile; PEXPIRE list 99000
PEXPIREAT zset {FAR_MS}; RPOP list 2; RPUSHX list x; SPOP set; SREM set m1; UNLINK list stream
XACK stream g 1; XAUTOCLAIM stream g other 0 0; XCLAIM stream g other 0 1; XDEL stream 1 2
XGROUP CREATECONSUMER stream g other; XGROUP DELCONSUMER stream g me; XGROUP DESTROY stream g
XGROUP SETID stream g 0; XREADGROUP GROUP g other STREAMS stream >; XREADGROUP GROUP g me STREAMS stream 0
XREADGROUP GROUP g me NOACK STREAMS stream >; XSETID stream 9999; XTRIM stream MAXLEN 1; ZMPOP 1 zset MAX
ZPOPMAX zset; ZPOPMIN zset 2; ZREM zset m1; ZREMRANGEBYLEX zset [m1 [m1; ZREMRANGEBYRANK zset 0 1
ZREMRANGEBYSCORE zset 0 1; DELIFEQ string v; XACKDEL stream g IDS 1 1; XDELEX stream DELREF IDS 2 1 3
"""


def _parsed(text: str) -> list[list[Any]]:
    return [command.split() for line in text.strip().splitlines() for command in line.split(";")]


CREATING = [command for command in _parsed(_CREATING) if "new" in command]
"""Commands that create or replace the key `new`."""
WRITES = _parsed(_CREATING) + _parsed(_CHANGING)


def setup(elements: int) -> Iterator[list[Any]]:
    """Commands that create the keys of the examples; collections get so many elements."""
    members = [f"m{number}" for number in range(elements)]
    yield ["SET", "string", "v"]
    yield ["SET", "large", "v" * 40_000]
    yield ["SET", "volatile", "v", "PXAT", FAR_MS]
    yield ["RPUSH", "list", *members]
    yield ["SADD", "set", *members]
    yield ["HSET", "hash", *(word for member in members for word in (member, "v"))]
    yield ["ZADD", "zset", *(word for pair in enumerate(members) for word in pair)]
    yield ["GEOADD", "geo", 1, 1, "m"]
    for number in range(1, 6):
        yield ["XADD", "stream", number, "f", "v"]
    yield ["XGROUP", "CREATE", "stream", "g", 0]
    yield ["XREADGROUP", "GROUP", "g", "me", "COUNT", 2, "STREAMS", "stream", ">"]
