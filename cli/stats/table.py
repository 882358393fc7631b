"""The figures as Rich tables."""

import shutil
import sys
import time
from collections.abc import Callable, Sequence
from typing import Any

from rich.cells import cell_len
from rich.console import Console, Group, RenderableType
from rich.table import Column, Table
from rich.text import Text

from shmcache.observation.cluster_text import report
from shmcache.observation.functions import short_call
from shmcache.option_values import format_size
from shmcache.protocol.shown import shown

from .figures import is_nearly_empty

_NAME_CELLS = 40
_CHANNELS_SHOWN = 5
_CUT_CELLS_MIN = 24


def _aligned(rows: Sequence[Sequence[str]], aligns: str) -> str:
    """A table that is never wrapped or cut. `aligns` has `<` or `>` for each column."""
    columns = (Column(justify="left" if align == "<" else "right") for align in aligns)
    table = Table(*columns, box=None, pad_edge=False, show_header=False)
    for row in rows:
        table.add_row(*map(Text, row))
    lines = Console(width=sys.maxsize, height=1).render_lines(table, pad=False)
    return "\n".join("".join(segment.text for segment in line).rstrip() for line in lines)


def print_table(rows: Sequence[Sequence[str]], aligns: str, cut: int) -> None:
    """On a terminal, the column `cut` is shortened to fit. Rich would drop the ends, in which keys differ."""
    encoding = sys.stdout.encoding or "utf-8"
    texts = [[shown(cell).encode(encoding, "backslashreplace").decode(encoding) for cell in row] for row in rows]
    if sys.stdout.isatty():
        widths = [max(map(cell_len, column)) for column in zip(*texts, strict=True)]
        room = max(_CUT_CELLS_MIN, shutil.get_terminal_size().columns - sum(widths) + widths[cut] - 2 * (len(widths) - 1))
        for row in texts:
            if cell_len(row[cut]) > room:
                row[cut] = shown(short_call(row[cut]), room)
    print(_aligned(texts, aligns))


def _count(value: Any) -> str:
    return f"{value:,.0f}"


def _ratio(value: Any) -> str:
    return "-" if value is None else f"{value:.2%}"


_ROWS: tuple[tuple[str, str, Callable[[Any], str]], ...] = (
    ("keys", "keys", _count),
    ("memory used", "used_bytes", format_size),
    ("memory limit", "memory_bytes", format_size),
    ("fragmentation", "fragmentation", lambda value: "-" if value is None else f"{value:.3f}"),
    ("hits", "hits", _count),
    ("misses", "misses", _count),
    ("hit ratio", "hit_ratio", _ratio),
    ("evictions", "evicted", _count),
    ("expiries", "expired", _count),
    ("operations/s", "ops_per_s", _count),
    ("clients", "clients", _count),
)


def _figures(found: dict[str, Any], width: int) -> Table:
    """Shards that do not fit go on below: Rich would cut their numbers."""
    named = [*((f"shard {shard['shard']}", shard) for shard in found["shards"]), ("total", found["total"])]
    shards = {"total": len(found["shards"])}
    named = [(heading, column | {"fragmentation": None} if is_nearly_empty(column, shards.get(heading, 1)) else column) for heading, column in named]
    columns = [[heading, *(text(column.get(name, 0)) for _, name, text in _ROWS)] for heading, column in named]
    titles = ["", *(title for title, _, _ in _ROWS)]
    fit = max(1, (width - max(map(len, titles))) // (2 + max(len(cell) for column in columns for cell in column)))
    table = Table("", *(Column(justify="right") for _ in columns[:fit]), box=None, pad_edge=False, show_header=False)
    for first in range(0, len(columns), fit):
        if first:
            table.add_row()
        for row in zip(titles, *columns[first : first + fit], strict=True):
            table.add_row(*row, style="" if row[0] else "bold")
    return table


def _sets(found: dict[str, Any]) -> Text:
    """A row for each set. It is plain text, because Rich would cut the numbers of a wide table."""
    named = [(row["set"], row["primary"], row) for row in found["sets"]] + [("total", "", found["cluster_total"])]
    rows = [["set", "primary", "keys", "memory", "limit", "hit ratio", "evictions", "ops/s"]]
    for name, primary, row in named:
        sizes = format_size(row["used_bytes"]), format_size(row["memory_bytes"])
        figures = _count(row["keys"]), *sizes, _ratio(row["hit_ratio"]), _count(row["evicted"]), _count(row["ops_per_s"])
        rows.append([shown(name, _NAME_CELLS), shown(primary, _NAME_CELLS), *figures])
    return Text(_aligned(rows, "<<>>>>>>"))


def view(found: dict[str, Any]) -> Group:
    """Two tables: the figures of each shard, and the owners' execution times of the command families in use."""
    figures = _figures(found, Console().width)
    times = Table(box=None, pad_edge=False)
    for title in ("family", "count", "p50 us", "p99 us", "p99.9 us", "max us"):
        times.add_column(title, justify="left" if title == "family" else "right")
    for family, numbers in sorted(found["total"]["latencies"].items()):
        us = [f"{numbers[name] / 1000:.2f}" for name in ("p50_ns", "p99_ns", "p999_ns", "max_ns")]
        if numbers["count"] or family in ("read", "write"):
            times.add_row(family, _count(numbers["count"]), *us)
        if family == "read":
            total = found["total"]
            times.add_row("read, local", _count(total["local_hits"] + total["local_misses"]), *"----")
    parts: list[RenderableType] = [figures, "", "execution time in the worker (slowest shard)", times]
    if found.get("functions"):
        parts += ["", _functions(found["functions"])]
    if "sets" in found:
        node = found.get("cluster") or {}
        parts[:0] = [_sets(found), "", Text(f"node {node.get('node', '?')} of set {node.get('set', '?')}:")]
    if found.get("cluster"):
        parts += ["", *(Text(shown(line)) for line in report(found["cluster"], time.time()))]
    return Group(*parts, *(["", *_channels(found["hub"])] if found.get("hub") else []))


def _functions(rows: list[dict[str, Any]]) -> Group:
    table = Table(box=None, pad_edge=False)
    table.add_column("function", overflow="fold")
    for title in ("hits", "loads", "waits", "mean load ms", "saved s"):
        table.add_column(title, justify="right", no_wrap=True)
    for row in rows[:_CHANNELS_SHOWN]:
        counts = (_count(row[name]) for name in ("hits", "loads", "waits"))
        table.add_row(Text(shown(row["name"], 2 * _NAME_CELLS)), *counts, f"{row['mean_load_s'] * 1000:,.2f}", f"{row['saved_s']:,.1f}")
    return Group(table, "hits and saved time are estimates" + ("; --json lists more rows" if len(rows) > _CHANNELS_SHOWN else ""))


_HUB_LINE = ("published", "delivered", "dropped", "subscriptions", "patterns", "replay_messages", "refused_subscriptions")


def _channels(hub: dict[str, Any]) -> list[Any]:
    """The hub in one line, and its busiest channels."""
    line = "channels: " + ", ".join(f"{_count(hub[name])} {name.replace('_', ' ')}" for name in _HUB_LINE)
    if hub["upstream"]["endpoints"]:
        line += f", upstream {'up' if hub['upstream']['up'] else 'DOWN'}"
    busiest = Table(box=None, pad_edge=False)
    for title in ("channel", "messages", "dropped", "subscribers"):
        busiest.add_column(title, justify="left" if title == "channel" else "right")
    for channel in hub["by_channel"][:_CHANNELS_SHOWN]:
        name = bytes.fromhex(channel["channel_hex"]) if "channel_hex" in channel else channel["channel"]
        busiest.add_row(Text(shown(name, _NAME_CELLS)), *(_count(channel[figure]) for figure in ("messages", "dropped", "subscribers")))
    more = [f"the {_CHANNELS_SHOWN} busiest channels; --json lists more"] if len(hub["by_channel"]) > _CHANNELS_SHOWN else []
    return [line, busiest, *more] if hub["by_channel"] else [line]
