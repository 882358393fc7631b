"""A running Redis Cluster as one source: its primaries, one after the other."""

import hashlib
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from shmcache.limits import REDIS_DATABASES_MAX

from .loading import ImportFailed
from .records import Record
from .redis_copy import RedisSource

_OPEN_SLOT: Final = re.compile(rb"\[(\d+)-[<>]-")
"""In CLUSTER NODES: a slot that is migrating or importing."""
_ADVICE: Final = "with --one-node, the import copies only the given node"

Owners = list[tuple[int, int, str, int, bytes]]
"""First and last slot, and host, port and id of their primary."""


class RedisCluster:
    """Used like an opened `RedisSource`, and raises the same errors.

    Its `databases` count through all primaries, so that the state of an import is one number and one cursor.
    """

    def __init__(self, seed: RedisSource) -> None:
        self._seed, self.shown = seed, seed.shown
        self._primaries: list[RedisSource] = []
        self._current = seed
        self._owners: Owners = []
        self.run_id, self.keys = "", 0
        self.databases: list[int] = []
        self.unreadable: Counter[str] = Counter()

    def open(self) -> None:
        """Connect to all primaries, before anything is copied."""
        self._owners = self._read_owners()
        own_id = self._seed.call("CLUSTER", "MYID")
        for host, port, node_id in sorted({owner[2:] for owner in self._owners}):
            # The given address may be a tunnel.
            primary = self._seed if node_id == own_id else self._seed.sibling(host, port)
            first = len(self._primaries) * REDIS_DATABASES_MAX
            self._primaries.append(primary)
            if primary is not self._seed:
                primary.open()
            self.databases += [first + number for number in primary.databases]
            self.keys += primary.keys
            self.unreadable += primary.unreadable
        if slot := self._open_slot():
            raise ImportFailed(
                f"{self.shown}: slot {slot} is migrating; import when the resharding has ended"
            )
        if all(run_ids := [primary.run_id for primary in self._primaries]):
            self.run_id = hashlib.sha256(repr((run_ids, self._owners)).encode()).hexdigest()

    def _read_owners(self) -> Owners:
        found = self._seed.call("CLUSTER", "SLOTS")
        if isinstance(found, Exception) or not found:
            why = f"CLUSTER SLOTS: {found}" if found else "no slot has an owner"
            raise ImportFailed(f"{self.shown}: cannot list the cluster's primaries ({why}); {_ADVICE}")
        return sorted((first, last, *_node(primary)) for first, last, primary, *_ in found)

    def _open_slot(self) -> str:
        # Each node reports only its own migrations.
        texts = (primary.call("CLUSTER", "NODES") for primary in self._primaries)
        found = (_OPEN_SLOT.search(text) for text in texts if isinstance(text, bytes))
        return next((match[1].decode() for match in found if match), "")

    def finish(self) -> None:
        """SCAN misses keys that move to a primary that was copied before."""
        if self._open_slot() or self._read_owners() != self._owners:
            self.unreadable["set of keys whose slots changed their primary meanwhile (import again)"] = 1

    def enter(self, database: int) -> None:
        number, database = divmod(database, REDIS_DATABASES_MAX)
        self._current = self._primaries[number]
        self._current.enter(database)

    def libraries(self) -> Iterator[Record]:
        """Each once. Redis does not keep them equal among the primaries."""
        seen: dict[bytes, set[Record]] = {}
        for record in (record for primary in self._primaries for record in primary.libraries()):
            versions = seen.setdefault(record.key, set())
            if record not in versions:
                conflict = Record(record.key, "library that differs among the primaries", None, 0)
                yield conflict if versions and record.key else record
                versions.add(record)

    def scan(self, cursor: int, match: str, count: int) -> tuple[int, list[bytes]]:
        return self._current.scan(cursor, match, count)

    def records(self, keys: list[bytes]) -> Iterator[Record]:
        return self._current.records(keys)

    def close(self) -> None:
        for primary in self._primaries:
            primary.close()


def _node(described: list[Any]) -> tuple[str, int, bytes]:
    """An empty host means the host that was asked."""
    host, port, *more = described
    return (host or b"").decode(), int(port), more[0] if more else b""
