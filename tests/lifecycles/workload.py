"""Seeded random writes on small and large values of every type, and the state that they leave."""

import contextlib
import random
from collections.abc import Callable, Iterator

from tests.support.command_forms import ALL_KEYS, KEYS, command, valid_command
from tests.support.stories import DATABASES, Client, script

BULK_KEYS = 3000
"""Enough for several slices of a full sync, and for the index to grow."""
TTL_TOLERANCE_S = 300
"""A relative TTL reaches the two servers at different moments. The TTLs in use are 1,000 s apart or more."""
SIZE = 0, "(DBSIZE)"
"""In a `state`: the number of keys in database 0."""

_KINDS = "slhuzx"
"""Of `command_forms.KEYS`: strings, lists, hashes, sets, sorted sets, streams."""
_BEYOND_A_SLOT = {"FLUSHALL", "FLUSHDB", "SWAPDB", "MOVE", "DB", "KEYS", "DBSIZE", "SORT", "SORT_RO"}
_READS = {
    "+string": lambda key: [["STRLEN", key], ["GET", key]],
    "+list": lambda key: [["LLEN", key], ["LRANGE", key, "0", "-1"]],
    "+hash": lambda key: [["HLEN", key], ["HGETALL", key]],
    "+set": lambda key: [["SCARD", key], ["SMEMBERS", key]],
    "+zset": lambda key: [["ZCARD", key], ["ZRANGE", key, "0", "-1", "WITHSCORES"]],
    "+stream": lambda key: [["XLEN", key], ["XRANGE", key, "-", "+"], ["XINFO", "GROUPS", key]],
    "+none": lambda key: [["EXISTS", key], ["EXISTS", key]],
}


def _small(pick: random.Random, draw: Callable) -> list[str]:
    """Any command but SORT ... BY, whose ties have no defined order, and LCS, which takes quadratic time."""
    while True:
        words = draw(pick)
        if words[0] != "LCS" and (words[0] != "SORT" or "BY" not in words):
            return words


def large(pick: random.Random, kind: str, key: str) -> list[list[str]]:
    """Commands that take a value beyond the limits of the options, by many elements or by long ones."""
    mark, start = f"{pick.randrange(1000)}", pick.randrange(300)
    count, padding = pick.choice([(3, 100), (3, 700), (200, 0), (600, 0)])
    names = [f"{key}:{start + n}" + "." * padding for n in range(count)]
    match kind:
        case "s":
            return [["SET", key, mark * pick.choice([100, 3000, 30_000])]]
        case "l":
            return [[pick.choice(["LPUSH", "RPUSH"]), key, *names]]
        case "h":
            return [["HSET", key, *(word for name in names for word in (name, mark))]]
        case "u":
            return [["SADD", key, *names]]
        case "z":
            return [["ZADD", key, *(word for name in names for word in (str(pick.randrange(50)), name))]]
    return [["XADD", key, f"{start + n + 6}-1", "f", name] for n, name in enumerate(names[:120])]


def _shrink(pick: random.Random, kind: str, key: str) -> list[str]:
    names = [f"{key}:{n}" for n in pick.sample(range(900), 300)]
    cut = str(pick.choice([1, 5, 150]))
    return {
        "s": ["SETRANGE", key, cut, "patched"],
        "l": ["LTRIM", key, cut, "-2"],
        "h": ["HDEL", key, *names],
        "u": ["SREM", key, *names],
        "z": ["ZREMRANGEBYRANK", key, "0", cut],
        "x": ["XTRIM", key, "MAXLEN", cut],
    }[kind]


def _patch(pick: random.Random, key: str) -> list[str]:
    near, far = str(pick.randrange(2000)), str(pick.randrange(40_000))
    return pick.choice(
        [
            ["SETBIT", key, far, "1"],
            ["SETRANGE", key, near, far],
            ["APPEND", key, far],
            ["BITFIELD", key, "INCRBY", "u7", near, "5", "INCRBY", "u7", far, "5"],
            ["EXPIREAT", key, str(4_000_000_000 + 1000 * int(near))],
        ]
    )


def _commands(pick: random.Random, draw: Callable) -> list[list[str]]:
    kind = pick.choice(_KINDS)
    keys = pick.sample(KEYS[kind], pick.randint(1, 4))
    match pick.choices(["small", "create", "grow", "shrink", "bulk", "patch"], [10, 4, 2, 2, 1, 2])[0]:
        case "patch":
            return [_patch(pick, key) for key in pick.choices(KEYS["s"], k=6)]
        case "small":
            return [_small(pick, draw) for _ in range(pick.randint(1, 8))]
        case "create":
            return [["DEL", *keys], *(words for key in keys for words in large(pick, kind, key))]
        case "grow":
            return large(pick, kind, keys[0])
        case "shrink":
            return [_shrink(pick, kind, key) for key in keys]
    return [bulk(pick, pick.choice(["MSET", "DEL"]), BULK_KEYS // 10)]


def bulk(pick: random.Random, name: str, count: int) -> list[str]:
    """MSET or DEL of many plain keys."""
    keys = [f"bulk:{n}" for n in pick.sample(range(BULK_KEYS), count)]
    value = [str(pick.randrange(1000))] * (name == "MSET")
    return [name, *(word for key in keys for word in (key, *value))]


def packets(pick: random.Random, count: int, draw: Callable = command) -> Iterator[list[list[str]]]:
    """Pipelines, transactions and scripts, each in a database of its choice."""
    for _ in range(count):
        commands = _commands(pick, draw)
        match pick.choice(["pipeline", "transaction", "script"]):
            case "transaction":
                commands = [["MULTI"], *commands, ["EXEC"]]
            case "script":
                commands = [script(pick, commands)]
        yield [["SELECT", str(pick.choice([0, 0, pick.randrange(DATABASES)]))], *commands]


def slot_packet(pick: random.Random, tag: str) -> list[list[str]]:
    """A pipeline, transaction or script for Redis Cluster: each command has keys, all with this hash tag."""

    def draw(pick: random.Random) -> list[str]:
        words = valid_command(pick)
        return words if _BEYOND_A_SLOT.isdisjoint(words) else draw(pick)

    commands = [
        [f"{{{tag}}}{word}" if word in ALL_KEYS or word.startswith("bulk:") else word for word in words]
        for words in _commands(pick, draw)
    ]
    match pick.choice(["pipeline", "transaction", "script"]):
        case "transaction":
            return [["MULTI"], *commands, ["EXEC"]]
        case "script":
            name, text, *_, body = script(pick, commands)
            return [[name, text, "1", tag, body]]
    return commands


def _comparable(kind: str, replies: list) -> tuple:
    """A key's size and contents, without what Redis leaves open: the order in sets, the digits of scores."""
    size, value, *groups = replies
    if not isinstance(value, list):
        return size, value
    items = value[1:]
    match kind:
        case "+set":
            items = sorted(items)
        case "+hash":
            items = sorted(zip(items[::2], items[1::2], strict=True))
        case "+zset":
            items = list(zip(items[::2], (f"{float(score):.9g}" for score in items[1::2]), strict=True))
        case "+stream":
            # Name, pending entries and last delivered id.
            items += groups[0][1:]
    return size, items


def state(client: Client, databases: int = DATABASES, pattern: str = "*") -> dict[tuple[int, str], tuple]:
    """(database, key) -> (expiry time, type, size, contents), all read through commands."""
    found = {}
    for database in range(databases):
        _, (_, *keys), size = client.ask(["SELECT", str(database)], ["KEYS", pattern], ["DBSIZE"])
        names = [key.decode() for key in keys]
        found[database, "(DBSIZE)"] = -1, size
        for start in range(0, len(names), 500):
            some = names[start : start + 500]
            about = client.ask(*(words for name in some for words in (["TYPE", name], ["EXPIRETIME", name])))
            reads = [_READS[kind](name) for name, kind in zip(some, about[::2], strict=True)]
            replies = iter(client.ask(*(words for each in reads for words in each)))
            for name, kind, expiry, each in zip(some, about[::2], about[1::2], reads, strict=True):
                found[database, name] = expiry, kind, *_comparable(kind, [next(replies) for _ in each])
    return found


def cluster_state(ports: list[int], pattern: str = "*") -> dict[tuple[int, str], tuple]:
    """The `state` of a Redis Cluster, from one node of each replica set. No key may be in two sets."""
    found = {}
    for port in ports:
        with contextlib.closing(Client(port)) as client:
            client.ask(["READONLY"])
            part = state(client, 1, pattern)
        size = part.pop(SIZE)[1] + found.pop(SIZE, (-1, 0))[1]
        assert found.keys().isdisjoint(part), f"in two sets: {sorted(found.keys() & part.keys())[:5]}"
        found |= part | {SIZE: (-1, size)}
    return found


def differences(expected: dict, found: dict) -> list[str]:
    """A line for each key that differs."""
    lines = []
    for key in sorted(expected.keys() | found.keys()):
        want, have = expected.get(key), found.get(key)
        if not want or not have or want[1:] != have[1:] or abs(want[0] - have[0]) > TTL_TOLERANCE_S:
            lines.append(f"{key}: expected {str(want)[:200]}, found {str(have)[:200]}")
    return lines
