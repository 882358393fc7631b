"""A case of `shmcache bench scaling` for every command, on the keys that `scaling_states.py` fills.

A bar or a line break separates cases, and a semicolon the commands of one case. The commands before `=>` are
not measured, and LAST stands for the reply to the last of them. `{n}` is the number of elements, and `{half}`
is half of it. The key `tmp` is deleted after each case; the other keys must keep about their size.
"""

import re
import shlex
from dataclasses import replace
from typing import Any, Final

from .scaling_cases import Case, Commands

_WITH_KEYS: Final = """
GET string | GETRANGE string 5 9 | SUBSTR string 5 9 | STRLEN string | DIGEST string | MGET word number string
APPEND string x | SETRANGE string 5 x | GETEX string EX 36000 | LCS word number | SETNX string x
SET tmp x | SETEX tmp 60 x | PSETEX tmp 60000 x | GETSET word value | SET string x NX
MSET tmp x word value | MSETNX tmp x string x | MSETEX 2 tmp x word value EX 36000
INCR number | INCRBY number 2 | DECR number | DECRBY number 2 | INCRBYFLOAT tmp 1.5 | INCREX number
SET tmp x => GETDEL tmp | DELEX string IFEQ x
GETBIT string 9 | SETBIT string 9 1 | BITCOUNT string | BITCOUNT string 0 9 | BITPOS string 1
BITFIELD string INCRBY u8 0 1 | BITFIELD_RO string GET u8 0 | BITOP OR tmp string word
PFADD sketch new | PFCOUNT sketch | PFCOUNT sketch absent | PFMERGE tmp sketch

EXISTS hash list | TOUCH hash list | TYPE zset | TTL hash | PTTL hash | EXPIRETIME set | PEXPIRETIME set
EXPIRE hash 36000 | PEXPIRE list 36000000 | EXPIREAT zset 9000000000 | PEXPIREAT stream 9000000000000
EXPIRE set 36000 => PERSIST set | EXPIRE string 36000 | EXPIRE string 36000 => PERSIST string
OBJECT ENCODING zset | OBJECT REFCOUNT zset | MEMORY USAGE hash | MEMORY USAGE list | MEMORY USAGE set
MEMORY USAGE zset | MEMORY USAGE stream
COPY hash tmp | COPY list tmp | COPY set tmp | COPY zset tmp | COPY stream tmp | COPY string tmp
COPY hash tmp => DEL tmp | COPY list tmp => UNLINK tmp | COPY stream tmp => DEL tmp
COPY zset tmp => SET tmp x
COPY list tmp => RENAME tmp moved; RENAME moved tmp | COPY hash tmp => RENAMENX tmp moved; RENAME moved tmp
COPY zset tmp => RENAME tmp {{tmp}}b; RENAME {{tmp}}b tmp | RENAME string tmp; RENAME tmp string
RENAMENX hash list | COPY hash list | MOVE set 1; SELECT 1; MOVE set 0
DUMP hash | DUMP list | DUMP zset | DUMP stream | DUMP set => RESTORE tmp 0 LAST
DUMP zset => RESTORE tmp 0 LAST REPLACE
SORT list LIMIT 0 10 | SORT list BY rank:* | SORT_RO list BY nosort GET rank:* | SORT set ALPHA STORE tmp
SORT list BY nosort LIMIT 0 10 | SORT zset BY nosort LIMIT 0 10 | SORT list BY nosort LIMIT 0 10 GET rank:*

HGET hash m5 | HMGET hash m5 m6 | HEXISTS hash m5 | HSTRLEN hash m5 | HLEN hash | HLEN expiring
HSET hash m5 1 | HMSET hash m5 1 | HSETNX hash m5 1 | HINCRBY hash m5 1 | HINCRBYFLOAT hash m6 1
HSET hash new 1 => HDEL hash new | HSET hash new 1 => HGETDEL hash FIELDS 1 new
HGETALL hash | HKEYS hash | HVALS hash | HGETALL expiring | HSCAN hash 0 | HSCAN hash 0 MATCH absent
HRANDFIELD hash | HRANDFIELD hash 5 | HRANDFIELD hash -5 | HRANDFIELD expiring 5
HEXPIRE expiring 36000 FIELDS 1 m5 | HPEXPIRE expiring 36000000 FIELDS 1 m5
HEXPIREAT expiring 9000000000 FIELDS 1 m5 | HPEXPIREAT expiring 9000000000000 FIELDS 1 m5
HTTL expiring FIELDS 1 m5 | HPTTL expiring FIELDS 1 m5 | HPERSIST expiring FIELDS 1 m6
HEXPIRETIME expiring FIELDS 1 m5 | HPEXPIRETIME expiring FIELDS 1 m5
HGETEX expiring EX 36000 FIELDS 1 m5 | HSETEX expiring EX 36000 FIELDS 1 m5 1
COPY hash tmp => HEXPIRE tmp 60 FIELDS 1 m5

LLEN list | LINDEX list {half} | LSET list {half} 1 | LRANGE list 0 9 | LRANGE list -10 -1 | LRANGE list 0 -1
LPOS list 5 | LPOS list absent | LPOS list absent MAXLEN 10 | LINSERT list AFTER 5 1
LINSERT list AFTER absent 1 | LREM list 0 absent
LPUSH list x => LREM list 1 x | RPUSH list x => LREM list -1 x
LPUSH list 1 | RPUSH list 1 | LPUSHX list 1 | RPUSHX list 1 | LPUSH list 1 => LPOP list
RPUSH list 1 => RPOP list | LPUSH list 1 => LMPOP 2 absent list LEFT | LPUSH list 1 => BLPOP absent list 1
RPUSH list 1 => BRPOP absent list 1 | LPUSH list 1 => BLMPOP 1 2 absent list LEFT
RPUSH list 1 => RPOPLPUSH list tmp | RPUSH list 1 => BRPOPLPUSH list tmp 1 | LMOVE list list LEFT LEFT
RPUSH tmp 1 => LMOVE tmp list LEFT RIGHT | RPUSH list 1 => BLMOVE list tmp RIGHT LEFT 1
LPUSH list 1 => LTRIM list 1 -1 | COPY list tmp => LTRIM tmp 0 9

SCARD set | SISMEMBER set m5 | SMISMEMBER set m5 m6 | SMEMBERS set | SSCAN set 0 | SADD set m5
SADD set new => SREM set new | SADD set new => SMOVE set tmp new | SADD tmp new => SMOVE tmp set new
SPOP set | SPOP set 2 | SRANDMEMBER set | SRANDMEMBER set 5 | SRANDMEMBER set -5
SINTER set set:b | SINTER set tiny | SINTER set absent | SINTERSTORE tmp set tiny | SINTERCARD 2 set tiny
SINTERCARD 2 set set:b | SINTERCARD 2 set set:b LIMIT 5 | SDIFF set set:b | SDIFF tiny set
SDIFFSTORE tmp tiny set | SUNION set tiny | SUNIONSTORE tmp set tiny
COPY set tmp => SUNIONSTORE tmp tmp tiny | COPY set tmp => SINTERSTORE tmp tmp tiny

ZCARD zset | ZSCORE zset m5 | ZMSCORE zset m5 m6 | ZRANK zset m{half} | ZREVRANK zset m{half}
ZRANK ties m{half} | ZCOUNT zset 5 {half} | ZLEXCOUNT ties [m1 [m8 | ZSCAN zset 0
ZADD zset {half} new | ZADD ties 0 new | ZINCRBY zset 1 m7 | ZADD zset 5 new => ZREM zset new
ZRANGE zset 0 9 | ZRANGE zset {half} {half} | ZRANGE zset 0 -1 WITHSCORES | ZREVRANGE zset 0 9
ZRANGEBYSCORE zset {half} +inf LIMIT 0 10 | ZRANGEBYSCORE zset -inf +inf LIMIT {half} 10
ZREVRANGEBYSCORE zset {half} -inf LIMIT 0 10 | ZRANGEBYLEX ties [m5 + LIMIT 0 10
ZREVRANGEBYLEX ties [m5 - LIMIT 0 10 | ZRANGESTORE tmp zset 0 9
ZRANDMEMBER zset | ZRANDMEMBER zset 5 | ZRANDMEMBER zset -5
ZADD zset -1 new => ZPOPMIN zset | ZADD zset inf new => ZPOPMAX zset
ZADD zset -1 new => ZMPOP 2 absent zset MIN | ZADD zset -1 new => BZMPOP 1 2 absent zset MIN
ZADD zset -1 new => BZPOPMIN absent zset 1 | ZADD zset inf new => BZPOPMAX absent zset 1
ZADD zset -1 new => ZREMRANGEBYRANK zset 0 0 | ZADD zset -1 new => ZREMRANGEBYSCORE zset -inf -1
ZADD ties 0 new => ZREMRANGEBYLEX ties [n + | COPY zset tmp => ZREMRANGEBYSCORE tmp 10 +inf
ZINTER 2 zset zset:b | ZINTER 2 zset ztiny | ZINTERSTORE tmp 2 zset ztiny | ZINTERSTORE tmp 2 ztiny set
ZINTERCARD 2 zset ztiny | ZINTERCARD 2 zset zset:b | ZINTERCARD 2 zset zset:b LIMIT 5
ZDIFF 2 ztiny zset | ZDIFFSTORE tmp 2 ztiny zset | ZUNION 2 zset ztiny | ZUNIONSTORE tmp 2 zset ztiny

GEOADD geo 1 1 new | GEODIST geo m5 m6 | GEOHASH geo m5 | GEOPOS geo m5
GEORADIUS geo 0 0 1 km | GEORADIUS_RO geo 0 0 1 km | GEORADIUSBYMEMBER geo m5 1 km
GEORADIUSBYMEMBER_RO geo m5 1 km | GEOSEARCHSTORE tmp geo FROMMEMBER m5 BYBOX 1 1 km
GEOSEARCH geo FROMMEMBER m5 BYRADIUS 5000 km COUNT 5
GEOSEARCH geo FROMMEMBER m5 BYRADIUS 5000 km COUNT 5 ANY

XLEN stream | XRANGE stream {half} + COUNT 10 | XREVRANGE stream + - COUNT 10 | XRANGE stream - +
XREAD COUNT 10 STREAMS stream {half} | XREAD STREAMS stream absent $ $ | XADD stream * field 1
XADD stream MAXLEN ~ 9999999 * field 1 | XTRIM stream MINID 0 | XTRIM stream MAXLEN 9999999 ACKED
COPY stream tmp => XTRIM tmp MAXLEN 10 | COPY stream tmp => XADD tmp MAXLEN {n} * field 1
COPY stream tmp => XTRIM tmp MAXLEN ~ 10 LIMIT 100 | COPY stream tmp => XTRIM tmp MAXLEN 10 ACKED
XADD stream * field 1 => XDEL stream LAST | XADD stream * field 1 => XDELEX stream DELREF IDS 1 LAST
XADD stream * field 1 => XSETID stream LAST
XINFO STREAM stream | XINFO STREAM stream FULL | XINFO GROUPS stream | XINFO CONSUMERS stream group
XGROUP CREATE stream new 0; XGROUP DESTROY stream new | COPY stream tmp => XGROUP SETID tmp group 0
XGROUP CREATECONSUMER stream group new
XGROUP CREATECONSUMER stream group new => XGROUP DELCONSUMER stream group new
XADD stream * field 1 => XREADGROUP GROUP group me COUNT 1 STREAMS stream >
XREADGROUP GROUP group me COUNT 100 STREAMS stream 0
XADD stream * field 1 => XREADGROUP GROUP group me COUNT 1 CLAIM 9999999 STREAMS stream >
XPENDING stream group | XPENDING stream group - + 10 | XPENDING stream group - + 100 me
XPENDING stream group IDLE 9999999 - + 10 | XCLAIM stream group me 0 5-1
XAUTOCLAIM stream group me 0 0 COUNT 5 | XAUTOCLAIM stream group me 9999999 0 COUNT 5
XCLAIM stream group me 0 50-1 FORCE => XACK stream group 50-1
XADD stream * field 1 => XACKDEL stream group ACKED IDS 1 LAST

EVAL "return redis.call('HGET', KEYS[1], 'm5')" 1 hash | EVAL_RO "return redis.call('LLEN', KEYS[1])" 1 list
EVAL "redis.call('ZADD', KEYS[1], 5, 'new') redis.call('LSET', KEYS[2], 0, 0)" 2 zset list
SCRIPT LOAD "return 1" => EVALSHA LAST 2 hash set | SCRIPT LOAD "return 1" => EVALSHA_RO LAST 1 hash
FUNCTION LOAD REPLACE {library} => FCALL one 1 hash | FUNCTION LOAD REPLACE {library} => FCALL_RO one 1 hash
"""

_OF_ALL_KEYS: Final = """
DBSIZE | RANDOMKEY | KEYS absent* | KEYS word | SCAN 0 | SCAN 0 MATCH absent* COUNT 100 | SCAN 0 TYPE zset
SELECT 2; DBSIZE; RANDOMKEY | SELECT 2; SCAN 0 | SELECT 2; KEYS * | SELECT 2; SET tmp x; FLUSHDB
SWAPDB 2 3 | SWAPDB 0 1; SWAPDB 0 1
"""

_OF_SERVER: Final = """
PING | ECHO x | TIME | SELECT 1 | HELLO 2 | RESET | QUIT | ROLE | LASTSAVE | LOLWUT | MONITOR | WAIT 0 0
WAITAOF 0 0 0 | MULTI; EXEC | MULTI; DISCARD | WATCH hash list; UNWATCH
WATCH hash list; MULTI; HSET hash m5 1; EXEC
INFO | INFO server | INFO clients | INFO memory | INFO keyspace | INFO replication | INFO everything
SUBSCRIBE news; UNSUBSCRIBE | PSUBSCRIBE news*; PUNSUBSCRIBE | SSUBSCRIBE news; SUNSUBSCRIBE
PUBLISH news x | SPUBLISH news x | PUBSUB CHANNELS news* | PUBSUB NUMPAT | PUBSUB NUMSUB news
PUBSUB SHARDCHANNELS | PUBSUB SHARDNUMSUB news
CLIENT ID | CLIENT INFO | CLIENT GETNAME | CLIENT SETNAME x | CLIENT SETINFO LIB-NAME x | CLIENT GETREDIR
CLIENT LIST | CLIENT LIST TYPE replica | CLIENT ID => CLIENT LIST ID LAST | CLIENT KILL ID 999999999
CLIENT UNBLOCK 999999999 | CLIENT NO-EVICT ON | CLIENT NO-TOUCH ON | CLIENT REPLY ON
CLIENT PAUSE 0 WRITE; CLIENT UNPAUSE | CLIENT TRACKING ON; GET word | CLIENT TRACKING ON BCAST PREFIX x
CLIENT TRACKINGINFO | CLIENT TRACKING ON OPTIN => CLIENT CACHING YES
ACL SETUSER user on >secret => AUTH user secret | ACL SETUSER user on | ACL SETUSER user => ACL DELUSER user
ACL CAT | ACL DRYRUN default GET word | ACL GENPASS | ACL GETUSER default | ACL LIST | ACL LOG | ACL USERS
ACL WHOAMI | COMMAND | COMMAND COUNT | COMMAND DOCS | COMMAND INFO get | COMMAND LIST
COMMAND GETKEYS GET word | COMMAND GETKEYSANDFLAGS GET word
CONFIG GET maxmemory | CONFIG GET * | CONFIG SET slowlog-max-len 128 | CONFIG RESETSTAT
SLOWLOG GET | SLOWLOG LEN | SLOWLOG RESET | MODULE LIST | HOTKEYS GET | HOTKEYS RESET
HOTKEYS START METRICS 1 CPU; HOTKEYS STOP
LATENCY DOCTOR | LATENCY HISTOGRAM | LATENCY HISTORY command | LATENCY LATEST | LATENCY RESET
MEMORY DOCTOR | MEMORY MALLOC-STATS | MEMORY PURGE | MEMORY STATS
SCRIPT LOAD "return 1" | SCRIPT EXISTS 0 | SCRIPT FLUSH | SCRIPT DEBUG NO | EVAL "return 1" 0
FUNCTION LOAD REPLACE {library} | FUNCTION LIST | FUNCTION STATS | FUNCTION DUMP | FUNCTION FLUSH
FUNCTION LOAD REPLACE {library} => FUNCTION DELETE bench
FUNCTION DUMP => FUNCTION RESTORE LAST REPLACE
"""

_NOT_IN_REDIS: Final = """
GETSTAMP word | KEYSTAMP hash | CHECKSTAMP absent 0 | UNCOUNTED word GET | DELIFEQ string x
LEASE tmp holder 1 | FILL tmp 1 x | LEAVE tmp 1 | UNLEASE tmp | CACHECOUNT tmp 1 1 0 0 0 0 | CLIENT SHM 1
COMMANDLOG GET 10 SLOW | COMMANDLOG LEN SLOW | COMMANDLOG RESET SLOW
CLUSTER INFO | CLUSTER KEYSLOT word | CLUSTER MYID | CLUSTER MYSHARDID | CLUSTER NODES | CLUSTER SHARDS
CLUSTER SLOTS | CLUSTER COUNTKEYSINSLOT 5 | CLUSTER GETKEYSINSLOT 5 10
"""
"""A single Redis does not have these, so they are compared with its GET."""

WITHOUT_CASE: Final = {
    "It works on files; `bench persistence` measures that.": "SAVE, BGSAVE, BGREWRITEAOF, SYNC",
    "It rewrites or reads a configuration file.": "CONFIG REWRITE, ACL LOAD, ACL SAVE",
    "It needs a second server.": "MIGRATE, REPLICAOF, SLAVEOF, REPLCONF, PEERDEL",
    "It needs a cluster.": "SENTINEL, CLUSTER REPLICAS, CLUSTER SLAVES, READONLY, READWRITE, ASKING",
    "It needs a script that is running.": "SCRIPT KILL, FUNCTION KILL",
    "It fails with some eviction policies.": "OBJECT FREQ, OBJECT IDLETIME",
    "It fails without a latency spike.": "LATENCY GRAPH",
    "It always fails.": "FAILOVER, MODULE LOAD, MODULE LOADEX, MODULE UNLOAD",
    "It is for tests, and Redis disables it.": "DEBUG",
    "It ends the server.": "SHUTDOWN",
}
"""The commands that have no case, by the reason. A command stands for all its subcommands.

Subcommands that the command table marks as absent need no reason.
"""

_LIBRARY: Final = (
    '"#!lua name=bench\n'
    "redis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}\""
)
_CROWD: Final = 100


def _commands(text: str) -> Commands:
    return lambda count: [
        tuple(shlex.split(command.format(n=count, half=count // 2, library=_LIBRARY)))
        for command in text.split(";")
        if command.strip()
    ]


def _cases(table: str, keeps_data: bool = True, **fields: Any) -> dict[str, Case]:
    texts = [text.strip() for text in re.split(r"[|\n]", table) if text.strip()]
    return {
        text: Case((_commands(before),), _commands(measured), keeps_data=keeps_data, **fields)
        for text in texts
        for before, _, measured in [text.rpartition("=>")]
    }


COMMAND_CASES: Final = {
    **_cases(_WITH_KEYS, has_keys=True),
    **_cases(_OF_ALL_KEYS),
    **_cases("FLUSHALL | FLUSHALL ASYNC | FLUSHDB", keeps_data=False),
    **_cases(_OF_SERVER, in_transaction=False),
    **_cases(_NOT_IN_REDIS, in_transaction=False, in_redis=_commands("GET word")),
    # Idle Sidekiq threads poll like this, and ioredis connects like this.
    **{
        f"{text} x{_CROWD}": replace(case, clients=_CROWD, in_transaction=False)
        for text, case in (_cases("BRPOP q1 q2 q3 q4 0.01") | _cases("INFO", is_connecting=True)).items()
    },
}
