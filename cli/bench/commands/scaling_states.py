"""The groups of `shmcache bench scaling`. Each grows one thing in the server, and keeps the others small."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from .scaling_cases import CASES, Case, Command, flat
from .scaling_commands import COMMAND_CASES

BASE: Final = 200
"""Elements of each collection that does not grow. They are too many for the compact form."""
_OTHER_KEYS: Final = 16
"""Of each type, so that most shards have one."""
_STRING_BYTES: Final = 20
"""For each element."""


def _collections(suffix: str, count: int) -> Iterator[Command]:
    members = [f"m{number}" for number in range(count)]
    yield "HSET", f"hash{suffix}", *flat((member, 1) for member in members)
    yield "RPUSH", f"list{suffix}", *range(count)
    yield "SADD", f"set{suffix}", *members
    yield "ZADD", f"zset{suffix}", *flat(enumerate(members))
    yield from (("XADD", f"stream{suffix}", f"{number + 1}-1", "field", 1) for number in range(count))


def _named_keys(count: int) -> Iterator[Command]:
    """The keys that `scaling_commands.py` names."""
    members = [f"m{number}" for number in range(count)]
    yield from _collections("", count)
    yield "SADD", "set:b", *members
    yield "ZADD", "zset:b", *flat(enumerate(members))
    yield "SADD", "tiny", "m1", "m2", "absent"
    yield "ZADD", "ztiny", 1, "m1", 2, "m2", 3, "absent"
    yield "ZADD", "ties", *flat((0, member) for member in members)
    yield "HSETEX", "expiring", "EX", 36_000, "FIELDS", count, *flat((member, 1) for member in members)
    yield "GEOADD", "geo", *flat((at % 250 / 10, at // 250 / 100, one) for at, one in enumerate(members))
    yield "PFADD", "sketch", *members
    yield "MSET", "string", b"x" * (count * _STRING_BYTES), "word", "value", "number", 1
    yield "MSET", *flat((f"rank:{number}", -number) for number in range(count))
    yield "XGROUP", "CREATE", "stream", "group", 0
    yield "XREADGROUP", "GROUP", "group", "me", "COUNT", 10, "STREAMS", "stream", ">"


def _others(count: int) -> Iterator[Command]:
    for number in range(_OTHER_KEYS):
        yield from _collections(f":other:{number}", count // _OTHER_KEYS)


def _keys(count: int) -> Iterator[Command]:
    for number in range(0, count, 4):
        yield "MSET", f"key:{number}", 1, f"key:{number + 1}", 1
        yield "SET", f"key:{number + 2}", 1, "EX", 36_000
        yield "HSET", f"key:{number + 3}", "field", 1


def _pending(count: int) -> Iterator[Command]:
    yield from (("XADD", "stream", f"{BASE + number + 1}-1", "field", 1) for number in range(count))
    yield "XREADGROUP", "GROUP", "group", "other", "STREAMS", "stream", ">"


def _consumers(count: int) -> Iterator[Command]:
    return (("XGROUP", "CREATECONSUMER", "stream", "group", f"other:{number}") for number in range(count))


def bystander(number: int) -> list[Command]:
    """What one of the other connections sends. It is then idle, subscribed, watching, tracking or blocked."""
    name = f"bystander:{number}"
    kinds: list[list[Command]] = [
        [("PING",)],
        [("SUBSCRIBE", name)],
        [("WATCH", name)],
        [("CLIENT", "TRACKING", "ON"), ("GET", name)],
        [("PING",), ("BLPOP", name, 0)],
    ]
    return kinds[number % len(kinds)]


@dataclass(frozen=True, slots=True)
class Group:
    cases: dict[str, Case]
    adds: Callable[[int], Iterator[Command]] = lambda _: iter(())
    divisor: int = 1
    """It grows to `--elements` divided by this."""
    grows_named_keys: bool = False
    has_named_keys: bool = True
    has_bystanders: bool = False

    def elements(self, size: int) -> int:
        """The number that the cases get."""
        return size if self.grows_named_keys else BASE

    def fill(self, size: int) -> list[Command]:
        named = _named_keys(self.elements(size)) if self.has_named_keys else ()
        return [("FLUSHALL",), *named, *self.adds(size)]


_WITH_KEYS: Final = {name: case for name, case in COMMAND_CASES.items() if case.has_keys}
_OF_STREAM: Final = {name: case for name, case in _WITH_KEYS.items() if "stream" in name.rpartition("=>")[2]}

GROUPS: Final = {
    "arguments": Group(CASES, grows_named_keys=True, has_named_keys=False),
    "elements": Group(_WITH_KEYS, grows_named_keys=True),
    "others": Group(COMMAND_CASES, _others),
    "keys": Group(COMMAND_CASES, _keys),
    "pending": Group(_OF_STREAM, _pending),
    "consumers": Group(_OF_STREAM, _consumers, divisor=10),
    "connections": Group(COMMAND_CASES, divisor=10, has_bystanders=True),
}
