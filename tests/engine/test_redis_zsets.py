"""Sorted sets: the engine answers as a real redis-server, errors included, for small ones and large ones."""

import random
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.differential import Argument, Differential, Refusal, exact, near, unordered
from tests.support.tiers import scaled

KEYS = (b"a", b"b", b"c", b"none")
LARGE = 200
"""Members that make a sorted set large."""

PICKED = {
    "add": """ZADD a|ZADD a 1|ZADD a 1 x|ZADD a 2 x 3 y|ZADD a 1 x 2|ZADD a x y|ZADD a nan y|ZADD a NX 5 x 5 new|ZADD a XX 6 x 6 newer|ZADD a NX XX 1 x|ZADD a GT LT 1 x|ZADD a NX GT 1 x|ZADD a NX LT 1 x|ZADD a GT 1 x 9 y|ZADD a LT 1 x 9 y|ZADD a CH 1 x 7 y 8 z|ZADD a CH XX GT 100 x 1 y
        |ZADD a INCR 1 x|ZADD a INCR 1 x 2 y|ZADD a NX INCR 1 x|ZADD a XX INCR 1 nobody|ZADD a GT INCR -1 x|ZADD a LT INCR -1 x|ZADD a GT INCR 0 x|ZADD a INCR inf x|ZADD a INCR -inf x|ZADD a inf x|ZADD a -inf y|ZADD a xx ch incr gt 3 y|ZADD a 1 m 2 m 3 m|ZADD a CH 1 m 2 m|ZADD a 1 m 1 m 1 m2|ZADD none XX 1 x|EXISTS none|ZADD none XX INCR 1 x|ZADD none GT 1 x
        |ZADD a 1.5 p 0x10 q 1e20 r 1e-7 s +5 t .5 u 123456789012345678 v|ZADD a 1e400 x|ZADD a 1_0 x|ZINCRBY a 1 x|ZINCRBY a inf y|ZINCRBY a -inf y|ZINCRBY a 1.5 new2|ZINCRBY a z x|ZINCRBY a 1|ZINCRBY none 0.1 x|ZINCRBY none 0.2 x|ZRANGE a 0 -1 WITHSCORES
        |SET s 1|ZADD s 1 x|ZINCRBY s 1 x|ZADD s x y|ZREM s x|ZSCORE s x|ZMSCORE s x|ZCARD s|ZCOUNT s 0 1|ZCOUNT s x 1|ZRANGE s 0 1|ZRANK s x|ZPOPMIN s|ZSCAN s 0|ZRANDMEMBER s|ZRANGE s x 1|ZUNION 1 s|GEOADD s 1 1 x|GEOPOS s x""",
    "look": """ZADD a 1 x 2 y 3 z 3 zz 2.5 q|ZSCORE a x|ZSCORE a nobody|ZSCORE none x|ZSCORE a|ZMSCORE a x nobody z|ZMSCORE none x y|ZMSCORE a|ZCARD a|ZCARD none|ZCARD|ZRANK a zz|ZRANK a nobody|ZRANK none x|ZREVRANK a zz|ZREVRANK a x|ZREVRANK none x|ZRANK a|ZREM a x nobody y|ZREM a nobody|ZREM none x|ZREM a|ZREM a x x q q|ZRANGE a 0 -1 WITHSCORES|ZREM a z zz|EXISTS a
        |ZADD a 1 x|EXPIRE a 100|ZADD a 2 y|TTL a|ZREM a x|TTL a""",
    "range": """ZADD a 1 x 2 y 3 z 3 zz 2.5 q|ZRANGE a 0 -1|ZRANGE a 1 2|ZRANGE a -2 -1 WITHSCORES|ZRANGE a 5 1|ZRANGE a -100 100|ZRANGE a x 1|ZRANGE a 0|ZRANGE a 0 -1 REV|ZRANGE a 0 1 REV WITHSCORES|ZRANGE a 0 -1 LIMIT 0 1|ZRANGE a 0 -1 LIMIT 0 -1|ZRANGE a 0 -1 LIMIT 0|ZRANGE a 0 -1 FOO|ZRANGE a 0 -1 WITHSCORES WITHSCORES|ZRANGE none 0 -1|ZRANGE none x 1|ZRANGE a 0 -1 REV REV|ZRANGE a 0 -1 BYSCORE BYLEX
        |ZRANGE a 1 3 BYSCORE|ZRANGE a (1 3 BYSCORE|ZRANGE a 1 (3 BYSCORE WITHSCORES|ZRANGE a 3 1 BYSCORE|ZRANGE a 3 1 BYSCORE REV|ZRANGE a +inf -inf BYSCORE REV LIMIT 1 2|ZRANGE a -inf +inf BYSCORE LIMIT 1 2 WITHSCORES|ZRANGE a -inf +inf BYSCORE LIMIT -1 2|ZRANGE a -inf +inf BYSCORE LIMIT 0 -5|ZRANGE a -inf +inf BYSCORE LIMIT 0 0|ZRANGE a -inf +inf BYSCORE LIMIT 100 5|ZRANGE a -inf +inf BYSCORE LIMIT x 5
        |ZRANGE a x 1 BYSCORE|ZRANGE a nan 1 BYSCORE|ZRANGE a ( 1 BYSCORE|ZRANGE a - + BYLEX WITHSCORES|ZRANGE a x + BYLEX|ZRANGEBYSCORE a 1 2|ZRANGEBYSCORE a (1 (3 WITHSCORES|ZRANGEBYSCORE a -inf inf LIMIT 1 2|ZRANGEBYSCORE a 1 2 REV|ZRANGEBYSCORE a 1 2 BYLEX|ZRANGEBYSCORE a 1|ZRANGEBYSCORE a x 2|ZRANGEBYSCORE a 1 2 LIMIT 1|ZREVRANGEBYSCORE a 3 1|ZREVRANGEBYSCORE a (3 1 WITHSCORES LIMIT 0 1|ZREVRANGEBYSCORE a 1 3
        |ZREVRANGE a 0 1|ZREVRANGE a 0 -1 WITHSCORES|ZREVRANGE a 0 -1 REV|ZREVRANGE a 0 -1 LIMIT 0 1|ZREVRANGE a 1 0|ZCOUNT a 1 3|ZCOUNT a (1 (3|ZCOUNT a 3 1|ZCOUNT a x 1|ZCOUNT a -inf +inf|ZCOUNT none 0 1|ZCOUNT none x 1|ZCOUNT a 0x1 1e400|ZREVRANGE none 0 1|ZRANGEBYSCORE none 0 1|ZRANGE a 9223372036854775807 -1|ZRANGE a -9223372036854775808 9223372036854775807|ZRANGE a (3 (3 BYSCORE|ZCOUNT a (3 3""",
    "lex": """ZADD b 0 a 0 b 0 c 0 d 0 e 0 foo|ZRANGEBYLEX b - +|ZRANGEBYLEX b [b (d|ZRANGEBYLEX b (b [d|ZRANGEBYLEX b + -|ZRANGEBYLEX b [d [b|ZRANGEBYLEX b x [b|ZRANGEBYLEX b [b|ZRANGEBYLEX b - ++|ZRANGEBYLEX b -- +|ZRANGEBYLEX b - + LIMIT 1 2|ZRANGEBYLEX b - + WITHSCORES|ZREVRANGEBYLEX b + -|ZREVRANGEBYLEX b (d [b|ZREVRANGEBYLEX b + - LIMIT 1 2|ZREVRANGEBYLEX b - +|ZRANGE b [b [d BYLEX|ZRANGE b [d [b BYLEX REV|ZRANGE b [d [b BYLEX
        |ZLEXCOUNT b - +|ZLEXCOUNT b [b (d|ZLEXCOUNT b + -|ZLEXCOUNT b x y|ZLEXCOUNT none - +|ZLEXCOUNT none x +|ZREMRANGEBYLEX b [b (d|ZRANGE b 0 -1|ZREMRANGEBYLEX b x +|ZREMRANGEBYLEX none - +|ZREMRANGEBYLEX b [a [a|ZRANGEBYLEX b - [|ZRANGEBYLEX b ( +|ZREMRANGEBYLEX b - +|EXISTS b""",
    "remove": """ZADD a 1 x 2 y 3 z 4 q 5 r 6 s|ZREMRANGEBYRANK a 0 0|ZREMRANGEBYRANK a -1 -1|ZREMRANGEBYRANK a 5 1|ZREMRANGEBYRANK a x 1|ZREMRANGEBYRANK none 0 1|ZREMRANGEBYRANK none x 1|ZREMRANGEBYSCORE a (2 3|ZREMRANGEBYSCORE a x 3|ZREMRANGEBYSCORE none 1 3|ZREMRANGEBYSCORE a 9 3|EXPIRE a 100|ZREMRANGEBYSCORE a 2 2|TTL a|ZRANGE a 0 -1 WITHSCORES|ZREMRANGEBYSCORE a -inf +inf|EXISTS a|ZREMRANGEBYRANK a 0 -1|ZREMRANGEBYLEX a [a""",
    "pop": """ZADD a 1 x 2 y 3 z 4 q 5 r 6 s|ZPOPMIN a|ZPOPMAX a|ZPOPMIN a 2|ZPOPMAX a 0|ZPOPMIN a -1|ZPOPMIN a x|ZPOPMIN a 1 2|ZPOPMIN none|ZPOPMIN none 5|ZPOPMAX none 0|ZPOPMAX a 1000|EXISTS a|ZPOPMAX a|ZPOPMIN|ZADD a 1 x 1 y 1 z|ZPOPMAX a 2|ZPOPMIN a 2|ZMPOP|ZMPOP 1 a|ZMPOP 0 a MIN|ZMPOP x a MIN|ZMPOP 2 a MIN|ZMPOP 1 a FOO|ZMPOP 1 a MIN COUNT|ZMPOP 1 a MIN COUNT 0|ZMPOP 1 a MIN COUNT x|ZMPOP 1 a MIN COUNT 1 COUNT 1|ZMPOP 1 none MIN
        |ZADD b 1 x 2 y 3 z|ZMPOP 2 none b MIN|ZMPOP 2 none b MAX COUNT 5|ZMPOP 2 none b max count 1000|SET s 1|ZMPOP 2 none s MIN|ZADD c 1 x|ZMPOP 2 c s MIN|ZMPOP -1 c MIN""",
    "blocking": """BZPOPMIN a|BZPOPMIN a x|BZPOPMIN a -1|BZPOPMIN a nan|BZPOPMIN a 0.01|BZPOPMAX a c 0.01|ZADD b 1 x 2 y 3 z 4 q|BZPOPMIN a b 0|BZPOPMAX a b 0|SET s 1|BZPOPMIN s b 0|BZPOPMIN b s 0.01|BZPOPMIN s x|BZMPOP x 1 a MIN|BZMPOP -1 1 a MIN|BZMPOP 0.01 1 a MIN|BZMPOP 0.01 0 a MIN|BZMPOP 0.01 2 a MIN|BZMPOP 0 2 a b MIN COUNT 1|BZMPOP 0.01 2 a s MIN|BZMPOP 0.01 1 a MIN COUNT 0|BZMPOP 0.01 1 a FOO""",
    "store": """ZADD a 1 x 2 y 3 z 4 q|ZRANGESTORE c a 0 -1|ZRANGE c 0 -1 WITHSCORES|ZRANGESTORE c a 1 2 REV|ZRANGE c 0 -1 WITHSCORES|ZRANGESTORE c a (1 3 BYSCORE LIMIT 1 1|ZRANGE c 0 -1 WITHSCORES|ZRANGESTORE c a 3 1 BYSCORE REV LIMIT 0 2|ZRANGE c 0 -1 WITHSCORES|ZRANGESTORE c a 0 -1 WITHSCORES|ZRANGESTORE c a 0|ZRANGESTORE c none 0 -1|EXISTS c|ZRANGESTORE c a 0 -1 LIMIT 0 1|ZRANGESTORE c a x 1|ZADD a 1 zz|SET s 1|ZRANGESTORE c s 0 -1|ZRANGESTORE s a 0 0|TYPE s|EXPIRE s 100|ZRANGESTORE s a 0 1|TTL s|ZRANGESTORE a a 0 1|ZRANGE a 0 -1""",
    "union": """ZADD a 1 x 2 y 3 z|ZADD b 10 y 20 z 30 w|SADD p x w v|ZUNION 2 a b|ZUNION 2 a b WITHSCORES|ZUNION 3 a b p WITHSCORES|ZUNION 2 a b WEIGHTS 2 3 WITHSCORES|ZUNION 2 a b AGGREGATE MIN WITHSCORES|ZUNION 2 a b AGGREGATE max WEIGHTS 1 -1 WITHSCORES|ZUNION 0 a|ZUNION -1 a|ZUNION x a|ZUNION 3 a b|ZUNION 2 a b WEIGHTS 1|ZUNION 2 a b WEIGHTS 1 x|ZUNION 2 a b AGGREGATE|ZUNION 2 a b AGGREGATE FOO|ZUNION 2 a b FOO|ZUNION 2 a none WITHSCORES|ZUNION 1 none|ZUNION 2 a a WITHSCORES
        |ZINTER 2 a b WITHSCORES|ZINTER 3 a b p|ZINTER 2 a p WITHSCORES|ZINTER 2 p p WITHSCORES|ZINTER 2 a b WEIGHTS 2 3 AGGREGATE MIN WITHSCORES|ZINTER 2 a none|ZINTER 0 a|ZINTER 1 a WITHSCORES|ZDIFF 2 a b|ZDIFF 2 a b WITHSCORES|ZDIFF 2 a p WITHSCORES|ZDIFF 2 p a WITHSCORES|ZDIFF 2 a a|ZDIFF 1 a|ZDIFF 2 a b WEIGHTS 1 2|ZDIFF 2 a b AGGREGATE MIN|ZDIFF 0 a|ZDIFF 2 none a|ZDIFF 2 a none b
        |ZINTERCARD 2 a b|ZINTERCARD 2 a b LIMIT 1|ZINTERCARD 2 a b LIMIT 0|ZINTERCARD 2 a b LIMIT -1|ZINTERCARD 2 a b LIMIT x|ZINTERCARD 2 a b LIMIT|ZINTERCARD 0 a|ZINTERCARD 3 a b|ZINTERCARD 2 a b WITHSCORES|ZINTERCARD x a|ZINTERCARD 2 a none|ZUNIONSTORE c 2 a b|ZRANGE c 0 -1 WITHSCORES|ZINTERSTORE c 2 a b WEIGHTS 1 2|ZRANGE c 0 -1 WITHSCORES|ZDIFFSTORE c 2 a b|ZRANGE c 0 -1 WITHSCORES|ZUNIONSTORE c 2 a b WITHSCORES|ZUNIONSTORE c 0 a|ZINTERSTORE c 0 a|ZDIFFSTORE c 0 a|ZUNIONSTORE c 1 none|EXISTS c|ZINTERSTORE a 2 a b|ZRANGE a 0 -1 WITHSCORES
        |SET s 1|ZUNION 2 a s|ZINTER 2 none s|ZDIFF 2 a s|ZINTERCARD 1 s|ZUNIONSTORE s 1 b|TYPE s|ZADD c inf x -inf y|ZADD a -inf x inf y|ZUNION 2 a c WITHSCORES|ZUNION 2 a c WEIGHTS 0 1 WITHSCORES|ZINTER 2 a c AGGREGATE SUM WITHSCORES|ZINTERSTORE c 2 a c WEIGHTS 0 inf|ZUNIONSTORE c 1 a WEIGHTS nan""",
    "picks": """ZRANDMEMBER none|ZRANDMEMBER none 5|ZRANDMEMBER none -5 WITHSCORES|ZADD a 1 x|ZRANDMEMBER a 0|ZRANDMEMBER a x|ZRANDMEMBER a 1 FOO|ZRANDMEMBER a 1 WITHSCORES 1|ZRANDMEMBER a -9223372036854775808 WITHSCORES|ZRANDMEMBER a 9223372036854775807 WITHSCORES|ZRANDMEMBER|ZSCAN a|ZSCAN a x|ZSCAN none 0|ZSCAN none 0 FOO|ZSCAN a 0 COUNT 0|ZSCAN a 0 COUNT x|ZSCAN a 0 FOO|ZSCAN a 0 MATCH nope*|ZSCAN s 0""",
    "names": """ZADD a 1 x 2 y 3 z|EXPIRE a 100|OBJECT ENCODING a|RENAME a b|TTL b|ZRANGE b 0 -1 WITHSCORES|COPY b c|ZRANGE c 0 -1 WITHSCORES|ZADD c 0 w|ZCARD b|ZCARD c|OBJECT ENCODING c|TYPE c|SORT b ALPHA|SORT b BY nosort|EXPIRE c -1|EXISTS c|GET b|ZADD a 1 x|GET a|SET a x|ZADD a 1 1|LPUSH b 1""",
}  # fmt: skip


def enlarge(both: Differential, *keys: str) -> None:
    """Members that no test asks for, with scores in the middle of nowhere, make the sorted sets large."""
    for key in keys:
        both.same("ZADD", key, *(word for number in range(LARGE) for word in (0 if key == "b" else number + 1000, f"filler{number:03}")))


@pytest.mark.parametrize("large", [False, True], ids=["small", "large"])
@pytest.mark.parametrize("name", PICKED)
def test_picked(both: Differential, name: str, large: bool):
    both.same("SET", "s", "x")
    both.same("DEL", "s")
    if large:
        enlarge(both, *("b" if name == "blocking" else "ab"))
    for line in PICKED[name].split("|"):
        words = line.split()
        if large and words[:2] == ["ZSCAN", "a"]:
            # The answers of a large one are in another order.
            continue
        both.same(*words, by=near(1) if words[0] == "TTL" else exact)
    both.same_state(*KEYS, "s")
    both.owner.verify()


WHERE = ("M", "km", "FT", "mi")
GEO = """GEOADD a|GEOADD a 13.361389 38.115556 Palermo 15.087269 37.502669 Catania|GEOADD a 13 38|GEOADD a 181 0 x|GEOADD a 0 86 x|GEOADD a x 0 y|GEOADD a NX XX 1 1 x|GEOADD a NX 1 1 Palermo 2 2 new|GEOADD a XX CH 2.5 2 new 3 3 newer|GEOADD a CH 2 2 new|GEOADD a -180 -85.05112878 corner 179.9999 85.05 other|GEOADD a FOO 1 1 x|GEOPOS a|GEOPOS a Palermo nobody Catania corner|GEOPOS none x
    |GEOHASH a Palermo Catania nobody corner other|GEOHASH a|GEOHASH none x|GEODIST a Palermo Catania|GEODIST a Palermo Catania km|GEODIST a Palermo Catania MI|GEODIST a Palermo Catania ft|GEODIST a Palermo Catania foo|GEODIST a Palermo Catania m x|GEODIST a Palermo nobody|GEODIST none x y|GEODIST a Palermo Palermo|ZRANGE a 0 -1 WITHSCORES
    |GEORADIUS a 15 37 200 km|GEORADIUS a 15 37 200 km WITHDIST WITHHASH WITHCOORD ASC|GEORADIUS a 15 37 200 km COUNT 1|GEORADIUS a 15 37 200 km DESC COUNT 1 WITHDIST|GEORADIUS a 15 37 x km|GEORADIUS a 15 37 -1 km|GEORADIUS a 15 37 1 foo|GEORADIUS a 200 37 1 km|GEORADIUS a 15 37 200 km COUNT 0|GEORADIUS a 15 37 200 km COUNT x|GEORADIUS a 15 37 200 km ANY|GEORADIUS a 15 37 200 km FOO|GEORADIUS a 15 37 200 km STORE b WITHDIST|GEORADIUS none 15 37 200 km|GEORADIUS none 15 37 200 foo
    |GEORADIUS a 15 37 200 km STORE b|ZRANGE b 0 -1 WITHSCORES|GEORADIUS a 15 37 1 km STORE b|EXISTS b|GEORADIUS a 15 37 200 km STORE|GEORADIUS_RO a 15 37 200 km ASC|GEORADIUS_RO a 15 37 200 km STORE b|GEORADIUSBYMEMBER a Palermo 200 km ASC WITHDIST|GEORADIUSBYMEMBER a nobody 200 km|GEORADIUSBYMEMBER none nobody 200 km|GEORADIUSBYMEMBER a Palermo 200 km STORE b|GEORADIUSBYMEMBER_RO a Palermo 200 km DESC
    |GEOSEARCH a FROMMEMBER Palermo BYRADIUS 200 km ASC|GEOSEARCH a FROMLONLAT 15 37 BYBOX 400 400 km ASC WITHDIST WITHCOORD|GEOSEARCH a FROMLONLAT 15 37 BYBOX 400 400 km COUNT 1|GEOSEARCH a FROMLONLAT 15 37 BYBOX x 400 km|GEOSEARCH a FROMLONLAT 15 37 BYBOX 400 x km|GEOSEARCH a FROMLONLAT 15 37 BYBOX -1 400 km|GEOSEARCH a FROMLONLAT 15 37 ASC DESC COUNT 1|GEOSEARCH a BYRADIUS 200 km ASC COUNT 1 WITHDIST|GEOSEARCH a FROMMEMBER nobody BYRADIUS 200 km|GEOSEARCH none FROMMEMBER nobody BYRADIUS 200 km
    |GEOSEARCH a FROMMEMBER Palermo FROMLONLAT 1 1 BYRADIUS 1 km|GEOSEARCH a FROMMEMBER Palermo BYRADIUS 1 km BYBOX 1 1 km|GEOSEARCH a FROMLONLAT 15 37 BYRADIUS 200 km STORE b|GEOSEARCH a FROMLONLAT 15 37 BYRADIUS 200 km ANY|GEOSEARCH a FROMLONLAT 15 37 BYRADIUS 200 foo|GEOSEARCH a FROMLONLAT 15 37 BYRADIUS 200 km STOREDIST|GEOSEARCHSTORE b a FROMLONLAT 15 37 BYRADIUS 200 km|ZRANGE b 0 -1 WITHSCORES|GEOSEARCHSTORE b a FROMLONLAT 15 37 BYRADIUS 200 km WITHDIST|GEOSEARCHSTORE b a FROMLONLAT 15 37 BYRADIUS 200 km COUNT 1 STOREDIST|ZCARD b
    |GEOSEARCHSTORE b none FROMLONLAT 15 37 BYRADIUS 200 km|EXISTS b|GEOSEARCHSTORE b a BYRADIUS 200 km ASC COUNT 1|SET s 1|GEOSEARCH s FROMLONLAT 15 37 BYRADIUS 200 km|GEORADIUS s 15 37 200 km|GEORADIUS s 15 37 200 foo|GEODIST s a b|GEOSEARCHSTORE s a FROMLONLAT 15 37 BYRADIUS 200 km|TYPE s"""  # fmt: skip


def close(theirs: Any, ours: Any) -> bool:
    """Equal, but that numbers in text may differ in the last places."""
    if isinstance(theirs, list) and isinstance(ours, list):
        return len(theirs) == len(ours) and all(map(close, theirs, ours))
    if exact(theirs, ours):
        return True
    try:
        return type(theirs) is type(ours) is bytes and abs(float(theirs) - float(ours)) <= max(2e-4, 1e-9 * abs(float(theirs)))
    except ValueError:
        return False


@pytest.mark.parametrize("large", [False, True], ids=["small", "large"])
def test_picked_places(both: Differential, large: bool):
    if large:
        both.same("GEOADD", "a", *(word for number in range(LARGE) for word in (-120 - number / 10, number / 10, f"filler{number}")))
    for line in GEO.split("|"):
        words = line.split()
        both.same(*words, by=unordered if words[:2] == ["GEORADIUS", "a"] and len(words) == 6 else close)
    both.same_state("a", "s")
    both.owner.verify()


@pytest.mark.parametrize("seed", range(3))
def test_random_places(both: Differential, seed: int):
    """Whatever is asked for is found, at the date line and near the poles too."""
    chooser = random.Random(seed)
    near_by = seed == 1
    spread = (lambda most: chooser.uniform(-3, 3)) if near_by else (lambda most: chooser.uniform(-most, most))
    places = [(spread(180), spread(85)) for _ in range(1000)]
    if seed == 2:
        places = [(chooser.choice((-179.9, 179.9)) + chooser.uniform(-0.1, 0.1), chooser.uniform(60, 85)) for _ in range(1000)]
    both.same("GEOADD", "a", *(word for number, place in enumerate(places) for word in (repr(place[0]), repr(place[1]), f"m{number}")))
    for _ in range(150):
        longitude, latitude = chooser.choice(places)
        around: tuple[Argument, ...] = ("FROMMEMBER", f"m{chooser.randrange(1000)}") if chooser.random() < 0.3 else ("FROMLONLAT", repr(longitude), repr(latitude))
        size = lambda: round(10 ** chooser.uniform(0, 3.6 if not near_by else 2.6), 3)  # noqa: E731
        shape: tuple[Argument, ...] = ("BYRADIUS", size(), "km") if chooser.random() < 0.6 else ("BYBOX", size(), size(), "km")
        both.same("GEOSEARCH", "a", *around, *shape, "ASC", "WITHDIST", "WITHHASH", by=same_places)


def same_places(theirs: Any, ours: Any) -> bool:
    """Redis' search of boxes (and of circles near the poles) may miss what its own measure holds to be inside: all that it finds must be found."""
    if not isinstance(theirs, list) or not isinstance(ours, list):
        return exact(theirs, ours)
    by_name = {row[0]: row for row in ours}
    return all(close(row, by_name.get(row[0])) for row in theirs) and len(ours) - len(theirs) <= max(2, len(ours) // 3)


def arguments(chooser: random.Random, key: bytes) -> tuple[Argument, ...]:
    pick = chooser.choice
    member = lambda: b"m%d" % chooser.randrange(260)  # noqa: E731
    score = lambda: pick((0, 1, -1, chooser.randrange(-40, 40), chooser.randrange(-4000, 4000) / 4, b"inf", b"-inf"))  # noqa: E731
    finite = lambda: chooser.randrange(-400, 400) / 4  # noqa: E731
    bound = lambda: pick((b"-inf", b"+inf", b"%d" % chooser.randrange(-50, 50), b"(%d" % chooser.randrange(-50, 50), b"1.5"))  # noqa: E731
    rank = lambda: pick((0, -1, 1, -2, chooser.randrange(-300, 300)))  # noqa: E731
    other = pick(KEYS[:3])
    limit = pick(((), (), ("LIMIT", chooser.randrange(0, 20), pick((-1, 0, 1, 5, 100)))))
    scores = pick(((), ("WITHSCORES",)))
    many = lambda count: [word for _ in range(count) for word in (score(), member())]  # noqa: E731
    rules = pick(((), (), (), ("NX",), ("XX",), ("GT",), ("LT",), ("XX", "GT"), ("CH",), ("GT", "CH")))
    return pick(
        (
            ("ZADD", key, *rules, *many(pick((1, 1, 2, 10, 100)))),
            ("ZADD", key, *many(pick((1, 20, 150)))),
            ("ZADD", key, *pick(((), ("NX",), ("XX",), ("GT",), ("LT",))), "INCR", finite(), member()),
            ("ZINCRBY", key, pick((finite(), 0)), member()),
            ("ZREM", key, *(member() for _ in range(pick((1, 2, 10, 60))))),
            ("ZSCORE", key, member()),
            ("ZMSCORE", key, member(), member()),
            (pick(("ZRANK", "ZREVRANK")), key, member()),
            ("ZCARD", key),
            ("ZCOUNT", key, bound(), bound()),
            ("ZRANGE", key, rank(), rank(), *pick(((), ("REV",))), *scores),
            ("ZRANGE", key, bound(), bound(), "BYSCORE", *pick(((), ("REV",))), *limit, *scores),
            (pick(("ZRANGEBYSCORE", "ZREVRANGEBYSCORE")), key, bound(), bound(), *scores, *limit),
            ("ZREVRANGE", key, rank(), rank(), *scores),
            ("ZREMRANGEBYSCORE", key, bound(), b"(%d" % chooser.randrange(-50, 50)),
            ("ZREMRANGEBYRANK", key, rank(), pick((0, 1, 5, -200, -100))),
            (pick(("ZPOPMIN", "ZPOPMAX")), key, *pick(((), (chooser.randrange(0, 30),)))),
            ("ZMPOP", 2, key, other, pick(("MIN", "MAX")), *pick(((), ("COUNT", 3)))),
            (pick(("ZUNION", "ZINTER")), 2, key, other, *pick(((), ("AGGREGATE", pick(("MIN", "MAX"))), ("WEIGHTS", 2, 0.5))), *scores),
            ("ZDIFF", 2, key, other, *scores),
            ("ZINTERCARD", 2, key, other, *pick(((), ("LIMIT", 3)))),
            (pick(("ZUNIONSTORE", "ZINTERSTORE", "ZDIFFSTORE")), pick(KEYS[:3]), 2, key, other),
            ("ZRANGESTORE", pick(KEYS[:3]), key, bound(), bound(), "BYSCORE", *limit),
            ("ZRANGESTORE", pick(KEYS[:3]), key, rank(), rank(), *pick(((), ("REV",)))),
            (pick(("RENAME", "COPY")), key, other),
            pick((("EXPIRE", key, 1000), ("PERSIST", key), ("TYPE", key), ("DEL", key), ("SET", key, "text"), ("SADD", key, "m1", "m2", "x"))),
        )
    )  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(scaled(2, 4)))
def test_random(both: Differential, seed: int):
    chooser = random.Random(seed)
    for step in range(2000):
        both.same(*arguments(chooser, chooser.choice(KEYS[:3])))
        if step % 100 == 0:
            both.same_state(*KEYS)
            both.owner.tick()
            both.owner.verify()
    both.same_state(*KEYS)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("seed", range(3))
def test_random_transactions(both: Differential, seed: int):
    chooser = random.Random(1000 + seed)
    for _ in range(120):
        calls = [tuple(arguments(chooser, chooser.choice(KEYS[:3]))) for _ in range(chooser.randrange(1, 8))]
        both.same_transaction(calls)
        both.same_state(*KEYS)
    both.owner.verify()


@pytest.mark.parametrize("seed", range(2))
def test_random_members_of_one_score(both: Differential, seed: int):
    chooser = random.Random(seed)
    ends = lambda: chooser.choice((b"-", b"+", b"[m%d" % chooser.randrange(300), b"(m%d" % chooser.randrange(300), b"[", b"(m1"))  # noqa: E731
    for _ in range(600):
        key = chooser.choice(KEYS[:2])
        limit = chooser.choice(((), ("LIMIT", chooser.randrange(5), chooser.choice((-1, 0, 3)))))
        both.same(
            *chooser.choice(
                (
                    ("ZADD", key, *(word for _ in range(chooser.choice((1, 5, 60))) for word in (0, b"m%d" % chooser.randrange(300)))),
                    (chooser.choice(("ZRANGEBYLEX", "ZREVRANGEBYLEX")), key, ends(), ends(), *limit),
                    ("ZRANGE", key, ends(), ends(), "BYLEX", *chooser.choice(((), ("REV",))), *limit),
                    ("ZLEXCOUNT", key, ends(), ends()),
                    ("ZREMRANGEBYLEX", key, b"[m%d" % chooser.randrange(300), b"(m2"),
                )
            )
        )
    both.same_state(*KEYS)
    both.owner.verify()


def walk(ask: Callable[..., Any], key: str, *options: Argument, between: Callable[[], None] = lambda: None) -> list[tuple[bytes, bytes]]:
    found: list[tuple[bytes, bytes]] = []
    cursor = b"0"
    while True:
        cursor, flat = ask("ZSCAN", key, cursor, *options)
        found += zip(flat[::2], flat[1::2], strict=True)
        if cursor == b"0":
            return found
        between()


@pytest.mark.parametrize("size", [3, 3000])
def test_scan_gives_everything(both: Differential, size: int):
    """All that stays is given, though others come and go, of one score as well."""
    ask = both.engine_answer
    for number in range(size):
        ask("ZADD", "a", number % 7, f"m{number}")
    expected = {(b"m%d" % number, b"%d" % (number % 7)) for number in range(size)}
    assert sorted(walk(ask, "a")) == sorted(expected)
    assert set(walk(ask, "a", "MATCH", "m*5", "COUNT", 100)) == {pair for pair in expected if pair[0].endswith(b"5")}
    counter = iter(range(10**6))

    def change() -> None:
        number = next(counter)
        ask("ZADD", "a", number % 7, f"new{number}")
        ask("ZREM", "a", f"m{number * 2 + 1}")

    found = walk(ask, "a", "COUNT", 50, between=change)
    assert {pair for pair in expected if int(pair[0][1:]) % 2 == 0} <= set(found)
    assert len({member for member, _ in found}) == len(found)


@pytest.mark.parametrize("size", [20, 2000])
def test_random_picks(both: Differential, size: int):
    ask = both.engine_answer
    ask("ZADD", "a", *(word for number in range(size) for word in (number, f"m{number}")))
    assert len({ask("ZRANDMEMBER", "a") for _ in range(60)}) > 5
    for count in (1, 5, 15, size, size + 10):
        flat = ask("ZRANDMEMBER", "a", count, "WITHSCORES")
        assert len(flat) == 2 * min(count, size)
        assert len(set(flat[::2])) == len(flat) // 2
        assert all(member == b"m" + score for member, score in zip(flat[::2], flat[1::2], strict=True))
    assert len(ask("ZRANDMEMBER", "a", -3 * size)) == 3 * size


def test_long_members_and_many_of_them(both: Differential):
    both.same("ZADD", "a", 1, "x" * 2100, 2, "y")
    both.same("ZADD", "b", *(word for number in range(5000) for word in (number % 50, f"member:{number}")))
    both.same("ZREM", "b", *(f"member:{number}" for number in range(0, 5000, 3)))
    both.same("ZUNIONSTORE", "c", 2, "a", "b", "WEIGHTS", 1, 2)
    both.same("ZREMRANGEBYSCORE", "c", 10, 60)
    both.same("ZPOPMAX", "c", 1500)
    both.same_state("a", "b", "c")
    both.same("ZREMRANGEBYRANK", "b", 0, -1)
    both.same("DEL", "a")
    for _ in range(200):
        both.owner.tick()
    both.same_state("a", "b", "c")
    both.owner.verify()


def test_rank_with_score(both: Differential):
    """Redis 7.2's; the server of these tests is older."""
    ask = both.engine_answer
    for size in (5, LARGE):
        ask("ZADD", "a", *(word for number in range(size) for word in (number / 2, f"m{number}")))
        assert ask("ZRANK", "a", "m3", "WITHSCORE") == [3, b"1.5"]
        assert ask("ZREVRANK", "a", "m3", "withscore") == [size - 4, b"1.5"]
        assert ask("ZRANK", "a", "nobody", "WITHSCORE") is None
    assert ask("ZRANK", "a", "m3", "FOO") == Refusal("ERR", "syntax error")


def test_a_member_that_does_not_fit_changes_nothing(both: Differential):
    for key, size in (("a", 5), ("b", LARGE)):
        both.engine_answer("ZADD", key, *(word for number in range(size) for word in (number, f"m{number}")))
        before = both.engine_answer("ZRANGE", key, 0, -1, "WITHSCORES")
        answer = both.engine_answer("ZADD", key, 1, "new", 1, bytes(80 << 20))
        assert isinstance(answer, Refusal)
        assert answer.code == "OOM"
        assert both.engine_answer("ZRANGE", key, 0, -1, "WITHSCORES") == before
    both.owner.verify()
