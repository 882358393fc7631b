"""Random commands from the forms they have: mostly right, on few keys, so that they meet.

    MSET {$s %v}       one to four times a string's name and a value
    LMPOP # $l+ LEFT|RIGHT [COUNT %i]      # counts the keys behind it; what stands in brackets may be left out
"""

import random
from typing import Final

KINDS: Final = "slhuzxpg"
"""Strings, lists, hashes, sets (u), sorted sets, streams, sketches (p), places. A key's first letter outside of its tag says what it is mostly for."""
KEYS: Final = {kind: [f"{kind}1", f"{kind}2", f"{kind}3", f"{{t}}{kind}"] for kind in KINDS}
ALL_KEYS: Final = [key for keys in KEYS.values() for key in keys]
WORDS: Final = {
    "v": "a b 1 2 7 -3 hello 12345678 3.5".split(),
    "i": "0 1 2 3 -1 -2 5 100".split(),
    "c": "1 2 3 10".split(),
    "f": "1 2 3 -1 0 1.5 inf".split(),
    "w": "1 2 0 -1 0.5".split(),
    "m": "a b c d 1 2 3 4".split(),
    "e": "1000 2000 5000".split(),
    "t": "0-1 0-2 1-1 2-1 3-1 4-1 5-1".split(),
    "o": "Palermo Catania Rome Oslo".split(),
    "x": "13.36 15.08 12.5 10.75".split(),
    "y": "38.11 37.50 41.9 59.9".split(),
    "d": "0 1 2".split(),
}
"""Values, numbers, counts, scores, weights, members, times to live, ids of entries, places with their coordinates, databases."""

ONE_KEY: Final = """
SET $s %v [EX %e] [NX|XX] [GET]
SET $k %v
APPEND $s %v
INCR $s
SETRANGE $s %c %v
SETBIT $s %c 0|1
GET $s
GETDEL $s
RPUSH $l {%m}
LPUSH $l {%m}
RPUSH $l {%m}
LPOP $l [%c]
LRANGE $l 0 -1
LINSERT $l BEFORE|AFTER %m %m
HSET $h {%m %v}
HGETALL $h
SADD $u {%m}
SADD $u {%m}
SREM $u {%m}
SMEMBERS $u
ZADD $z {%f %m}
ZADD $z {%f %m}
ZREM $z {%m}
ZRANGE $z 0 -1 WITHSCORES
XADD $x [NOMKSTREAM] %t %m %v
XADD $x %t %m %v
XLEN $x
XDEL $x %t
XGROUP CREATE $x one|two 0|$ [MKSTREAM]
XGROUP DESTROY $x one|two
XACK $x one|two {%t}
XINFO GROUPS $x
PFADD $p {%m}
GEOADD $g {%x %y %o}
EXPIRE $k %e
PEXPIREAT $k 1|9999999999999
PERSIST $k
TYPE $k
TTL $k
DEL $k
"""
SEVERAL_KEYS: Final = """
MGET {$s}
MGET {$k}
MSET {$s %v}
MSET {$k %v}
MSETNX {$s %v}
DEL {$k}
UNLINK {$k}
EXISTS {$k}
TOUCH {$k}
BITOP AND|OR|XOR|NOT $s {$s}
BITOP AND|OR|XOR $k {$k}
LCS $s $s [LEN]
LCS $s $s IDX [MINMATCHLEN %c] [WITHMATCHLEN]
LMOVE $l $l LEFT|RIGHT LEFT|RIGHT
RPOPLPUSH $l $l
BLMOVE $l $l LEFT|RIGHT LEFT|RIGHT 0.001
BRPOPLPUSH $l $l 0.001
LMPOP # {$l} LEFT|RIGHT [COUNT %c]
BLMPOP 0.001 # {$l} LEFT|RIGHT [COUNT %c]
BLPOP {$l} 0.001
BRPOP {$l} 0.001
SINTER {$u}
SUNION {$u}
SDIFF {$u}
SINTERCARD # {$u} [LIMIT %i]
SINTERSTORE $u {$u}
SUNIONSTORE $u {$u}
SDIFFSTORE $u {$u}
SUNIONSTORE $k {$k}
SMOVE $u $u %m
SMOVE $k $k %m
ZINTER # {$z} [AGGREGATE SUM|MIN|MAX] [WITHSCORES]
ZUNION # {$z} [AGGREGATE SUM|MIN|MAX] [WITHSCORES]
ZUNION # {$u} [WITHSCORES]
ZUNION 2 $z $u WEIGHTS %w %w [WITHSCORES]
ZDIFF # {$z} [WITHSCORES]
ZINTERCARD # {$z} [LIMIT %i]
ZINTERSTORE $z # {$z} [AGGREGATE SUM|MIN|MAX]
ZUNIONSTORE $z # {$z} [AGGREGATE SUM|MIN|MAX]
ZUNIONSTORE $z 2 $z $u WEIGHTS %w %w
ZUNIONSTORE $k # {$k}
ZDIFFSTORE $z # {$z}
ZRANGESTORE $z $z %i %i [REV]
ZRANGESTORE $z $z -inf +inf BYSCORE [LIMIT %i %i]
ZMPOP # {$z} MIN|MAX [COUNT %c]
BZMPOP 0.001 # {$z} MIN|MAX [COUNT %c]
BZPOPMIN {$z} 0.001
BZPOPMAX {$z} 0.001
XREAD [COUNT %c] STREAMS $x %t
XREAD [COUNT %c] STREAMS $x $x %t %t
XREAD [COUNT %c] BLOCK 1 STREAMS $x %t
XREADGROUP GROUP one|two me [COUNT %c] [NOACK] STREAMS $x >
XREADGROUP GROUP one me [COUNT %c] [NOACK] STREAMS $x $x > >|0
XREADGROUP GROUP one me BLOCK 1 STREAMS $x $x > >
PFCOUNT $p {$p}
PFMERGE $p {$p}
SORT $l|$u|$z ALPHA [DESC] [STORE $l]
SORT $l|$u|$z BY s* GET # GET s* GET h*->a [LIMIT 0 %c]
SORT $l|$u BY h*->a [DESC] GET # GET {t}* [STORE $l]
SORT $l|$u BY nosort GET s* STORE $k
SORT_RO $l|$u|$z ALPHA GET # GET s*
GEOSEARCHSTORE $g $g FROMMEMBER %o BYRADIUS 700 km [ASC] [STOREDIST]
GEOSEARCHSTORE $g $g FROMLONLAT %x %y BYBOX 900 900 km ASC COUNT 2
GEORADIUS $g %x %y 700 km ASC
GEORADIUS $g %x %y 700 km STORE|STOREDIST $g
GEORADIUSBYMEMBER $g %o 700 km STORE|STOREDIST $g
COPY $k $k [REPLACE]
COPY $k $k DB %d [REPLACE]
RENAME $k $k
RENAME $k $k
RENAMENX $k $k
MOVE $k %d
OBJECT ENCODING $k
OBJECT REFCOUNT $k
KEYS *|s*|{t}?
DBSIZE
"""
WHOLE: Final = """
FLUSHDB
FLUSHALL
SWAPDB %d %d
SWAPDB %d %d
"""
"""Seldom."""


def _parsed(text: str) -> list[list[str]]:
    return [line.split() for line in text.split("\n") if line]


FORMS: Final = [(_parsed(ONE_KEY), 55), (_parsed(SEVERAL_KEYS), 44), (_parsed(WHOLE), 1)]


def valid_command(pick: random.Random) -> list[str]:
    """All its keys are in ALL_KEYS."""
    forms = pick.choices([forms for forms, _ in FORMS], [weight for _, weight in FORMS])[0]
    return _filled(pick, pick.choice(forms))


def command(pick: random.Random) -> list[str]:
    """One in twenty has something wrong with it (of GEORADIUS Redis checks less if there is no key, of XREAD in another order)."""
    words = valid_command(pick)
    if pick.random() < 0.05 and not words[0].startswith(("GEORADIUS", "XREAD")):
        at = pick.randrange(1, len(words) + 1)
        match pick.randrange(3):
            case 0:
                words.insert(at, pick.choice(["x", "1", "STORE", "COUNT", *ALL_KEYS]))
            case 1:
                words[at:] = words[at + 1 :]
            case 2:
                words[at:] = [pick.choice(["", "x", "-1", "LIMIT", "nan"]), *words[at + 1 :]]
    return words


def _filled(pick: random.Random, form: list[str]) -> list[str]:
    words: list[str] = []
    counted = at = 0
    while at < len(form):
        word = form[at]
        if word[0] == "[":
            end = next(end for end in range(at, len(form)) if form[end][-1] == "]")
            if pick.random() < 0.5:
                words += [_word(pick, one.strip("[]")) for one in form[at : end + 1]]
        elif word[0] == "{" and word[1] in "$%":
            end = next(end for end in range(at, len(form)) if form[end][-1] == "}")
            count = pick.choice([1, 2, 2, 3, 4])
            for _ in range(count):
                words += [_word(pick, one.strip("{}")) for one in form[at : end + 1]]
            if counted:
                words[counted], counted = str(count), 0
        else:
            end = at
            if word == "#" and form[at - 1] != "GET":
                counted = len(words)
            words.append(_word(pick, word))
        at = end + 1
    return words


def _word(pick: random.Random, word: str) -> str:
    word = pick.choice(word.split("|"))
    if word[0] == "%" and len(word) == 2:
        return pick.choice(WORDS[word[1]])
    if word[0] == "$" and len(word) == 2:
        return pick.choice(ALL_KEYS if word[1] == "k" or pick.random() < 0.04 else KEYS[word[1]])
    return word
