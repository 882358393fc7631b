"""Which commands are a use of their key, for eviction: the same as in Redis."""

from collections.abc import Callable, Iterator

import pytest

from tests.engine.regions import execute, regions
from tests.support.differential import Differential, Refusal, differential, is_local

_Commands = list[tuple[str | int, ...]]
_MANY = [f"m{number}" for number in range(600)]


def _members(is_large: bool) -> list[str]:
    return _MANY if is_large else _MANY[:5]


def _scored(is_large: bool) -> list[str | int]:
    return [word for member in _members(is_large) for word in (1, member)]


_MAKERS: dict[str, Callable[[bool], _Commands]] = {
    "string": lambda is_large: [("SET", "k", "v" * (20_000 if is_large else 5), "EX", 1000)],
    "hash": lambda is_large: [("HSET", "k", *_scored(is_large)[::-1])],
    "list": lambda is_large: [("RPUSH", "k", *_members(is_large))],
    "set": lambda is_large: [("SADD", "k", *_members(is_large))],
    "zset": lambda is_large: [("ZADD", "k", *_scored(is_large))],
    "stream": lambda _: [("XADD", "k", "1-1", "f", "v"), ("XGROUP", "CREATE", "k", "g", 0)],
}
_ANY = """
    EXISTS k, EXISTS k k other, TYPE k, TTL k, PTTL k, EXPIRETIME k, PEXPIRETIME k, OBJECT ENCODING k,
    OBJECT REFCOUNT k, MEMORY USAGE k, SCAN 0 TYPE string, KEYS *, RANDOMKEY, TOUCH k, DUMP k,
    COPY k other, EXPIRE k 50, EXPIRE k 50 LT, EXPIRE k 5000 NX, PERSIST k, SETNX k v, SET k v NX,
    MSETNX k v, MGET k"""
_BY_TYPE = {
    "string": """
        GET k, STRLEN k, GETRANGE k 0 1, GETEX k, GETBIT k 0, BITCOUNT k, BITPOS k 1, APPEND k v, SET k w,
        SETRANGE k 0 x, SETBIT k 0 0, BITFIELD k GET u8 0, BITFIELD_RO k GET u8 0, BITOP OR other k,
        LCS k other""",
    "hash": """
        HGET k m1, HGET k none, HMGET k m1 m2, HLEN k, HGETALL k, HKEYS k, HVALS k, HEXISTS k m1,
        HSTRLEN k m1, HSCAN k 0, HRANDFIELD k, HSET k m1 1, HSETNX k m1 2, HDEL k none, HINCRBY k m1 1""",
    "list": """
        LLEN k, LRANGE k 0 1, LINDEX k 1, LPOS k m1, RPUSH k x, LPOP k, LREM k 0 none, LTRIM k 0 -1,
        LSET k 0 x, LINSERT k BEFORE none x, SORT k ALPHA""",
    "set": """
        SCARD k, SISMEMBER k m1, SMISMEMBER k m1 m2, SMEMBERS k, SRANDMEMBER k, SSCAN k 0, SINTER k k,
        SUNION k other, SDIFF k other, SINTERCARD 1 k, SUNIONSTORE other k, SADD k m1, SREM k none,
        SMOVE k other none""",
    "zset": """
        ZCARD k, ZSCORE k m1, ZMSCORE k m1 m2, ZRANK k m1, ZRANGE k 0 1, ZRANGEBYSCORE k 0 1, ZCOUNT k 0 1,
        ZSCAN k 0, ZRANDMEMBER k, ZUNION 1 k, ZINTERCARD 1 k, ZUNIONSTORE other 1 k,
        ZRANGESTORE other k 0 1, ZADD k 1 m1, ZADD k NX 2 m1, ZREM k none, ZREMRANGEBYSCORE k 5 6,
        GEOPOS k m1, GEOHASH k m1, GEOSEARCH k FROMLONLAT 0 0 BYRADIUS 1 m""",
    "stream": """
        XLEN k, XRANGE k - +, XREAD STREAMS k 0, XPENDING k g, XINFO STREAM k, XADD k * f v, XACK k g 1-1,
        XREADGROUP GROUP g c STREAMS k >, XDEL k 9-9, XTRIM k MAXLEN 9""",
}


@pytest.fixture(scope="module")
def counting(redis_server_program: str) -> Iterator[Differential]:
    """Both count every use."""
    with differential(redis_server_program) as both:
        both.redis_answer(
            "CONFIG", "SET", "maxmemory-policy", "allkeys-lfu", "lfu-log-factor", 0, "lfu-decay-time", 0
        )
        both.owner.configure(policy="allkeys-lfu", lfu_log_factor=0, lfu_decay_ms=0)
        yield both


@pytest.mark.parametrize("is_large", [False, True], ids=["compact", "large"])
@pytest.mark.parametrize("kind", _MAKERS)
def test_a_command_is_a_use_if_it_is_one_in_redis(counting: Differential, kind: str, is_large: bool) -> None:
    def is_use(answer: Callable[..., object], command: list[str], **way: bool) -> bool:
        for maker in [("DEL", "k", "other"), *_MAKERS[kind](is_large)]:
            answer(*maker)
        before = answer("OBJECT", "FREQ", "k")
        assert not isinstance(answer(*command, **way), Refusal), command
        return answer("OBJECT", "FREQ", "k") != before

    different = []
    for command in map(str.split, f"{_ANY}, {_BY_TYPE[kind]}".split(",")):
        expected = is_use(counting.redis_answer, command)
        # For large collections, a reader leaves most commands to the owner.
        for local in {False, is_local(command) and (not is_large or not expected)}:
            if is_use(counting.engine_answer, command, local=local) != expected:
                different.append((command, local))
    assert not different


def test_each_command_counts_once_also_in_a_batch() -> None:
    with regions() as made:
        owner = made.create(policy="allkeys-lfu")
        owner.configure(lfu_log_factor=0)
        owner.command("HSET", "k", *_scored(is_large=True)[::-1])
        owner.command("SET", "s", 1)
        for key, command in (
            ("k", "HSET k m1 2"),
            ("k", "HLEN k"),
            ("s", "GET s"),
            ("s", "INCR s"),
            ("s", "SET s 1"),
        ):
            before = owner.command("OBJECT", "FREQ", key)
            execute(owner, [command.split()] * 3)
            assert owner.command("OBJECT", "FREQ", key) == before + 3, command
