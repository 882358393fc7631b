"""Views of a sharded cluster: the given node's view, with a row for each set and their total."""

from collections.abc import Iterable, Iterator
from typing import Final

from shmcache.protocol.shown import shown
from shmcache.server.metrics.view import Reading, Row, hit_ratio, view

from ..common.sets import Primary, Sets
from .remote import read_overview

_SUMMED: Final = (
    "ops_per_s", "hits_per_s", "misses_per_s", "evicted_per_s", "keys", "used_bytes", "memory_bytes",
)  # fmt: skip


def with_sets(views: Iterable[Row], sets: Sets) -> Iterator[Row]:
    """Add `sets`, `cluster_total` and the other primaries' warnings. Raises ShmcacheError."""
    before = sets.read_each(_read)
    for found in views:
        after = sets.read_each(_read)
        rows = [_row(name, before.get(name, reading), reading) for name, reading in after.items()]
        others = (row for row in rows if row["primary"] != shown(sets.given.name))
        warnings = [f"set {row['set']}: {text}" for row in others for text in row["warnings"]]
        yield found | {"sets": rows, "cluster_total": _total(rows), "warnings": found["warnings"] + warnings}
        before = after


def _read(primary: Primary) -> tuple[str, Reading]:
    """The primary's name and its reading."""
    node = primary.node
    return node.name, read_overview(node.channel, node.endpoint, primary.topology["instance"])


def _row(name: str, before: tuple[str, Reading], after: tuple[str, Reading]) -> Row:
    # The counters of two nodes give no rate.
    found = view(before[1] if before[0] == after[0] else after[1], after[1])
    about = {"set": shown(name), "primary": shown(after[0]), "warnings": found["warnings"]}
    return about | {figure: found["total"][figure] for figure in (*_SUMMED, "hit_ratio", "busy")}


def _total(rows: list[Row]) -> Row:
    """A figure is unknown if it is unknown for any set."""
    columns = {name: [row[name] for row in rows] for name in (*_SUMMED, "busy")}
    total: Row = {name: None if None in found else round(sum(found), 1) for name, found in columns.items()}
    return total | {
        "hit_ratio": hit_ratio(total),
        "busy": None if None in columns["busy"] else max(columns["busy"]),
    }
