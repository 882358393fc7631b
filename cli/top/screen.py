"""The layout of `top`: views and keys in, lines of text out. No I/O."""

import time
from collections import defaultdict, deque
from itertools import zip_longest
from typing import Final, Literal, NamedTuple

from rich.cells import cell_len, set_cell_size

from shmcache.observation import cluster_text
from shmcache.observation.functions import short_call
from shmcache.observation.view import BUSY_WARNING, Row
from shmcache.option_values import format_size
from shmcache.protocol.shown import shown

_ORDERS: Final = {"shard": "shard", "busy": "busy", "ops/s": "ops_per_s", "memory": "used_bytes", "evictions": "evicted_per_s"}
_TREND_CELLS: Final = 20
_SHARD_CELLS: Final = 59 + _TREND_CELLS
_MEMORY_COLUMNS: Final = (("LIMIT", "memory_bytes"), ("REFAULT/S", "refaults_per_s"), ("CEILING", "ceiling_bytes"), ("RELEASED", "released_bytes"))
"""A screen that is wider than `_SHARD_CELLS` has as many of them as fit."""
_MEMORY_COLUMN_CELLS: Final = 10
_CELL_S: Final = 3
_WARNING_LINES: Final = 3
_HELP: Final = """\
q      quit
o      sort the shards by number, busy time, operations, memory or evictions
space  pause or resume
?      show or hide this help

OPS/S        worker commands plus direct reads from shared memory
HITS %       hit ratio since the last refresh
MEM %        share of the shard's limit; a cache that evicts stays near 100
EVICT/S      evicted keys; if their idle time is short, add memory
REFAULT/S    evicted keys that were written again soon (in a wide window)
CEILING      above LIMIT while a shard shrinks; RELEASED: returned to the host
BUSY %       worker utilization; near 100 the worker is saturated
LAST MINUTE  OPS/S, on one scale for all shards
SHARE        share of all accesses, from samples; f(*) is every call of f
TOOK         execution time; the number before the command is its shard
WAITS        callers that waited for another's load; ~ estimated, - unknown

Past events             shmcache history
Memory by key pattern   shmcache stats memory
Configuration checks    shmcache doctor"""


class Line(NamedTuple):
    """The style only repeats what the text says."""

    text: str
    style: Literal["", "title", "heading", "warning"] = ""


class Screen:
    """The latest view, the last minute of each shard, and what the user has chosen."""

    def __init__(self, interval_s: float, encoding: str = "utf-8", has_blocks: bool = True) -> None:
        self.interval_s = interval_s
        self.trouble = ""
        """Why no views come."""
        self._encoding = encoding if has_blocks else "ascii"
        self._levels = "▁▂▃▄▅▆▇█" if self._encoding.lower() == "utf-8" else "0123456789"
        self._view: Row | None = None
        self._minute: deque[tuple[int, dict[int, float | None]]] = deque(maxlen=int(60 / interval_s) + 2)
        self._order = ""
        self._is_paused = self._shows_help = False

    def add(self, view: Row) -> None:
        self.trouble = ""
        if not self._is_paused or self._view is None:
            self._view = view
            self._minute.append((int(view["time"] // _CELL_S), {row["shard"]: row["ops_per_s"] for row in view["shards"]}))

    def press(self, key: str) -> None:
        if key == " ":
            self._is_paused = not self._is_paused
        elif key == "o":
            names = list(_ORDERS)
            self._order = names[(names.index(self._order or "shard") + 1) % len(names)]
        elif key in "?h":
            self._shows_help = not self._shows_help

    def lines(self, columns: int, rows: int, has_keys: bool = True) -> list[Line]:
        """At most `rows` lines. The last column stays empty: terminals differ in how they wrap there."""
        view, width = self._view, max(columns - 1, 4)
        if view is None:
            return []
        lines = [self._title(view, width)]
        if "sets" in view and not self._shows_help:
            lines = [*self._sets(view, max(2, rows // 3)), Line(""), *lines]
        if self._shows_help:
            lines += [Line(""), *map(Line, _HELP.splitlines())]
        else:
            warnings = [f"the metrics are stale: {self.trouble}"] if self.trouble else view["warnings"]
            lines += [*_summary(view), *_warnings([self._fit(text, width - 2, end=width // 3).rstrip() for text in warnings], width)]
            lines += self._tables(view, width, rows - 1 - len(lines))
        lines = lines[: max(1, rows - 1)]
        if has_keys and rows > 1:
            order, pause = f" ({self._order})" if self._order else "", "resume" if self._is_paused else "pause"
            lines += [Line("")] * (rows - 1 - len(lines)) + [Line(f"q quit   o order{order}   space {pause}   ? help")]
        return [Line(self._fit(line.text.rstrip(), width).rstrip(), line.style) for line in lines]

    def _fit(self, text: str, width: int, end: int = 0) -> str:
        """Printable text of exactly `width` cells. A cut spares the last `end` characters, where keys differ and errors name their cause."""
        text = shown(text).encode(self._encoding, "backslashreplace").decode(self._encoding)
        tail = "" if cell_len(text) <= width else "..." + text[len(text) - end :]
        return set_cell_size(text, max(0, width - cell_len(tail))) + tail

    def _fit_call(self, name: str, width: int) -> str:
        """A long key of a memoized call keeps its function's name, and its last arguments if there is room."""
        if cell_len(name) <= width or (call := short_call(name)) == name:
            return self._fit(name, width, end=6)
        function = call.partition("(")[0]
        if (room := width - cell_len(function + "(...")) >= 0 or cell_len(call) <= width:
            return self._fit(call, width, end=max(0, min(6, room)))
        # Long names often differ only at their end.
        return self._fit(call if call.endswith("(*)") else function, width, end=width // 3)

    def _fit_command(self, head: str, command: str, width: int) -> str:
        word, _, rest = command.partition(" ")
        return self._fit(f"{head} {word} {rest if cell_len(head + command) < width else short_call(rest)}", width)

    def _title(self, view: Row, width: int) -> Line:
        left = f"{view['instance']}  {view['role']}" + (f", epoch {view['epoch']}" if view["epoch"] else "")
        if view["cluster"]:
            left = f"{view['instance']}  {cluster_text.role_text(view['cluster'])}"
        left += "" if view["uptime_s"] is None else f", up {_duration(view['uptime_s'])}"
        right = f"  {_clock(view['time'])}  " + ("PAUSED" if self._is_paused else f"every {self.interval_s:g} s")
        return Line(self._fit(left, width - len(right)) + right, "title")

    def _sets(self, view: Row, rows: int) -> list[Line]:
        """The total of a sharded cluster, and its sets; the busiest first if not all fit."""
        sets = view["sets"]
        if len(sets) > rows:
            sets = sorted(sets, key=lambda row: (not row["warnings"], -(row["busy"] or 0)))
        form = "{} {}{:>11}{:>7}{:>14}{:>6}{:>9}{:>7} {}".format

        def line(name: str, primary: str, row: Row) -> Line:
            memory = row["used_bytes"] / row["memory_bytes"] if row["memory_bytes"] else None
            cells = _count(row["ops_per_s"]), _percent(row["hit_ratio"]), _count(row["keys"]), _percent(memory), _count(row["evicted_per_s"])
            mark = "!" if row.get("warnings") else ""
            return Line(form(self._fit(name, 9, end=2), self._fit(primary, 13, end=4), *cells, _percent(row["busy"], 0), mark), "warning" if mark else "")

        heading = Line(form("SET".ljust(9), "PRIMARY".ljust(13), "OPS/S", "HITS %", "KEYS", "MEM %", "EVICT/S", "BUSY %", ""), "heading")
        table = [heading, *(line(row["set"], row["primary"], row) for row in sets)]
        return [*_shortened(table, rows), line("total", "", view["cluster_total"])]

    def _tables(self, view: Row, width: int, rows: int) -> list[Line]:
        tables = self._keys_and_commands(view, width), self._functions(view, width), self._peers(view)
        others = [table for table in tables if len(table) > 1]
        # Each table has a heading, and a blank line if it is not the first.
        wanted = [len(view["shards"]), *(len(table) - 1 for table in others)]
        shard_rows, *given = _divide(rows - 1 - 2 * len(others), wanted)
        lines = _shortened(self._shards(view, shard_rows, width), shard_rows)
        for table, own in zip(others, given, strict=True):
            lines += [Line(""), *_shortened(table, own)]
        return lines

    def _functions(self, view: Row, width: int) -> list[Line]:
        rows = [("FUNCTIONS", "~HITS", "LOADS", "WAITS", "MEAN LOAD", "~SAVED")]
        for row in view["functions"]:
            counts = (_count(row[name]) for name in ("hits", "loads", "waits"))
            rows.append((row["shown"], *counts, _duration(row["mean_load_s"]), _duration(row["saved_s"])))  # type: ignore[arg-type]
        name_cells = max(12, min(width, 120) - 52)
        texts = [self._fit_call(name, name_cells) + "{:>13}{:>10}{:>8}{:>11}{:>10}".format(*cells) for name, *cells in rows]
        return [Line(texts[0], "heading"), *map(Line, texts[1:])]

    def _shards(self, view: Row, rows: int, width: int) -> list[Line]:
        shards, trends = view["shards"], self._trends()
        order = self._order or ("shard" if len(shards) <= rows else "busy")
        if order != "shard":
            shards = sorted(shards, key=lambda row: (row["up"], -(row[_ORDERS[order]] or 0)))
        more = _MEMORY_COLUMNS[: max(0, width - _SHARD_CELLS) // _MEMORY_COLUMN_CELLS]
        form = ("{:<5}{:>12}{:>8}{:>7}{:>10}" + f"{{:>{_MEMORY_COLUMN_CELLS}}}" * len(more) + "{:>8} {:<7} {}").format
        titles = "SHARD", "OPS/S", "HITS %", "MEM %", "EVICT/S", *(title for title, _ in more), "BUSY %", "", "LAST MINUTE"
        lines = [Line(form(*titles), "heading")]
        for row in shards:
            mark = "! down" if not row["up"] else "!" if (row["busy"] or 0) >= BUSY_WARNING else ""
            memory = row["used_bytes"] / row["memory_bytes"] if row["memory_bytes"] else None
            cells = _count(row["ops_per_s"]), _percent(row["hit_ratio"]), _percent(memory), _count(row["evicted_per_s"])
            extra = (format_size(row[name]) if name.endswith("_bytes") and row[name] is not None else _count(row[name]) for _, name in more)
            text = form(row["shard"], *cells, *extra, _percent(row["busy"], 0), mark, trends[row["shard"]])
            lines.append(Line(text, "warning" if mark else ""))
        return lines

    def _trends(self) -> dict[int, str]:
        last, shards = self._minute[-1]
        cells = range(min(last, max(self._minute[0][0], last - _TREND_CELLS + 1)), last + 1)
        rates = defaultdict(list)
        for cell, found in self._minute:
            for shard, rate in found.items():
                if rate is not None and cell in cells:
                    rates[shard, cell].append(rate)
        means = {place: sum(found) / len(found) for place, found in rates.items()}
        scale = (len(self._levels) - 1) / (max(means.values(), default=0) or 1)
        levels = {place: self._levels[round(mean * scale)] for place, mean in means.items()}
        return {shard: "".join(levels.get((shard, cell), " ") for cell in cells) for shard in shards}

    def _keys_and_commands(self, view: Row, width: int) -> list[Line]:
        half = max(37, min(width, 160) // 2 - 2)
        # Without slow commands, their column needs only its heading.
        spare = 0 if view["slow_commands"] else half - 21

        def key(name: str, share: str = "", rate: str = "") -> str:
            return f"{self._fit_call(name, half + spare - 19)}{share:>8}{rate:>11}"

        def command(text: str, took: str = "") -> str:
            return f"  {self._fit(text, half - spare - 5)}{took:>8}"

        keys = [key(row["shown"], f"{_percent(row['share'])} %", _count(row["ops_per_s"])) for row in view["hot_keys"] or ()]
        commands = [
            command(self._fit_command(f"{_clock(row['time'], view['time'])} {row['shard']}", row["command"], half - 5), _duration(row["took_s"]))
            for row in view["slow_commands"]
        ]
        no_keys = key("(not available)" if view["hot_keys"] is None else "(none)")
        pairs = zip_longest(keys or [no_keys], commands or [command("(none)")], fillvalue=key(""))
        heading = key("HOT KEYS (sampled)", "SHARE", "OPS/S") + command("SLOW COMMANDS", "TOOK")
        return [Line(heading, "heading"), *(Line(left + right) for left, right in pairs)]

    def _peers(self, view: Row) -> list[Line]:
        rows = [("REPLICATION", "STATE", "BEHIND", "RECORDS")]
        for peer in sorted(view["replication"], key=lambda peer: (peer["state"] == "following", -int(peer["lag_s"] or 0))):
            rows.append((f"{peer['kind']} {peer['name']}", peer["state"], _duration(peer["lag_s"]), _count(peer["lag_records"])))
        texts = [f"{self._fit(name, 37)}  {state:<12}{lag:>14}{records:>14}" for name, state, lag, records in rows]
        return [Line(texts[0], "heading"), *map(Line, texts[1:])]


def _summary(view: Row) -> list[Line]:
    total, disk = view["total"], view["disk"]
    memory = f"{format_size(total['used_bytes'])} of {format_size(total['memory_bytes'])}" if total["memory_bytes"] else "-"
    hits = "-" if total["hit_ratio"] is None else f"{_percent(total['hit_ratio'])} %"
    texts = [f"{_count(total['ops_per_s'])} ops/s   hits {hits}   memory {memory}   keys {_count(total['keys'])}"]
    idle = "" if total["eviction_age_s"] is None else f", after {_duration(total['eviction_age_s'])} idle"
    if view["role"] == "replica" and total["evicted_per_s"] and not idle:
        idle = " by the primary"
    clients = [f"{count:,} {kind}" for kind in ("local", "tcp", "RESP") if (count := total[f"{kind.lower()}_clients"]) is not None]
    texts.append(f"evicted {_count(total['evicted_per_s'])}/s{idle}" + (f"   clients {', '.join(clients)}" if clients else ""))
    if total["cross_per_s"] and total["commands_per_s"]:
        share = _percent(min(1, total["cross_per_s"] / total["commands_per_s"]))
        texts.append(f"cross-shard {share} % of commands; a {{hash tag}} keeps keys in one shard")
    if disk:
        age, policy = disk["snapshot_age_s"], f" ({disk['aof_policy']})" if disk["aof_policy"] else ""
        sync = "" if disk["sync_p99_s"] is None else f", sync p99 {_duration(disk['sync_p99_s'])}"
        texts.append(f"aof {disk['aof']}{policy}{sync}   snapshot " + ("-" if age is None else f"{_duration(age)} ago"))
    if cluster := view["cluster"]:
        texts += [*cluster_text.fact_lines(cluster), *cluster_text.past_lines(cluster, view["time"])]
    return [*map(Line, texts)]


def _warnings(warnings: list[str], width: int) -> list[Line]:
    """As many in a line as fit. Without any the line is blank, so that the first warning does not move the tables."""
    groups: list[list[str]] = [[]]
    for text in warnings:
        if groups[-1] and cell_len("   ".join([*groups[-1], f"! {text}"])) > width:
            groups.append([])
        groups[-1].append(f"! {text}")
    if len(groups) > _WARNING_LINES:
        groups[_WARNING_LINES - 1 :] = [[f"! and {sum(map(len, groups[_WARNING_LINES - 1 :]))} more"]]
    return [Line("   ".join(group), "warning" if group else "") for group in groups]


def _divide(rows: int, wanted: list[int]) -> list[int]:
    """Rows for each table, in turns; the shards get two in a turn."""
    given = [min(1, count) for count in wanted]
    for table in [0, *range(len(wanted))] * max(0, rows):
        given[table] += sum(given) < rows and given[table] < wanted[table]
    return given


def _shortened(table: list[Line], rows: int) -> list[Line]:
    return table if len(table) <= rows + 1 else [*table[:rows], Line(f"and {len(table) - rows} more")]


def _count(value: float | None) -> str:
    return "-" if value is None else f"{value:,.0f}"


def _percent(share: float | None, digits: int = 1) -> str:
    return "-" if share is None else f"{share * 100:.{digits}f}"


def _clock(when: float, now: float = 0.0) -> str:
    return time.strftime("%b %d  " if now - when > 86_400 else "%H:%M:%S", time.localtime(when))


def _duration(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    return f"{round(seconds * 1000, 2):.3g} ms" if 0 < seconds < 0.999 else cluster_text.span_text(seconds)
