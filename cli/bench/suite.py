"""The benchmarks that have no options but their size: how they are called, and how their results are shown.

A benchmark is a function `run(keys) -> list[Row]`, in a module of its own; see docs/reference/benchmarks.md.
"""

import dataclasses
import importlib
import json
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from ..options import Json
from .plot import Plot, draw

BENCHMARKS: dict[str, tuple[int, str]] = {
    "local": (10_000_000, "Compare reads from shared memory with redis-py over a Unix socket, LMDB and a dict."),
    "network": (10_000, "Compare round trips and pipelines with a pyzmq echo, redis-py, redis-benchmark and memcached."),
    "resp": (50_000, "Compare the Redis port with Redis on the same two cores, with and without pipelining."),
    "pubsub": (10_000, "Compare PUBLISH latency and fan-out with Redis, for the Python client and the Redis port."),
    "replication": (1_000_000, "Compare replication with Redis: throughput, lag, acknowledged writes and full sync."),
    "persistence": (2_000_000, "Compare snapshots, restarts and the append-only file (AOF) with Redis on the same disk."),
    "restart": (90_000_000, "Measure the warm restart of a large instance, up to its first reply."),
    "memory": (10_000_000, "Compare bytes per key with Redis and Memcached, and measure fragmentation and the cost of eviction."),
    "collections": (1_000_000, "Compare reads of small collections with redis-py, and their memory use with Redis."),
    "large": (10_000_000, "Measure the slowest command on a very large hash, set, sorted set and list, and their deletion."),
    "growth": (10_000_000, "Measure the slowest SET while an empty cache grows."),
    "contention": (1_000, "Measure reads of keys that another process overwrites continuously."),
    "attach": (10_000_000, "Measure how long a worker and a client take to attach to existing data."),
}
"""Name -> default number of keys, what it measures."""
_WITHOUT_PEER = ("restart", "large", "growth", "contention", "attach")
MEMORY_ROWS = ("keys", "sizes", "types", "expiry", "set", "get", "large", "flood", "promotion")


@dataclass(frozen=True, slots=True)
class Row:
    """One measurement. `ratio` is how many times better than the peer named in `peer`; `value` in `unit` is the headline."""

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
        raise typer.BadParameter(f"unknown name {', '.join(map(repr, sorted(unknown)))}: choose from {', '.join(known)}")
    return chosen


def worker_counts(workers: str) -> list[int]:
    """The numbers in a `--workers` option."""
    counts = workers.split(",")
    if not all(count.isdecimal() and int(count) > 0 for count in counts):
        raise typer.BadParameter(f"--workers takes positive numbers, such as 1,2,4, not {workers!r}")
    return [int(count) for count in counts]


def add_suite(group: typer.Typer) -> None:
    for name, (keys, text) in BENCHMARKS.items():
        group.command(name, help=text)(_memory if name == "memory" else _command(name, keys))


_Keys = Annotated[int, typer.Option("--keys", "-n", help="Number of keys, requests or messages. Fewer run faster.", min=100)]


def _command(name: str, default_keys: int):  # type: ignore[no-untyped-def]
    def compared(keys: _Keys = default_keys, as_json: Json = False, plot: Plot = None) -> None:
        rows = importlib.import_module(f".{name}", __package__).run(keys)
        emit({"benchmark": name, "keys": keys}, f"{name}, {keys:,} keys", rows, as_json, plot)

    def alone(keys: _Keys = default_keys, as_json: Json = False) -> None:
        compared(keys, as_json)

    return alone if name in _WITHOUT_PEER else compared


def _memory(
    keys: _Keys = BENCHMARKS["memory"][0],
    rows: Annotated[
        str,
        typer.Option(
            "--rows",
            help="Measurements: keys (bytes per key), sizes (memory taken as value sizes change), "
            "types (shared and private memory of a full server, for each data type), expiry (memory taken after it), "
            "set (into a full cache), get (with each policy), and the latency of SET while a large value, "
            "a flood of new keys or a promotion makes the server evict.",
        ),
    ] = ",".join(MEMORY_ROWS),
    as_json: Json = False,
    plot: Plot = None,
) -> None:
    from . import memory

    found = memory.run(keys, chosen_rows(rows, MEMORY_ROWS))
    emit({"benchmark": "memory", "keys": keys}, f"memory, {keys:,} keys", found, as_json, plot)


def emit(about: dict[str, object], title: str, rows: list[Row], as_json: bool, plot: Path | None = None) -> None:
    """Print the results with the hardware, as JSON (after the fields of `about`) or as a table, and draw the plot."""
    from .machine import hardware

    if as_json:
        print(json.dumps(about | {"hardware": hardware(), "rows": [dataclasses.asdict(row) for row in rows]}, indent=1))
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
        table.add_column(name, justify="left" if name in ("work", "unit", "target", "peer", "note") else "right")
    for row in rows:
        values = (number(row.value), row.unit, row.target, row.peer, number(row.peer_value), number(row.ratio))
        table.add_row(row.work, *values, *(number(getattr(row, field)) for field in times.values()), row.note)
    console = Console()
    if not console.is_terminal:
        # A file or a pipe has no width: whole lines are easier to read there than 80 columns.
        console = Console(width=240)
    console.print(table)
