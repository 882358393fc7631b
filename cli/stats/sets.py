"""The figures of a sharded cluster: a row for each set, read from its primary, and their total."""

import time
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from ..connection import router_shards
from ..sets import Sets, naming_set
from .figures import rate, total


class _Reading(NamedTuple):
    primary: str
    clock: float
    shards: list[dict[str, Any]]


def with_sets(readings: Iterable[dict[str, Any]], sets: Sets) -> Iterator[dict[str, Any]]:
    """Add `sets` and `cluster_total` to the readings of the given node. Raises ShmcacheError."""
    before = {name: _read(sets, name) for name in sets.names}
    for found in readings:
        after = {name: _read(sets, name) for name in sets.names}
        rows = [_row(name, before[name], after[name]) for name in sets.names]
        whole = total([shard for reading in after.values() for shard in reading.shards]) | {
            "ops_per_s": round(sum(row["ops_per_s"] for row in rows), 1),
            "clients": sum(row["clients"] for row in rows),
        }
        yield found | {"sets": rows, "cluster_total": whole}
        before = after


def _read(sets: Sets, name: str) -> _Reading:
    primary = sets.primary(name)
    node = primary.node
    with naming_set(name, node.name):
        addresses = router_shards(node.endpoint, primary.topology)
        shards = [node.channel.call(one.endpoint, "stats", slot=one.slot) for one in addresses]
    return _Reading(node.name, time.monotonic(), shards)


def _row(name: str, before: _Reading, after: _Reading) -> dict[str, Any]:
    # The counters of two nodes give no rate.
    pairs = zip(before.shards, after.shards, strict=False) if before.primary == after.primary else ()
    ops_per_s = round(sum(rate(old, new, after.clock - before.clock) for old, new in pairs), 1)
    about = {"set": name, "primary": after.primary, "shard_count": len(after.shards), "ops_per_s": ops_per_s}
    return about | total(after.shards)
