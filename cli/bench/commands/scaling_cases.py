"""The cases of `shmcache bench scaling` whose arguments grow. `a` and `b` lie in different shards."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Any, Final

Command = tuple[Any, ...]
Commands = Callable[[int], list[Command]]
"""Gets the number of elements."""

_PER_KEY: Final = 10
"""Elements of each collection in the rows with many keys."""
_MEMBER_BYTES: Final = 200
"""For each element, in the rows with one long member."""


@dataclass(frozen=True, slots=True)
class Case:
    fills: tuple[Commands, ...]
    commands: Commands
    is_full: bool = False
    """The cache has to evict for the commands."""
    keeps_data: bool = False
    """The next case can use the same keys."""
    has_keys: bool = False
    in_transaction: bool = True
    """It is also measured between MULTI and EXEC."""
    in_redis: Commands | None = None
    """What Redis executes instead."""
    clients: int = 1
    """So many connections send the commands at once."""
    is_connecting: bool = False
    """Opening the connections is measured too."""


def flat(rows: Iterable[Iterable[Any]]) -> list[Any]:
    return [word for row in rows for word in row]


def _pairs(count: int) -> list[int]:
    return flat((number, number) for number in range(count))


def _ids(count: int) -> list[str]:
    return [f"{number + 1}-1" for number in range(count)]


def _keys(count: int) -> list[str]:
    return [f"key:{number}" for number in range(count)]


def _one(*words: Any) -> Commands:
    """One command. A callable word gives its arguments for the number of elements."""
    return lambda count: [tuple(flat(word(count) if callable(word) else [word] for word in words))]


def _count(count: int) -> list[int]:
    return [count]


def _many_keys(count: int) -> list[Any]:
    return [count // _PER_KEY, *_keys(count // _PER_KEY)]


def _many(name: str, *before: Any) -> Commands:
    """Many collections. A long element makes each a large one."""
    return lambda count: [
        (name, key, *flat((*before, f"{key}:{number:070}") for number in range(_PER_KEY)))
        for key in _keys(count // _PER_KEY)
    ]


def _strings(count: int) -> list[Any]:
    return flat((key, 1) for key in _keys(count))


def _entries(count: int) -> list[Command]:
    return [("XADD", "a", name, "field", 1) for name in _ids(count)]


def _long_member(count: int) -> list[bytes]:
    return [bytes(count * _MEMBER_BYTES)]


def _places(count: int) -> list[Any]:
    return flat((number / count, number % 100 / 100, number) for number in range(count))


_STRINGS: Final = _one("MSET", _strings)
_HASH: Final = _one("HSET", "a", _pairs)
_LIST: Final = _one("RPUSH", "a", range)
_SETS: Final = _one("SADD", "a", range), _one("SADD", "b", lambda count: range(count // 2, count * 3 // 2))
_ZSETS: Final = _one("ZADD", "a", _pairs), _one("ZADD", "b", lambda count: _pairs(count // 2))
_GEO: Final = _one("GEOADD", "a", _places)
_GROUP: Final = _entries, _one("XGROUP", "CREATE", "a", "group", 0)
_READ: Final = _one("XREADGROUP", "GROUP", "group", "reader", "STREAMS", "a", ">")
_PENDING: Final = (*_GROUP, _READ)
_FIELDS: Final = "FIELDS", _count, range
_HEXPIRE: Final = _one("HEXPIRE", "a", 3600, *_FIELDS)
_SET, _ZSET = _SETS[:1], _ZSETS[:1]

CASES: Final[dict[str, Case]] = {
    "MSET": Case((), _STRINGS),
    "MSETNX": Case((), _one("MSETNX", _strings)),
    "MSETEX": Case((), _one("MSETEX", _count, _strings, "EX", 3600)),
    "MGET": Case((_STRINGS,), _one("MGET", _keys)),
    "DEL": Case((_STRINGS,), _one("DEL", _keys)),
    "KEYS": Case((_STRINGS,), _one("KEYS", "*")),
    "BITOP": Case((_STRINGS,), _one("BITOP", "OR", "c", _keys)),
    "BITFIELD": Case(
        (), _one("BITFIELD", "a", lambda count: flat(("SET", "u8", f"#{at}", 1) for at in range(count)))
    ),
    "PFADD": Case((), _one("PFADD", "a", range)),
    "SET-each": Case((), lambda count: [("SET", key, 1) for key in _keys(count)]),
    "EVAL": Case(
        (),
        _one("EVAL", "for n = 1, ARGV[1] do redis.call('SADD', KEYS[n % 2 + 1], n) end", 2, "a", "b", _count),
    ),
    "EVAL-publish": Case(
        (),
        _one(
            "EVAL",
            "for n = 1, math.min(ARGV[1] / 10, 10000) do redis.call('PUBLISH', 'news', n) end",
            *(1, "a", _count),
        ),
    ),
    "HSET": Case((), _HASH),
    "HSET-bytes": Case((), _one("HSET", "a", _long_member, 1)),
    "HSETEX": Case((), _one("HSETEX", "a", "EX", 3600, "FIELDS", _count, _pairs)),
    "HMGET": Case((_HASH,), _one("HMGET", "a", range)),
    "HGETALL": Case((_HASH,), _one("HGETALL", "a")),
    "HRANDFIELD": Case((_HASH,), _one("HRANDFIELD", "a", lambda count: [count // 2])),
    "HDEL": Case((_HASH,), _one("HDEL", "a", range)),
    "HGETDEL": Case((_HASH,), _one("HGETDEL", "a", *_FIELDS)),
    "HGETEX": Case((_HASH,), _one("HGETEX", "a", "EX", 3600, *_FIELDS)),
    "HEXPIRE": Case((_HASH,), _HEXPIRE),
    "HEXPIRE-past": Case((_HASH,), _one("HEXPIRE", "a", 0, *_FIELDS)),
    "HPERSIST": Case((_HASH, _HEXPIRE), _one("HPERSIST", "a", *_FIELDS)),
    "RPUSH": Case((), _LIST),
    "LPUSH": Case((), _one("LPUSH", "a", range)),
    "LRANGE": Case((_LIST,), _one("LRANGE", "a", 0, -1)),
    "LPOP": Case((_LIST,), _one("LPOP", "a", lambda count: [count - 1])),
    "LTRIM": Case((_LIST,), _one("LTRIM", "a", 5, 10)),
    "LREM": Case((_one("RPUSH", "a", lambda count: [0, 1] * (count // 2)),), _one("LREM", "a", 0, 1)),
    "LINSERT-each": Case((_LIST,), lambda count: [("LINSERT", "a", "AFTER", 0, 1)] * (count // _PER_KEY)),
    "SORT": Case((_LIST,), _one("SORT", "a", "DESC", "STORE", "b")),
    "SORT-BY": Case((_LIST, _STRINGS), _one("SORT", "a", "BY", "key:*", "STORE", "b")),
    "SADD": Case((), _SETS[0]),
    "SADD-each": Case((), lambda count: [("SADD", "a", number) for number in range(count)]),
    "SADD-bytes": Case((), _one("SADD", "a", _long_member)),
    "SMISMEMBER": Case(_SET, _one("SMISMEMBER", "a", range)),
    "SREM": Case(_SET, _one("SREM", "a", range)),
    "SPOP": Case(_SET, _one("SPOP", "a", lambda count: [count // 2])),
    "SRANDMEMBER": Case(_SET, _one("SRANDMEMBER", "a", lambda count: [count // 2])),
    "SUNIONSTORE": Case(_SETS, _one("SUNIONSTORE", "c", "a", "b")),
    "SINTERSTORE": Case(_SETS, _one("SINTERSTORE", "c", "a", "b")),
    "SDIFFSTORE": Case(_SETS, _one("SDIFFSTORE", "c", "a", "b")),
    "SUNIONSTORE-keys": Case((_many("SADD"),), _one("SUNIONSTORE", "c", lambda count: _many_keys(count)[1:])),
    "SDIFFSTORE-keys": Case(
        (*_SET, _many("SADD")), _one("SDIFFSTORE", "c", "a", lambda count: _many_keys(count)[1:])
    ),
    "COPY": Case(_SET, _one("COPY", "a", "b")),
    "RENAME": Case(_ZSET, _one("RENAME", "a", "b")),
    "ZADD": Case((), _ZSETS[0]),
    "ZADD-ties": Case((), _one("ZADD", "a", lambda count: flat((0, number) for number in range(count)))),
    "ZADD-bytes": Case((), _one("ZADD", "a", 1, _long_member)),
    "ZSCAN": Case(_ZSET, _one("ZSCAN", "a", 0, "COUNT", _count)),
    "ZRANGE": Case(_ZSET, _one("ZRANGE", "a", 0, -1, "WITHSCORES")),
    "ZRANDMEMBER": Case(_ZSET, _one("ZRANDMEMBER", "a", lambda count: [count // 2])),
    "ZREM": Case(_ZSET, _one("ZREM", "a", range)),
    "ZPOPMIN": Case(_ZSET, _one("ZPOPMIN", "a", lambda count: [count - 1])),
    "ZREMRANGEBYRANK": Case(_ZSET, _one("ZREMRANGEBYRANK", "a", 1, -1)),
    "ZRANGESTORE": Case(_ZSET, _one("ZRANGESTORE", "b", "a", 0, -1)),
    "ZUNIONSTORE": Case(_ZSETS, _one("ZUNIONSTORE", "c", 2, "a", "b")),
    "ZINTERSTORE": Case(_ZSETS, _one("ZINTERSTORE", "c", 2, "a", "b")),
    "ZDIFFSTORE": Case(_ZSETS, _one("ZDIFFSTORE", "c", 2, "a", "b")),
    "ZUNIONSTORE-keys": Case((_many("ZADD", 1),), _one("ZUNIONSTORE", "c", _many_keys)),
    "ZDIFFSTORE-keys": Case(
        (*_ZSET, _many("ZADD", 1)),
        _one("ZDIFFSTORE", "c", lambda count: [count // _PER_KEY + 1, "a", *_many_keys(count)[1:]]),
    ),
    "GEOADD": Case((), _GEO),
    "GEOSEARCHSTORE": Case(
        (_GEO,), _one("GEOSEARCHSTORE", "b", "a", "FROMLONLAT", 0, 0, "BYRADIUS", 500, "km")
    ),
    "XADD-each": Case((), _entries),
    "XRANGE": Case((_entries,), _one("XRANGE", "a", "-", "+")),
    "XDEL": Case((_entries,), _one("XDEL", "a", _ids)),
    "XTRIM": Case((_entries,), _one("XTRIM", "a", "MAXLEN", 1)),
    "XREADGROUP": Case(_GROUP, _READ),
    "XACK": Case(_PENDING, _one("XACK", "a", "group", _ids)),
    "XACKDEL": Case(_PENDING, _one("XACKDEL", "a", "group", "IDS", _count, _ids)),
    "XCLAIM": Case(_PENDING, _one("XCLAIM", "a", "group", "other", 0, _ids)),
    "XAUTOCLAIM": Case(_PENDING, _one("XAUTOCLAIM", "a", "group", "other", 0, 0, "COUNT", _count)),
    "XGROUP-DELCONSUMER": Case(_PENDING, _one("XGROUP", "DELCONSUMER", "a", "group", "reader")),
    "XGROUP-DESTROY": Case(_PENDING, _one("XGROUP", "DESTROY", "a", "group")),
}
CASES.update(
    (f"{name}-full", replace(CASES[name], is_full=True))
    for name in ("MSET", "SET-each", "EVAL", "HSET", "RPUSH", "SADD-each", "ZADD", "XADD-each")
)
