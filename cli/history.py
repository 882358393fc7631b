"""`shmcache history`: the events and figures of an instance's last day."""

import contextlib
import datetime
import json
import re
import sys
import time
from typing import Annotated, Any, Final

import typer

from shmcache.protocol.shm.directory import Directory
from shmcache.protocol.shown import shown

from .common.instance import Instance
from .common.options import Json
from .common.outcome import NO_CONNECTION, fail
from .common.sets import note_one_node

_UNITS_S: Final = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
_COLUMNS: Final = 40
_FIGURES: Final = (
    ("ops/s", "ops_per_s", 1),
    ("hits %", "hit_ratio", 100),
    ("memory MB", "used_bytes", 2**-20),
    ("keys", "keys", 1),
    ("evicted/s", "evicted_per_s", 1),
    ("busy %", "busy", 100),
)
Since = Annotated[
    str | None,
    typer.Option("--since", help="Start of the period, in local time: 22:00, 2h (ago) or '2026-11-24 18:00'.", show_default=False),
]


def register(app: typer.Typer) -> None:
    app.command("history")(history)


def parse_since(text: str, now: float) -> float:
    """Unix seconds. A time of day is the latest one that has passed. Raises ValueError."""
    if re.fullmatch(r"(\d{1,9}(\.\d+)?[smhd])+", text):
        return now - sum(float(number) * _UNITS_S[unit] for number, unit in re.findall(r"([\d.]+)(.)", text))
    with contextlib.suppress(ValueError, OverflowError, OSError):
        if not re.fullmatch(r"\d\d?(:\d\d){1,2}", text):
            return datetime.datetime.fromisoformat(text).timestamp()
        hour, minute, second, *_ = map(int, f"{text}:0".split(":"))
        today = datetime.datetime.fromtimestamp(now).replace(hour=hour, minute=minute, second=second, microsecond=0)
        return (today - datetime.timedelta(days=today.timestamp() > now)).timestamp()
    raise ValueError(f"--since {text[:40]!r} is not a valid time: use 22:00, 2h or '2026-11-24 18:00'")


def _date(moment: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(moment))


def _plots(rows: list[dict[str, Any]], bars: str) -> list[str]:
    """A line for each figure. A column is the mean of the rows that it overlaps, and blank if there are none."""
    start, end = min(map(_start, rows)), rows[-1]["time"]
    step = (end - start) / _COLUMNS
    columns = [
        [row for row in rows if start + at * step < row["time"] < start + (at + 1) * step + row["seconds"]]
        for at in range(_COLUMNS)
    ]
    lines = [f"{'':10}{_date(start)}  {_date(end)}{'min':>10}{'max':>10}{'last':>10}"]
    for label, name, scale in _FIGURES:
        if values := [row[name] for row in rows if row[name] is not None]:
            unit = (1 if label.endswith("%") else max(values) or 1) / (len(bars) - 1)
            cells = ([row[name] for row in column if row[name] is not None] for column in columns)
            plot = "".join(bars[round(sum(cell) / len(cell) / unit)] if cell else " " for cell in cells)
            numbers = (_short(value * scale) for value in (min(values), max(values), values[-1]))
            lines.append(f"{label:<10}{plot}" + "".join(f"{number:>10}" for number in numbers))
    return lines


def _short(value: float) -> str:
    if value >= 1e6:
        return f"{value / 1e6:.1f} M"
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}".removesuffix(".0")


def as_text(found: dict[str, Any], bars: str = "▁▂▃▄▅▆▇█") -> str:
    lines = [f"{_date(event['time'])}  {shown(event['text'])}" for event in found["events"]] or ["no events"]
    hour = found["hour"]
    rows = [row for row in found["day"] if not hour or _start(row) + 1 < _start(hour[0])] + hour
    return "\n".join([*lines, "", *_plots(rows, bars)] if rows else lines)


def _start(row: dict[str, Any]) -> float:
    return float(row["time"] - row["seconds"])


def history(name: Instance = "default", since: Since = None, as_json: Json = False) -> None:
    """Show starts, crashes, flushes, evictions and the last day's metrics, also for a stopped instance."""
    from shmcache.observation.history import read_history
    from shmcache.server.supervisor.regions import list_objects

    try:
        start = 0.0 if since is None else parse_since(since.strip(), time.time())
    except ValueError as error:
        fail(str(error), NO_CONNECTION)
    whole = read_history(name)
    if not any(whole.values()):
        if not list_objects(name):
            # Its error names the instances that there are.
            Directory.open(name)
        fail(f"instance {name!r} has no history: it is starting, or /dev/shm is full")
    note_one_node(name)
    found = {part: [item for item in items if item["time"] >= start] for part, items in whole.items()}
    if as_json:
        print(json.dumps({"instance": name} | found, indent=1))
    elif (sys.stdout.encoding or "").lower().startswith("utf"):
        print(as_text(found))
    else:
        print(as_text(found, "_.-=+*#").encode("ascii", "backslashreplace").decode())
