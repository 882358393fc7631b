"""Random writes for active-active peers, and the reads on which peers must agree afterwards."""

import re

from shmcache._engine import DATABASE_PREFIXES
from tests.support import command_forms

DATABASES = 3
KEYS = [key for key in command_forms.ALL_KEYS if not key.endswith(("2", "3"))]
"""Two keys of each type, so that the peers often write the same one."""
COLLECTION_WRITES = [
    line.split()
    for line in """
HSET $h {%m %v}
HSET $h {%m %v}
HDEL $h {%m}
HINCRBY $h %m %i
HPEXPIREAT $h 1|9999999999999 FIELDS 1 %m
HPEXPIRE $h 1 FIELDS 1 %m
HPERSIST $h FIELDS 1 %m
SADD $u {%m}
SREM $u {%m}
SPOP $u %c
SRANDMEMBER $u -2
ZADD $z {%f %m}
ZINCRBY $z %w %m
ZPOPMIN|ZPOPMAX $z %c
ZREMRANGEBYRANK $z %i %i
ZRANDMEMBER $z -2
LPUSH|RPUSH $l {%m}
LPOP|RPOP $l [%c]
LSET $l %i %m
LREM $l %i %m
LTRIM $l %i %i
XADD $x * %m %v
XADD $x MAXLEN %c * %m %v
XTRIM $x MAXLEN %d
XGROUP CREATE $x one 0 MKSTREAM
XGROUP DELCONSUMER $x one me
XREADGROUP GROUP one me|you [COUNT %c] STREAMS $x >
XAUTOCLAIM $x one me|you 0 0
DEL $h|$u|$z|$l|$x
PEXPIRE $h|$u|$z|$l|$x 1|100000000
SET $h|$u|$z|$l|$x %v
INCREX $s BYINT %i [UBOUND %c] [SATURATE] PXAT 1|9999999999999 [ENX]
RENAME {t}h|{t}u|{t}z|{t}l|{t}x {t}h|{t}u|{t}z|{t}l|{t}x
""".strip().split("\n")
]
SHORTEST_TTL_S = 0.003
"""After this long, everything that got a short TTL has expired."""
READS = {
    "string": [("GET",)],
    "hash": [("HLEN",), ("HGETALL",), ("HMGET", *"abcd1234"), ("HPEXPIRETIME", "FIELDS", 8, *"abcd1234")],
    "set": [("SCARD",), ("SMEMBERS",), ("SMISMEMBER", *"abcd1234")],
    "zset": [("ZCARD",), ("ZRANGE", 0, -1, "WITHSCORES"), ("ZMSCORE", *"abcd1234")],
    "list": [("LLEN",), ("LRANGE", 0, -1), ("LINDEX", -1)],
    "stream": [("XLEN",), ("XRANGE", "-", "+"), ("XPENDING", "one"), ("XPENDING", "two")],
}


def write(pick):
    """Mostly a write, of any type. It never blocks."""
    while True:
        if pick.random() < 0.6:
            words = command_forms._filled(pick, pick.choice(COLLECTION_WRITES))
        else:
            words = command_forms.command(pick)
        if not re.match("B[LRZ]", words[0]) and "BLOCK" not in words:
            return [word[0] + "1" if word[1:] in ("2", "3") and word[0].isalpha() else word for word in words]


def read(ask, key):
    """All that commands say about a key. `ask(*command)` returns the raw reply or the error."""
    kind = ask("TYPE", key)
    kind = kind.decode() if isinstance(kind, bytes) else kind
    if kind == "none":
        return None
    replies = [ask(command, key, *arguments) for command, *arguments in READS[kind]]
    assert kind in ("string", "stream") or replies[0], f"{key!r} is a {kind} without elements"
    if kind == "stream":
        replies += [ask("XINFO", "STREAM", key), ask("XINFO", "GROUPS", key)]
    return kind, ask("PEXPIRETIME", key), repr(replies), ask("DUMP", key)


def read_all(ask):
    """The same for all keys that `write` uses, in all databases."""
    keys = [DATABASE_PREFIXES[database] + key.encode() for database in range(DATABASES) for key in KEYS]
    return {key: found for key in keys if (found := read(ask, key))}
