"""Compares all keys of the source with the target while the source takes writes.

A page of keys is read from the source, and from the target once that has the same offset. A key that differs
may have changed while the page was read, so it is read again in one transaction with the offset.
"""

import contextlib
import math
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from shmcache._engine import DATABASE_PREFIXES, CommandError, read_dump
from shmcache.limits import (
    CUTOVER_DUMP_BYTES_MAX,
    IMPORT_BATCH_BYTES,
    IMPORT_BATCH_COMMANDS,
    IMPORT_NAMED_KEYS_MAX,
)

from ..moving.loading import ImportFailed
from ..moving.rdb import RdbKey
from ..moving.reading import private_engine
from ..moving.records import grouped
from ..moving.redis_node import LENGTH_COMMANDS, Node, Words
from .follower import Follower, Stream
from .rewriting import key_text, loading
from .source import Status, key_counts
from .target import Target

_SKETCH: Final = b"HYLL"
_SKETCH_MEMORY_BYTES: Final = 8 << 20
_INFO: Final = ("INFO", "replication")


class Differs(ImportFailed):
    """Only a new copy can help."""


class Unsettled(Exception):
    """The source has failed over, or the target has begun a new copy."""


class Value(NamedTuple):
    """Replies to DUMP and PEXPIRETIME."""

    payload: bytes | None
    expires_ms: int


def contents(value: Value, now_ms: int) -> tuple[Any, Any]:
    """What must be equal, and what Redis does not send to its replicas. Raises CommandError."""
    if value.payload is None or 0 <= value.expires_ms <= now_ms:
        return None, None
    kind, items, about = read_dump(value.payload)
    details = None
    if kind == "hash":
        items = sorted(field for field in items if len(field) < 3 or field[2] > now_ms)
        if not items:
            return None, None
    elif kind == "set":
        items = sorted(items)
    elif kind == "zset":
        items = {member: float(score) for member, score in items}
    elif about is not None:
        groups = sorted(about.pop("groups"), key=lambda group: group["name"])
        pending = [(one["name"], one["last_id"], [row[:2] for row in one["pending"]]) for one in groups]
        items = items, about, pending
        details = [
            (one["entries_read"], sorted(row[0] for row in one["consumers"]), one["pending"])
            for one in groups
        ]
    return (kind, value.expires_ms, items), details


def _is_rounded(score: float, other: float) -> bool:
    """Whole numbers, such as timestamps, are exact."""
    is_whole = score.is_integer() and other.is_integer()
    return score == other or (not is_whole and math.isclose(score, other, rel_tol=1e-12))


def are_equivalent(one: Any, other: Any) -> bool:
    """Of `contents`. The same commands may round a score, or encode a HyperLogLog, in another way."""
    if one == other or None in (one, other) or one[:2] != other[:2]:
        return bool(one == other)
    kind, ours, theirs = one[0], one[2], other[2]
    if kind == "zset":
        return ours.keys() == theirs.keys() and all(_is_rounded(ours[name], theirs[name]) for name in ours)
    if kind == "string" and ours[:4] == theirs[:4] == _SKETCH:
        with private_engine(_SKETCH_MEMORY_BYTES) as (owner, _), contextlib.suppress(CommandError):
            owner.command("MSET", "ours", ours, "theirs", theirs)
            pairs = (("ours", "ours"), ("theirs", "theirs"), ("ours", "theirs"))
            return len({owner.command("PFCOUNT", *pair) for pair in pairs}) == 1
    return False


class Comparison:
    """Raises Differs, Unsettled, and what the follower does."""

    def __init__(self, follower: Follower, target: Target) -> None:
        self._follower, self._target = follower, target
        self.keys = self.total = 0
        self._differing: list[str] = []

    def run(self, nodes: list[Node]) -> None:
        """`nodes`: the primary of each of the follower's streams."""
        statuses = [Status.of(node) for node in nodes]
        self.total = sum(key_counts(status.info).total() for status in statuses)
        for stream, node, status in zip(self._follower.streams, nodes, statuses, strict=True):
            for database in key_counts(status.info):
                for keys in self._pages(stream, node, database):
                    self._compare(stream, node, database, keys)
                    self._follower.step(may_wait=False)
        if self._differing:
            raise _differs(", ".join(self._differing))
        self.compare_counts([Status.of(node) for node in nodes])

    def compare_counts(self, statuses: list[Status], until: float = float("inf")) -> int:
        """Apply the streams up to these moments. Returns the number of keys."""
        copies = self._follower.copies
        for stream, status in zip(self._follower.streams, statuses, strict=True):
            if not self._follower.reach(stream, status, until) or self._follower.copies != copies:
                raise Unsettled
        theirs, ours = sum((key_counts(one.info) for one in statuses), Counter()), self._target.key_counts()
        for database in sorted(theirs.keys() | ours.keys()):
            if theirs[database] != ours[database]:
                raise _differs(
                    f"database {database} has {ours[database]:,} keys instead of {theirs[database]:,}"
                )
        return theirs.total()

    def _pages(self, stream: Stream, node: Node, database: int) -> Iterator[list[bytes]]:
        cursor = b"0"
        while True:
            cursor, keys = _ask(node, database, [("SCAN", cursor, "COUNT", IMPORT_BATCH_COMMANDS)])[0]
            usages, sizes = _ask(node, database, [("MEMORY", "USAGE", key) for key in keys]), []
            for key, usage in zip(keys, usages, strict=True):
                if (usage or 0) > CUTOVER_DUMP_BYTES_MAX:
                    self._compare_length(stream, node, database, key)
                else:
                    sizes.append((key, usage))
            yield from grouped(sizes, IMPORT_BATCH_BYTES)
            if cursor == b"0":
                return

    def _compare(self, stream: Stream, node: Node, database: int, keys: list[bytes]) -> None:
        *replies, clock, info = _ask(
            node, database, [*(one for key in keys for one in _reads(key)), ("TIME",), _INFO]
        )
        theirs = map(Value, replies[::2], replies[1::2])
        ours, now_ms = self._read(stream, info, database, keys), _ms(clock)
        pairs = zip(keys, theirs, ours, strict=True)
        changed = [key for key, their, our in pairs if contents(their, now_ms) != contents(our, now_ms)]
        blocks: list[Words] = []
        for key in changed:
            blocks += [("MULTI",), *_reads(key), ("TIME",), _INFO, ("EXEC",)]
        for key, exact in zip(changed, _ask(node, database, blocks)[5::6], strict=True):
            payload, expires_ms, clock, info = map(node.checked, exact)
            self._settle(
                database,
                key,
                Value(payload, expires_ms),
                self._read(stream, info, database, [key])[0],
                _ms(clock),
            )
        self.keys += len(keys)

    def _compare_length(self, stream: Stream, node: Node, database: int, key: bytes) -> None:
        """DUMP of this key would block the source for seconds, and might not fit into a reply."""
        self.keys += 1
        length = LENGTH_COMMANDS.get(_ask(node, database, [("TYPE", key)])[0], b"EXISTS")
        reads = [(length, key), (b"PEXPIRETIME", key)]
        *theirs, info = _ask(node, database, [("MULTI",), *reads, _INFO, ("EXEC",)])[-1]
        if not self._follower.reach(stream, Status.parse(node.checked(info))):
            raise Unsettled
        # It may have expired, or have been replaced by another type.
        if isinstance(theirs[0], int) and theirs[1] != -2:
            stored = [[name, DATABASE_PREFIXES[database] + key] for name, _ in reads]
            ours = self._target.read(stored)
            if theirs != [ours[tuple(command)] for command in stored]:
                self._differing.append(key_text(key, database))

    def _settle(self, database: int, key: bytes, their: Value, our: Value, now_ms: int) -> None:
        (wanted, wanted_details), (found, found_details) = contents(their, now_ms), contents(our, now_ms)
        if not are_equivalent(wanted, found):
            self._differing.append(key_text(key, database))
            if len(self._differing) >= IMPORT_NAMED_KEYS_MAX:
                raise _differs(", ".join(self._differing) + ", and perhaps more")
        elif (wanted, wanted_details) != (found, found_details):
            value = wanted[2] if wanted[0] == "string" else their.payload
            for command in loading(RdbKey(database, key, wanted[0], value, max(0, their.expires_ms))):
                self._target.add([command])

    def _read(self, stream: Stream, info: bytes, database: int, keys: list[bytes]) -> list[Value]:
        """From the target, at the offset in this INFO."""
        if not self._follower.reach(stream, Status.parse(info)):
            raise Unsettled
        names = [DATABASE_PREFIXES[database] + key for key in keys]
        found = self._target.read([list(command) for name in names for command in _reads(name)])
        return [Value(*(found[command] for command in _reads(name))) for name in names]


def _reads(key: bytes) -> tuple[tuple[bytes, bytes], ...]:
    return (b"DUMP", key), (b"PEXPIRETIME", key)


def _ask(node: Node, database: int, commands: list[Words]) -> list[Any]:
    return list(map(node.checked, node.pipeline([("SELECT", database), *commands])))[1:] if commands else []


def _ms(clock: list[bytes]) -> int:
    return int(clock[0]) * 1000 + int(clock[1]) // 1000


def _differs(what: str) -> Differs:
    return Differs(f"the target differs from the source: {what}. Repeat the import, which makes a new copy")
