"""Views of a sharded cluster: the given node's view, with a row for each set and their total."""

from collections.abc import Iterable, Iterator
from typing import Final

from shmcache.observation.view import Row, hit_ratio, view
from shmcache.protocol.shown import shown

from ..common.readings import SetReadings, read_primary, with_set_readings
from ..common.sets import Sets

_SUMMED: Final = (
    "ops_per_s", "hits_per_s", "misses_per_s", "evicted_per_s", "keys", "used_bytes", "memory_bytes",
)  # fmt: skip


def with_sets(views: Iterable[Row], sets: Sets) -> Iterator[Row]:
    """Add `sets`, `cluster_total` and the other primaries' warnings. Raises ShmcacheError."""
    for found, readings in with_set_readings(views, sets, read_primary):
        rows = [_row(one) for one in readings]
        others = (row for row in rows if row["primary"] != shown(sets.given.name))
        warnings = [f"set {row['set']}: {text}" for row in others for text in row["warnings"]]
        yield found | {"sets": rows, "cluster_total": _total(rows), "warnings": found["warnings"] + warnings}


def _row(readings: SetReadings) -> Row:
    found = view(readings.before, readings.after)
    about = {"set": shown(readings.set), "primary": shown(readings.primary), "warnings": found["warnings"]}
    return about | {figure: found["total"][figure] for figure in (*_SUMMED, "hit_ratio", "busy")}


def _total(rows: list[Row]) -> Row:
    """A figure is unknown if it is unknown for any set."""
    columns = {name: [row[name] for row in rows] for name in (*_SUMMED, "busy")}
    total: Row = {name: None if None in found else round(sum(found), 1) for name, found in columns.items()}
    return total | {
        "hit_ratio": hit_ratio(total),
        "busy": None if None in columns["busy"] else max(columns["busy"]),
    }
