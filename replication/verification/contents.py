"""Compares large collections on two instances by sending the same read commands to both.

Equal entries in shared memory do not prove equal replies: each worker builds its own index of a collection's
elements. Only ordinary commands are used, so the other instance can run any release.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any, Final

import msgpack

from shmcache.errors import NO_KEY, ResponseError
from shmcache.limits import VERIFY_PAGE_BYTES, VERIFY_PAGE_ELEMENTS_MAX

Command = tuple[Any, ...]
Execute = Callable[[Sequence[Command]], list[Any]]
"""Runs commands on one instance and returns their raw replies, with errors in their places."""
Collection = tuple[bytes, str]
"""Key and type."""
_Reads = Generator[Command, Any]
"""Yields the commands that read one collection, and receives each reply."""

_COMPARED_FIELDS: Final = {
    "STREAM": ("length", "last-generated-id", "max-deleted-entry-id", "entries-added"),
    "GROUPS": ("name", "consumers", "pending", "last-delivered-id", "entries-read"),
    "CONSUMERS": ("name", "pending"),
}
"""Of XINFO. Its other fields depend on the clock or on the configuration."""
_LAST_ID: Final = b"%d-%d" % (2**64 - 1, 2**64 - 1)


def differing(collections: Iterable[Collection], here: Execute, there: Execute) -> list[Collection]:
    """The collections for which a reply differs. Raises ShmcacheError if an instance does not answer."""
    reads = {collection: _READS[collection[1]](collection[0]) for collection in collections}
    commands = {collection: next(read) for collection, read in reads.items()}
    found = []
    while commands:
        sent, commands = commands, {}
        batch = list(sent.values())
        for (collection, command), ours, theirs in zip(sent.items(), here(batch), there(batch), strict=True):
            reply = _comparable(command, ours)
            if reply != _comparable(command, theirs):
                found.append(collection)
            elif not isinstance(ours, Exception):
                try:
                    commands[collection] = reads[collection].send(reply)
                except StopIteration:
                    continue
    return found


def _comparable(command: Command, reply: Any) -> Any:
    """A reply without the parts that may differ between equal instances."""
    if isinstance(reply, ResponseError) and (
        reply.code in ("WRONGTYPE", "NOGROUP") or reply.reason == NO_KEY
    ):
        # The key has changed since it was listed.
        return reply.code
    if isinstance(reply, Exception):
        raise reply
    match command:
        case ("XINFO", "STREAM", *_):
            return _fields(reply, "STREAM")
        case ("XINFO", subject, *_):
            return [_fields(row, subject) for row in reply]
        case ("XPENDING", *_):
            return [(entry, consumer, deliveries) for entry, consumer, _idle_ms, deliveries in reply]
    return reply


def _fields(row: Any, subject: str) -> list[Any]:
    pairs = row.items() if isinstance(row, dict) else zip(row[::2], row[1::2], strict=True)
    named = {name.decode() if isinstance(name, bytes) else name: value for name, value in pairs}
    return [named.get(name) for name in _COMPARED_FIELDS[subject]]


def _next_count(count: int, page: Any) -> int:
    """Pages start with one element, which may be 512 MB, and grow while they are small."""
    fitting = count * VERIFY_PAGE_BYTES // len(msgpack.packb(page))
    return max(1, min(8 * count, fitting, VERIFY_PAGE_ELEMENTS_MAX))


def _scan(key: bytes, length: str, scan: str) -> _Reads:
    yield length, key
    cursor, count = 0, 1
    while True:
        cursor, page = yield scan, key, cursor, "COUNT", count
        if scan == "HSCAN" and page:
            yield "HPEXPIRETIME", key, "FIELDS", len(page) // 2, *page[::2]
        if not int(cursor):
            return
        count = _next_count(count, page)


def _ranks(key: bytes, length: str, read: str, *options: str) -> _Reads:
    total = yield length, key
    start, count = 0, 1
    while start < total:
        page = yield read, key, start, start + count - 1, *options
        start, count = start + count, _next_count(count, page)


def _ids(command: Callable[[bytes, int], Command]) -> _Reads:
    """Page through rows that begin with a stream id."""
    start, count = b"-", 1
    while len(page := (yield command(start, count))) == count and page[-1][0] != _LAST_ID:
        start, count = b"(" + page[-1][0], _next_count(count, page)


def _group(key: bytes, group: bytes) -> _Reads:
    yield "XINFO", "CONSUMERS", key, group
    yield from _ids(lambda start, count: ("XPENDING", key, group, start, "+", count))


def _stream(key: bytes) -> _Reads:
    yield "XINFO", "STREAM", key
    yield from _ids(lambda start, count: ("XRANGE", key, start, "+", "COUNT", count))
    for group, *_ in (yield "XINFO", "GROUPS", key):
        yield from _group(key, group)


_READS: Final[dict[str, Callable[[bytes], _Reads]]] = {
    "hash": lambda key: _scan(key, "HLEN", "HSCAN"),
    "set": lambda key: _scan(key, "SCARD", "SSCAN"),
    "zset": lambda key: _ranks(key, "ZCARD", "ZRANGE", "WITHSCORES"),
    "list": lambda key: _ranks(key, "LLEN", "LRANGE"),
    "stream": _stream,
}
