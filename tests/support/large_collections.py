"""Commands that fill and measure a large collection of each type."""

from collections.abc import Iterable
from typing import Any

TYPES = ("hash", "set", "zset", "list", "stream")
LENGTH = {"hash": "HLEN", "set": "SCARD", "zset": "ZCARD", "list": "LLEN", "stream": "XLEN"}


def additions(kind: str, key: str, numbers: Iterable[int], size: int) -> list[list[Any]]:
    """The commands that add one element of `size` bytes for each number."""
    elements = [b"%0*d" % (size, number) for number in numbers]
    match kind:
        case "hash":
            return [["HSET", key, *(word for value in elements for word in (value[-8:], value))]]
        case "set":
            return [["SADD", key, *elements]]
        case "zset":
            return [["ZADD", key, *(word for member in elements for word in (1, member))]]
        case "list":
            return [["RPUSH", key, *elements]]
    return [["XADD", key, "*", "f", value] for value in elements]
