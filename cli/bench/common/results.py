"""The rows that benchmarks return, the options that choose them, and how they are printed."""

import dataclasses
import json
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from .plot import draw


@dataclass(frozen=True, slots=True)
class Row:
    """One measurement. `value` in `unit` is the headline; `ratio` is how many times better than `peer`."""

    work: str
    value: float | None
    unit: str
    target: str = ""
    peer: str = ""
    peer_value: float | None = None
    ratio: float | None = None
    p50_us: float | None = None
    p99_us: float | None = None
    p999_us: float | None = None
    note: str = ""
    group: str = ""
    """Rows of one group are shown as a table of their own."""
    peer_p99_us: float | None = None
    cpu_us: float | None = None
    """CPU time of all the server's processes, per request."""
    peer_cpu_us: float | None = None
    half_p99_us: float | None = None
    """At a fixed rate of half of `value`."""
    peer_half_p99_us: float | None = None
    """At the same rate."""
    half_lag_p99_us: float | None = None
    """How late the load generator was. This is included in `half_p99_us`."""


Libraries = Annotated[
    Path | None,
    typer.Option(
        "--libraries",
        help="Also look for job queue libraries here: Python packages in DIR, and Sidekiq's ruby in DIR/bin.",
        metavar="DIR",
        exists=True,
        file_okay=False,
        resolve_path=True,
    ),
]


def missing(work: str, peer: str, reason: str) -> Row:
    """A peer that is not here is a row, too."""
    return Row(work, None, "", peer=peer, note=f"peer missing: {reason}")


def chosen_rows(rows: str, known: tuple[str, ...]) -> list[str]:
    """The names in a `--rows` option."""
    chosen = rows.split(",")
    if unknown := set(chosen) - set(known):
        raise typer.BadParameter(
            f"unknown name {', '.join(map(repr, sorted(unknown)))}: choose from {', '.join(known)}"
        )
    return chosen


def worker_counts(workers: str) -> list[int]:
    """The numbers in a `--workers` option."""
    counts = workers.split(",")
    if not all(count.isdecimal() and int(count) > 0 for count in counts):
        raise typer.BadParameter(f"--workers takes positive numbers, such as 1,2,4, not {workers!r}")
    return [int(count) for count in counts]


def emit(
    about: dict[str, object], title: str, rows: list[Row], as_json: bool, plot: Path | None = None
) -> None:
    """Print the results and the hardware, as a table or as JSON after `about`, and draw the plot."""
    from .machine import hardware

    if as_json:
        print(
            json.dumps(
                about | {"hardware": hardware(), "rows": [dataclasses.asdict(row) for row in rows]}, indent=1
            )
        )
    else:
        for group in dict.fromkeys(row.group for row in rows):
            _show(group or title, [row for row in rows if row.group == group])
        print(f"Hardware: {hardware()}")
    if plot is not None and not draw(plot, title, rows):
        print(f"{plot} was not written: no result has a peer to compare with", file=sys.stderr)
        raise typer.Exit(1)


def number(value: float | None) -> str:
    if value is None:
        return "-"
    return f"{value:,.0f}" if abs(value) >= 999.5 else f"{value:.3g}"


def _show(title: str, rows: list[Row]) -> None:
    """As a table."""
    from rich.console import Console
    from rich.table import Table

    table = Table(title=title, title_justify="left", box=None, pad_edge=False)
    times = {"p50 us": "p50_us", "p99 us": "p99_us", "p99.9 us": "p999_us"}
    if rows[0].group:
        times = {
            "p99 us": "p99_us", "peer p99": "peer_p99_us", "CPU us": "cpu_us", "peer CPU": "peer_cpu_us",
            "p99 at half": "half_p99_us", "peer at half": "peer_half_p99_us", "lag": "half_lag_p99_us",
        }  # fmt: skip
        times = {name: field for name, field in times.items() if any(getattr(row, field) for row in rows)}
    for name in ("work", "value", "unit", "target", "peer", "peer value", "ratio", *times, "note"):
        table.add_column(
            name, justify="left" if name in ("work", "unit", "target", "peer", "note") else "right"
        )
    for row in rows:
        values = (
            number(row.value),
            row.unit,
            row.target,
            row.peer,
            number(row.peer_value),
            number(row.ratio),
        )
        table.add_row(row.work, *values, *(number(getattr(row, field)) for field in times.values()), row.note)
    console = Console()
    if not console.is_terminal:
        # A file or a pipe has no width: whole lines are easier to read there than 80 columns.
        console = Console(width=240)
    console.print(table)
