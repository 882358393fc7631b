"""The figures of a sharded cluster: a row for each set, read from its primary, and their total."""

import time
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from ..common.connection import router_shards
from ..common.sets import Primary, Sets
from .figures import rate, total


class _Reading(NamedTuple):
    primary: str
    clock: float
    shards: list[dict[str, Any]]


def with_sets(readings: Iterable[dict[str, Any]], sets: Sets) -> Iterator[dict[str, Any]]:
    """Add `sets` and `cluster_total` to the readings of the given node. Raises ShmcacheError."""
    before = sets.read_each(_read)
    for found in readings:
        after = sets.read_each(_read)
        rows = [_row(name, before.get(name, reading), reading) for name, reading in after.items()]
        whole = total([shard for reading in after.values() for shard in reading.shards]) | {
            "ops_per_s": round(sum(row["ops_per_s"] for row in rows), 1),
            "clients": sum(row["clients"] for row in rows),
        }
        yield found | {"sets": rows, "cluster_total": whole}
        before = after


def _read(primary: Primary) -> _Reading:
    node = primary.node
    addresses = router_shards(node.endpoint, primary.topology)
    shards = [node.channel.call(one.endpoint, "stats", slot=one.slot) for one in addresses]
    return _Reading(node.name, time.monotonic(), shards)


def _row(name: str, before: _Reading, after: _Reading) -> dict[str, Any]:
    # The counters of two nodes give no rate.
    has_rate = before is not after and before.primary == after.primary
    pairs = zip(before.shards, after.shards, strict=False) if has_rate else ()
    ops_per_s = round(sum(rate(old, new, after.clock - before.clock) for old, new in pairs), 1)
    about = {"set": name, "primary": after.primary, "shard_count": len(after.shards), "ops_per_s": ops_per_s}
    return about | total(after.shards)
