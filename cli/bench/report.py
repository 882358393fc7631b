"""`shmcache bench report`: run the headline benchmarks and write their results page."""

import json
import os
import re
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from .plot import draw, require_matplotlib, times
from .suite import BENCHMARKS, Row, chosen_rows, number


@dataclass(frozen=True, slots=True)
class Section:
    """One benchmark of the report."""

    title: str
    about: str
    """What is measured, and every server option that is not the default."""
    options: str = ""
    trial: str = "--keys 500"
    """Options that are appended for a trial run."""
    only: str = ""
    """A pattern for the rows to show, where another section already has the others."""


SECTIONS: Final = {
    "local": Section("Local reads", "The Python client reads shared memory; redis-py uses a Unix socket."),
    "commands": Section(
        "Single commands",
        "One Python client waits for each reply; redis-py uses a Unix socket.",
        "--rows set,idle,crowded,remote",
        "--seconds 0.005",
    ),
    "network": Section(
        "Pipelined writes", "One local client sends pipelines of 100 commands.", only="batches"
    ),
    "cache": Section(
        "Cache",
        "`shmcache.Cache` and other Python caching libraries.",
        trial="--seconds 0.002 --processes 4",
    ),
    "resp": Section(
        "Redis port",
        "The same Redis clients use both servers over loopback: redis-benchmark with 50 connections "
        "(`-P 16`: pipelines of 16), then one redis-py client.",
        "--keys 20000",
    ),
    "pubsub": Section(
        "Pub/sub",
        "`local` is the Python client; `RESP` is the Redis port. "
        "The server has `--channel-queue 1000000`, so that it drops no message.",
    ),
    "memory": Section(
        "Memory per key", "Overhead in addition to key and value, in one shard.", trial="--keys 50000"
    ),
    "collections": Section("Collections", "Local reads of small collections, and memory use."),
    "replication": Section(
        "Replication",
        "The primary and the replica have half of the cores each, and "
        "`--workers 1 --log-size 64MB --curve off`. Neither system encrypts.",
    ),
    "persistence": Section(
        "Persistence",
        "Both servers write to the same disk. shmcache has `--workers 1 --log-size 64MB`.",
    ),
    "contention": Section("Reads under write load", "One process reads the keys that another overwrites."),
    "growth": Section("Pauses during growth", "One shard grows from empty, measured in the engine."),
}


def report(
    directory: Annotated[
        Path,
        typer.Argument(help="Directory for README.md, results.json and the plots.", file_okay=False),
    ],
    only: Annotated[
        str | None,
        typer.Option(
            "--only",
            help="Run only these benchmarks (comma-separated) and keep the directory's other results. "
            "An empty list only redraws.",
        ),
    ] = None,
    trial: Annotated[
        bool, typer.Option("--trial", help="Use tiny sizes to check the set-up. The results mean nothing.")
    ] = False,
) -> None:
    """Run the headline benchmarks (about 10 minutes) and write their tables, plots and hardware."""
    require_matplotlib()
    names = list(SECTIONS) if only is None else chosen_rows(only, tuple(SECTIONS)) if only else []
    file = directory / "results.json"
    results: dict[str, Any] = {"setup": _setup(), "benchmarks": {}}
    try:
        if only is not None and file.exists():
            earlier = json.loads(file.read_text())
            if names and earlier["setup"] != results["setup"]:
                raise typer.BadParameter(f"{file} is from other hardware or versions: run without --only")
            results = earlier
        directory.mkdir(parents=True, exist_ok=True)
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise typer.BadParameter(f"cannot use {file}: {error}") from error
    failed = []
    for name in names:
        if measured := _measure(name, trial):
            results["benchmarks"][name] = measured
            # Saved at once, so that an interrupted report can be completed with --only.
            file.write_text(json.dumps(results, indent=1) + "\n")
        else:
            failed.append(name)
    for name, section in SECTIONS.items():
        picture = directory / f"{name}.svg"
        if name not in results["benchmarks"] or not draw(picture, section.title, _rows(results, name)):
            picture.unlink(missing_ok=True)
    (directory / "README.md").write_text(page(results))
    print(directory / "README.md")
    if failed:
        print(f"Some benchmarks failed. Repeat them with --only {','.join(failed)}", file=sys.stderr)
        raise typer.Exit(1)


def _setup() -> dict[str, Any]:
    from .machine import hardware, versions

    # Names only: the values can be secrets.
    variables = sorted(name for name in os.environ if name.startswith("SHMCACHE_"))
    return {"hardware": hardware(), "versions": versions(), "variables": variables}


def _measure(name: str, trial: bool) -> dict[str, Any] | None:
    """Runs the command that the page shows, in a new process. None if it failed."""
    section = SECTIONS[name]
    options = section.options or (f"--keys {BENCHMARKS[name][0]}" if name in BENCHMARKS else "")
    if trial:
        options = section.trial if name in BENCHMARKS else f"{options} {section.trial}"
    words = ["bench", name, *options.split()]
    command, began = " ".join(["shmcache", *words]), time.monotonic()
    print(command, end=" ... ", file=sys.stderr, flush=True)
    done = subprocess.run([sys.executable, "-m", "shmcache.cli", *words, "--json"], stdout=subprocess.PIPE)
    print("failed" if done.returncode else f"{time.monotonic() - began:.0f} s", file=sys.stderr)
    if done.returncode:
        return None
    return {"command": command, "trial": trial, "rows": json.loads(done.stdout)["rows"]}


def _rows(results: dict[str, Any], name: str) -> list[Row]:
    rows = [Row(**row) for row in results["benchmarks"][name]["rows"]]
    works = [row.work for row in rows]
    shown = (row for row in rows if re.search(SECTIONS[name].only, row.work))
    return sorted(shown, key=lambda row: works.index(row.work))


def page(results: dict[str, Any]) -> str:
    """The Markdown page for the contents of results.json."""
    setup, benchmarks = results["setup"], results["benchmarks"]
    lines = ["<!-- Generated by `shmcache bench report`; do not edit. -->", "# Benchmark results", ""]
    if any(found["trial"] for found in benchmarks.values()):
        lines += ["**This is a trial run with tiny sizes. Its results mean nothing.**", ""]
    lines += [
        f"* Hardware: {setup['hardware']}.",
        f"* Versions: {', '.join(f'{name} {version}' for name, version in setup['versions'].items())}.",
        "* Servers have default options, except for `--memory`, addresses and what a section names.",
        *(f"* The environment variable `{name}` was set." for name in setup["variables"]),
        "* Unless a row says otherwise, times are medians. A ratio above 1 means that shmcache is better; "
        "**bold** means that the peer is.",
        "* Where the two alternate, the ratio is the median over the rounds, so it can differ from the "
        "quotient of the two results. `noisy` means that the peer's rounds differed by over 20 %.",
    ]
    for name, section in SECTIONS.items():
        if name in benchmarks:
            rows = _rows(results, name)
            lines += [
                "",
                f"## {section.title}",
                "",
                section.about,
                "",
                f"    {benchmarks[name]['command']}",
                "",
            ]
            if any(row.ratio for row in rows):
                lines += [f"![{section.title}: ratios to the peers]({name}.svg)", ""]
            lines += _table(rows)
    return "\n".join(lines) + "\n"


def _table(rows: list[Row]) -> list[str]:
    """Leaves out empty columns, and does not repeat our result for each further peer."""
    head = ("work", "shmcache", "p99", "peer", "peer's result", "ratio", "note")
    body = []
    for before, row in zip([None, *rows], rows, strict=False):
        ours = [row.work, _amount(row.value, row.unit), _amount(row.p99_us, "us")]
        if before is not None and (before.work, before.value) == (row.work, row.value):
            ours = ["", "", ""]
        ratio = "" if not row.ratio else times(row.ratio) if row.ratio >= 1 else f"**{times(row.ratio)}**"
        note = "noisy" if row.note.startswith("noisy") else row.note
        body.append([*ours, row.peer, _amount(row.peer_value, row.unit), ratio, note])
    columns = [at for at in range(len(head)) if any(cells[at] for cells in body)]
    return [
        "| " + " | ".join(cells[at] for at in columns) + " |" for cells in (head, ["---"] * len(head), *body)
    ]


def _amount(value: float | None, unit: str) -> str:
    if value is None:
        return ""
    if unit in ("loads", "instances") and value == 1:
        unit = unit[:-1]
    return f"{number(value)}x" if unit == "ratio" else f"{number(value)} {unit}"
