"""Records of all sets of a sharded cluster, each read from its primary."""

from collections.abc import Iterator
from typing import Any

from shmcache._engine import ANY_OTHER_DATABASE, LIBRARIES_BYTES_MAX, read_dump, read_libraries, split_dump
from shmcache.errors import Unavailable, WrongSet
from shmcache.limits import (
    EXPORT_BATCH_BYTES,
    EXPORT_SCAN_KEYS,
    EXPORT_TIMEOUT_S,
    MOVED_PAGE_BYTES,
    MOVED_PAGE_ELEMENTS,
)

from ..common.connection import open_client, router_shards
from ..common.sets import Node, Primary, Sets, naming_set
from .reading import LiveSource, SlotsMoved
from .records import LIBRARY, Record, grouped, library_records

_STRING_DUMP = b"\0"
"""The first byte of a string's DUMP payload."""


class ClusterSource:
    """Raises SetUnreachable, SetFailed: at once if a set has no primary."""

    def __init__(self, sets: Sets) -> None:
        self._sets = sets
        found = sets.read_each(lambda primary: (primary.served.mask, _key_count(primary)))
        self._slots = {name: slots for name, (slots, _) in found.items() if slots}
        self.about = f"a cluster of {len(found)} set{'s' * (len(found) != 1)}"
        self.keys = sum(keys for _, keys in found.values())

    def __iter__(self) -> Iterator[Record]:
        """A library that several sets have comes once."""
        libraries: set[Record] = set()
        for record in self._records():
            if record.type != LIBRARY:
                yield record
            elif record not in libraries:
                libraries.add(record)
                yield record

    def _records(self) -> Iterator[Record]:
        """Each set must serve the same slots throughout its turn as when the export began."""
        for name, slots in self._slots.items():
            primary = self._sets.primary(name)
            node = primary.node
            with naming_set(name, node.name):
                if primary.served.mask != slots:
                    raise SlotsMoved
                try:
                    yield from LiveSource(node.instance) if node.instance else _scanned(node)
                except WrongSet:
                    raise SlotsMoved from None
                # A former primary may have been loading its successor's data meanwhile.
                if (after := self._sets.primary(name)).term != primary.term:
                    raise Unavailable("the primary changed during the export; export again")
                if after.served != primary.served:
                    raise SlotsMoved


def _key_count(primary: Primary) -> int:
    node = primary.node
    shards = router_shards(node.endpoint, primary.topology)
    return sum(node.channel.call(node.endpoint, "stats", slot=shard.slot)["keys"] for shard in shards)


def _scanned(node: Node) -> Iterator[Record]:
    with open_client(node.url, max(node.timeout, EXPORT_TIMEOUT_S)) as client:
        yield from library_records(read_libraries(client.function_dump(), LIBRARIES_BYTES_MAX))
        for pattern in (b"*", ANY_OTHER_DATABASE + b"*"):
            cursor = None
            while cursor != 0:
                cursor, keys = client.scan(cursor or 0, pattern, EXPORT_SCAN_KEYS)
                for batch in _batches(client, keys):
                    yield from _records(client, batch)


def _ask(client: Any, commands: list[tuple[Any, ...]]) -> list[Any]:
    pipeline = client.pipeline(transaction=False)
    for command in commands:
        pipeline.execute_command(*command)
    return list(pipeline.execute())


def _batches(client: Any, keys: list[bytes]) -> Iterator[list[bytes]]:
    sizes = _ask(client, [("MEMORY", "USAGE", key) for key in keys])
    return grouped(zip(keys, sizes, strict=True), EXPORT_BATCH_BYTES)


def _records(client: Any, keys: list[bytes]) -> Iterator[Record]:
    replies = _ask(client, [(command, key) for key in keys for command in ("DUMP", "PEXPIRETIME")])
    for key, payload, expiry_ms in zip(keys, replies[::2], replies[1::2], strict=True):
        if payload is None or expiry_ms == -2:
            continue
        expires_ms = max(expiry_ms, 0)
        if payload.startswith(_STRING_DUMP):
            yield Record(key, "string", read_dump(payload)[1], expires_ms)
            continue
        pieces = split_dump(payload, MOVED_PAGE_ELEMENTS, MOVED_PAGE_BYTES)
        kind = read_dump(pieces[0])[0]
        yield from (Record(key, kind, piece, expires_ms, number > 0) for number, piece in enumerate(pieces))
