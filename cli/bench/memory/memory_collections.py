"""The memory that ordinary collections use, against Redis."""

import contextlib
import itertools
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from shmcache.config.collection_options import CollectionsConfig
from shmcache.protocol.wire.codec import encode_commands

from ..common.launcher import PeerMissing
from ..common.peers import redis_server
from ..common.region import engine, key_of
from ..common.results import Row, missing

_Words = tuple[bytes | str | int, ...]


@dataclass(frozen=True, slots=True)
class _Shape:
    title: str
    elements: int
    command: str
    arguments: _Words
    """Those after the key."""
    target: str = ""

    def commands(self, number: int) -> list[_Words]:
        repeats = self.elements if self.command == "XADD" else 1
        return [(self.command, key_of(number), *self.arguments)] * repeats


def _texts(count: int, size: int) -> _Words:
    return tuple((b"%d" % number).ljust(size, b"x") for number in range(count))


def _pairs(names: Iterable[bytes | int], values: _Words) -> _Words:
    return tuple(itertools.chain.from_iterable(zip(names, values, strict=False)))


def _fields(*values: bytes | str | int) -> _Words:
    return _pairs((b"field%d" % number for number in itertools.count()), values)


def _target(least: float) -> str:
    return f">= {least}x" if least else ""


def _shapes() -> Iterator[_Shape]:
    profile = _fields(*_texts(9, 12), *_texts(1, 300))
    yield _Shape("hash of 10 fields, one of 300 bytes", 10, "HSET", profile, _target(1.25))
    for count, size, least in ((10, 12, 0), (20, 90, 0), (20, 400, 0), (1000, 12, 1.43), (1000, 100, 1.05)):
        fields = _fields(*_texts(count, size))
        yield _Shape(f"hash of {count:,} x {size} bytes", count, "HSET", fields, _target(least))
    expiring = ("EX", 86_400, "FIELDS", 10, *_fields(*_texts(10, 12)))
    yield _Shape("hash of 10 x 12 bytes with field TTLs", 10, "HSETEX", expiring, _target(0.8))
    for count, size, least in ((20, 12, 0), (1000, 12, 0.91), (1000, 300, 0.91)):
        yield _Shape(f"list of {count:,} x {size} bytes", count, "RPUSH", _texts(count, size), _target(least))
    yield _Shape("set of 300 integers", 300, "SADD", tuple(range(100_000, 100_300)), _target(0.5))
    for count, size, least in ((20, 12, 0), (1000, 12, 1.43), (1000, 36, 1.18)):
        yield _Shape(f"set of {count:,} x {size} bytes", count, "SADD", _texts(count, size), _target(least))
    for count, size, least in ((20, 12, 0), (10, 80, 0), (1000, 12, 1.25), (1000, 36, 1.11)):
        scored = _pairs(itertools.count(1_700_000_000), _texts(count, size))
        yield _Shape(f"sorted set of {count:,} x {size} bytes", count, "ZADD", scored, _target(least))
    for size, least in ((12, 1.18), (300, 0.91)):
        entry = ("*", *_fields(*_texts(1, size)))
        yield _Shape(f"stream of 500 x {size} bytes", 500, "XADD", entry, _target(least))


def _per_key(
    shape: _Shape, keys: int, write: Callable[[list[_Words]], object], used: Callable[[], int]
) -> float:
    # The first key also pays for buffers and statistics.
    write(shape.commands(keys))
    before = used()
    for number in range(keys):
        write(shape.commands(number))
    return (used() - before) / keys


def _own_bytes(shape: _Shape, keys: int) -> float:
    with engine(1 << 30) as (owner, _, _):
        owner.configure(**CollectionsConfig().model_dump())
        return _per_key(
            shape, keys, lambda batch: owner.execute(encode_commands(batch)), lambda: owner.memory[0]
        )


def _redis_bytes(client: Any, shape: _Shape, keys: int) -> float | None:
    """None if this version lacks the command."""

    def write(batch: list[_Words]) -> None:
        pipeline = client.pipeline(transaction=False)
        for command in batch:
            pipeline.execute_command(*command)
        pipeline.execute()

    if not client.command_list(pattern=shape.command):
        return None
    client.flushall()
    return _per_key(shape, keys, write, lambda: client.info("memory")["used_memory"])


def rows(elements: int) -> Iterator[Row]:
    """Writes about so many elements of each shape, and skips the shapes that have more in one key."""
    with contextlib.ExitStack() as stack:
        try:
            client = stack.enter_context(redis_server()).client
            peer = f"Redis {client.info('server')['redis_version']}"
        except PeerMissing as reason:
            client, peer = None, ""
            yield missing("collections", "Redis", str(reason))
        for shape in _shapes():
            if keys := elements // shape.elements:
                ours, theirs = _own_bytes(shape, keys), client and _redis_bytes(client, shape, keys)
                ratio = theirs / ours if theirs and theirs > 0 else None
                yield Row(shape.title, ours, "bytes/key", shape.target, peer, theirs, ratio)
