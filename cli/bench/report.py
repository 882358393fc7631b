"""`shmcache bench report`: run the headline benchmarks and write their results page."""

import contextlib
import json
import math
import os
import re
import subprocess
import sys
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from .common.plot import draw, require_matplotlib, times
from .common.results import Libraries, Row, chosen_rows, number
from .suite import BENCHMARKS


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
    """A pattern for the rows to show. results.json has all of them."""
    command: str = ""
    """The subcommand of a section that runs only if `--only` names it. Otherwise the section's name."""


_NO_PEERS: Final = frozenset({"dict", "functools.lru_cache", "LocMemCache", "--aof off"})
"""Baselines: caches that processes cannot share, and shmcache with another option."""
_KINDS: Final = {
    "64-json": "64 bytes of JSON",
    "64-random": "64 random bytes",
    "1k-json": "1 KB of JSON",
    "1k-random": "1 KB of random bytes",
}
_BULK: Final = (
    "All servers have the same keys and values, and a GB is what these take in shmcache's memory. "
    "Each row names the better of the peers that ran. "
    "[The method](../benchmarks.md#snapshots-restores-and-full-syncs) "
    "has the servers' options."
)
_MOVES: Final = (
    "Half of the slots move to an empty replica set, while a client writes. Each set has one replica."
)


SECTIONS: Final = {
    "local": Section("Local reads", "The Python client reads shared memory; redis-py uses a Unix socket."),
    "cache": Section(
        "Cache",
        "`shmcache.Cache` and other Python caching libraries. django-vcache keeps local copies.",
        "--rows hit,model,write,django",
        "--seconds 0.002",
        "^(memoize, (hit with two arguments|miss|hit of a Pydantic model)|set with a TTL)$"
        "|^Django, whole request",
    ),
    "commands": Section(
        "Single commands",
        "One Python client waits for each reply; redis-py uses a Unix socket.",
        "--rows set,port:hset,port:lpush,port:xadd,port:multi,port:eval1,port:set16k,queues,"
        "router:get,workers:2,workers:64,remote:get,remote:pipeline --pipelines 16",
        "--seconds 0.005 --rounds 1",
        "^(?!.*, encrypted$)",
    ),
    "resp": Section(
        "Redis port",
        "Requests choose at random among five million strings of 100 to 300 bytes, or among collections. "
        "Redis and Valkey have `allkeys-lru`.",
        "--rows get,unpipelined,mix,set,hgetall,lrange,full,paced --rounds 7",
        "--keys 500 --seconds 0.005 --rounds 1",
    ),
    "pubsub": Section(
        "Pub/sub",
        "`local` is the Python client; `RESP` is the Redis port. "
        "The server has `--channel-queue 1000000`, so that it drops no message.",
        only="RESP subscriber, p50|fan-out.*local",
    ),
    "memory": Section(
        "Memory per key",
        "The overhead is that of a million strings, in addition to key and value. "
        "[Collections](further.md#memory-of-collections) count with all their bytes.",
        "--keys 1000000 --rows keys,collections",
        "--keys 50000 --rows keys",
        "committed pages|^(hash|sorted set) of 1,000 x 12 |integers",
    ),
    "replication": Section(
        "Replication",
        "The primary and the replica have half of the cores each, and "
        "`--workers 1 --log-size 64MB --curve off`.",
        only="^sustained|^throughput|^lag.*p99|^full sync|^SET p99 during|^SET, then WAIT 1, pair"
        "|^SET and WAIT 1 in a pipeline, pair|^SET with ack=1, pair",
    ),
    "persistence": Section(
        "Persistence",
        "Both servers write to the same disk. shmcache has `--workers 1 --log-size 64MB`.",
        only="^snapshot|^SET p99 during|^restore, to|kill -9|^SETs with",
    ),
    "languages": Section(
        "Shared-memory reads for Redis clients",
        "One client waits for each reply, over a Unix socket. At shmcache it has its "
        "[adapter](../../guides/local-reads.md). Values have 64 bytes. The mix is per command.",
        trial="--calls 10 --rounds 1",
        command="languages",
    ),
    "network": Section(
        "Pipelined writes",
        "One local client sends pipelines of 100 commands.",
        only="batches",
        command="network",
    ),
    "collections": Section(
        "Collections",
        "Local reads of small collections, and memory use. The rows from GEOSEARCHSTORE on are "
        "[cross-shard commands](../benchmarks.md#large-cross-shard-commands) with eight workers.",
        command="collections",
    ),
    "contention": Section(
        "Reads under write load", "One process reads the keys that another overwrites.", command="contention"
    ),
    "growth": Section(
        "Pauses during growth", "One shard grows from empty, measured in the engine.", command="growth"
    ),
    "bulk": Section(
        "Bulk operations, 1 GB",
        _BULK,
        "--gb 1 --rows snapshot,restore,aof,sync,latency,shards",
        "--gb 0.002 --kinds 64-json",
        command="bulk",
    ),
    **{
        f"bulk-{kind}": Section(
            f"Bulk operations, 10 GB, values of {values}",
            _BULK,
            # With small values Valkey is the faster peer, and two Redis servers would need 28 GB.
            f"--gb 10 --kinds {kind}" + (" --peers valkey" if kind.startswith("64-") else ""),
            "--gb 0.002",
            command="bulk",
        )
        for kind, values in _KINDS.items()
    },
    "moves": Section(
        "Slot moves, 1 GB",
        _MOVES,
        f"--gb 1 --kinds {','.join(_KINDS)} --rounds 1",
        "--gb 0.002 --kinds 64-json",
        command="moves",
    ),
    "moves-large": Section(
        "Slot moves, 5 GB",
        _MOVES,
        "--gb 5 --kinds 64-json,1k-json --rounds 1",
        "--gb 0.002 --kinds 64-json",
        command="moves",
    ),
    "import": Section(
        "Following a Redis",
        "A Redis takes half of its peak write rate, while `shmcache import --follow` or a Redis replica "
        "copies it. The instance has `--memory 1GB`.",
        trial="--keys 500 --seconds 0.1 --rows set",
        command="import",
    ),
}

GROUPS: Final = {
    "port": (
        "Commands through the Redis port",
        "50 connections over loopback; `-P 16` means pipelines of 16. CPU is the time of all the server's "
        "processes per request. For `p99 at half`, all servers get a fixed rate: half of shmcache's peak.",
    ),
    "keyspace": (
        "Rate and CPU time",
        "50 connections over loopback; `-P 16` means pipelines of 16. The ratio compares the CPU time per "
        "request. For `p99 at half`, all servers get half of the slowest one's rate.",
    ),
    "stalls": (
        "Slow calls",
        "One connection sends 4,000 requests a second. The result counts from when a request was due. The "
        "column `p99` is that of the SETs alone, from when they were sent.",
    ),
    "patterns": ("Request patterns", "One redis-py client over loopback. shmcache has four workers."),
    "connections": ("New connections", "One client connects over loopback, reads a key and closes."),
    "sparse": ("Sparse writes", "One connection to the Redis port."),
    "contended": (
        "Latency beside cross-shard writes",
        "One Python client makes a call per millisecond, while 50 connections send pipelines of MSETs.",
    ),
    "queues": (
        "Job queues",
        "Empty jobs through the Redis port, ten at a time. BullMQ is its Python package. "
        "shmcache has its default of one worker per core.",
    ),
    "client": ("Multi-key and asyncio calls", "The Python client; redis-py uses a Unix socket."),
    "router": (
        "The router",
        "50 ZeroMQ connections over loopback, and as many to Redis.",
    ),
    "workers": (
        "Many workers",
        "Rows of the Redis port with 2 and 64 workers, which share the machine's cores.",
    ),
    "remote": (
        "The Python client over TCP",
        "One client waits for each call. shmcache has eight workers unless the row says otherwise.",
    ),
    "acknowledged": (
        "Acknowledged writes",
        "One client writes once a millisecond, and each primary has one replica on loopback. shmcache has "
        "two workers. The peers' side of `ack=1` is SET, then WAIT 1.",
    ),
}
"""The title and description of each `Row.group`."""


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
            "An empty list only redraws. These run only this way: languages, network, collections, "
            "contention, growth, bulk, bulk-64-json, bulk-64-random, bulk-1k-json, bulk-1k-random, moves, "
            "moves-large and import.",
        ),
    ] = None,
    trial: Annotated[
        bool, typer.Option("--trial", help="Use tiny sizes to check the set-up. The results mean nothing.")
    ] = False,
    libraries: Libraries = None,
) -> None:
    """Run the headline benchmarks (about 30 minutes) and write their tables, plots and hardware."""
    require_matplotlib()
    headlines = [name for name, section in SECTIONS.items() if not section.command]
    names = headlines if only is None else chosen_rows(only, tuple(SECTIONS)) if only else []
    file = directory / "results.json"
    setup = _setup(directory)
    results: dict[str, Any] = {"setup": setup, "benchmarks": {}}
    try:
        if file.exists():
            earlier = json.loads(file.read_text())
            results = {"setup": earlier["setup"], "benchmarks": earlier["benchmarks"]}
        if only is None:
            # The long benchmarks stay, with the set-up that they were measured on.
            kept = (item for item in results["benchmarks"].items() if item[0] not in headlines)
            benchmarks = {name: {"setup": results["setup"]} | found for name, found in kept}
            results = {"setup": setup, "benchmarks": benchmarks}
        directory.mkdir(parents=True, exist_ok=True)
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise typer.BadParameter(f"cannot use {file}: {error}") from error
    failed = []
    for name in names:
        if measured := _measure(name, trial, libraries):
            results["benchmarks"][name] = measured | ({} if setup == results["setup"] else {"setup": setup})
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


def _setup(directory: Path) -> dict[str, Any]:
    from .common.machine import hardware, versions

    # Names only: the values can be secrets.
    variables = sorted(name for name in os.environ if name.startswith("SHMCACHE_"))
    found = {"hardware": hardware(), "versions": versions(), "variables": variables}
    with contextlib.suppress(OSError, subprocess.CalledProcessError):
        words = "git", "-C", directory, "rev-parse", "--short=8", "HEAD"
        found["commit"] = subprocess.check_output(words, text=True, stderr=subprocess.DEVNULL).strip()
    return found


def _measure(name: str, trial: bool, libraries: Path | None) -> dict[str, Any] | None:
    """Runs the command that the page shows, in a new process. None if it failed."""
    section = SECTIONS[name]
    options = section.options or (f"--keys {BENCHMARKS[name][1]}" if name in BENCHMARKS else "")
    if trial:
        options = section.trial if name in BENCHMARKS else f"{options} {section.trial}"
    words = ["bench", section.command or name, *options.split()]
    command, began = " ".join(["shmcache", *words]), time.monotonic()
    if libraries and name == "commands":
        words += ["--libraries", str(libraries)]  # a local path, so the page omits it
    # The long benchmarks print their results as they come.
    print(command, end="\n" if section.command else " ... ", file=sys.stderr, flush=True)
    with subprocess.Popen(
        [sys.executable, "-m", "shmcache.cli", *words, "--json"], stdout=subprocess.PIPE
    ) as run:
        try:
            output, _ = run.communicate()
        except KeyboardInterrupt:
            # Ctrl-C has reached the benchmark too, which needs time to stop its servers.
            run.communicate()
            raise
    print("failed" if run.returncode else f"{time.monotonic() - began:.0f} s", file=sys.stderr)
    if run.returncode:
        return None
    return {"command": command, "trial": trial, "rows": json.loads(output)["rows"]}


def _rows(results: dict[str, Any], name: str) -> list[Row]:
    """One row for each work that is shown: that of the best peer."""
    works: dict[tuple[str, str], list[Row]] = {}
    for row in (Row(**row) for row in results["benchmarks"][name]["rows"]):
        if re.search(SECTIONS[name].only, row.work) and row.peer not in _NO_PEERS and not _lacks_peer(row):
            works.setdefault((row.group, row.work), []).append(row)
    return [_best(rows) for rows in works.values()]


def _best(rows: list[Row]) -> Row:
    """If that peer is no Redis, its note has the ratio to the best one that is."""
    ranked = sorted(rows, key=lambda row: row.ratio or math.inf)
    redis = next((row for row in ranked if row.ratio and re.search("(?i)redis|valkey", row.peer)), ranked[0])
    if redis is ranked[0]:
        return redis
    notes = f"{times(redis.ratio or 0)} against {redis.peer}", ranked[0].note
    return replace(ranked[0], note="; ".join(filter(None, notes)))


def _lacks_peer(row: Row) -> bool:
    return row.note.startswith(("peer missing", "skipped"))


def _summary(results: dict[str, Any]) -> list[str]:
    lines = ["| section | rows | shmcache leads | within 10 % | a peer leads |", "| --- " * 5 + "|"]
    for name, section in SECTIONS.items():
        if name in results["benchmarks"]:
            ratios = [row.ratio for row in _rows(results, name) if row.ratio]
            ahead, behind = sum(one > 1.1 for one in ratios), sum(one < 1 / 1.1 for one in ratios)
            cells = section.title, len(ratios), ahead, len(ratios) - ahead - behind, behind
            lines.append(f"| {' | '.join(map(str, cells))} |")
    return [
        "Each row compares shmcache with the best peer that ran. "
        "See also [the goals](../benchmarks.md#the-goals), "
        "and [why Redis wins where it does](further.md#where-redis-wins-and-why).",
        "",
        *lines,
        "",
    ]


def _setup_lines(setup: dict[str, Any]) -> list[str]:
    return [
        f"* Hardware: {setup['hardware']}.",
        f"* Versions: {', '.join(f'{name} {version}' for name, version in setup['versions'].items())}.",
        *([f"* Commit: {setup['commit']}."] if "commit" in setup else []),
        *(f"* The environment variable `{name}` was set." for name in setup["variables"]),
    ]


def page(results: dict[str, Any]) -> str:
    """The Markdown page for the contents of results.json."""
    setup, benchmarks = results["setup"], results["benchmarks"]
    lines = ["<!-- Generated by `shmcache bench report`; do not edit. -->", "# Benchmark results", ""]
    if any(found["trial"] for found in benchmarks.values()):
        lines += ["**This is a trial run with tiny sizes. Its results mean nothing.**", ""]
    lines += [
        *_summary(results),
        *_setup_lines(setup),
        "* Servers have default options, except for `--memory`, addresses and what a section names.",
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
            if own := benchmarks[name].get("setup"):
                lines += ["This section was measured with a different set-up:", "", *_setup_lines(own), ""]
            if absent := {
                row["peer"] or row["work"] for row in benchmarks[name]["rows"] if _lacks_peer(Row(**row))
            }:
                lines += [f"Not installed: {', '.join(sorted(absent))}.", ""]
            if any(row.ratio for row in rows):
                lines += [f"![{section.title}: ratios to the peers]({name}.svg)", ""]
            for group in dict.fromkeys(row.group for row in rows):
                if group:
                    lines += ["", f"### {GROUPS[group][0]}", "", GROUPS[group][1], ""]
                lines += _table([row for row in rows if row.group == group])
    return "\n".join(lines) + "\n"


def _table(rows: list[Row]) -> list[str]:
    """Leaves out empty columns."""
    head = (
        *("work", "shmcache", "p99", "CPU", "p99 at half"),
        *("peer", "peer's result", "peer's p99", "peer's CPU", "peer's p99 at half", "ratio", "note"),
    )
    body = []
    for row in rows:
        ours = [row.work, *_cells(row.value, row.unit, row.p99_us, row.cpu_us, row.half_p99_us)]
        theirs = _cells(row.peer_value, row.unit, row.peer_p99_us, row.peer_cpu_us, row.peer_half_p99_us)
        ratio = "" if not row.ratio else times(row.ratio) if row.ratio >= 1 else f"**{times(row.ratio)}**"
        body.append([*ours, row.peer, *theirs, ratio, re.sub("noisy: .*", "noisy", row.note)])
    columns = [at for at in range(len(head)) if any(cells[at] for cells in body)]
    return [
        "| " + " | ".join(cells[at] for at in columns) + " |" for cells in (head, ["---"] * len(head), *body)
    ]


def _cells(
    value: float | None, unit: str, p99_us: float | None, cpu_us: float | None, half_p99_us: float | None
) -> list[str]:
    """Leaves out the CPU time where it is the result itself."""
    details = (p99_us, None if cpu_us == value else cpu_us, half_p99_us)
    return [_amount(value, unit), *(_amount(each, "us") for each in details)]


def _amount(value: float | None, unit: str) -> str:
    if value is None:
        return ""
    if unit in ("loads", "instances") and value == 1:
        unit = unit[:-1]
    return f"{number(value)}x" if unit == "ratio" else f"{number(value)} {unit}"
