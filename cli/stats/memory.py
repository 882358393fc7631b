"""`shmcache stats memory`: memory by pattern of key, TTL and idle time, and the largest keys."""

import json
import os
import sys
from typing import Annotated, Any

import typer

from shmcache.limits import SURVEY_PATTERNS_MAX, SURVEY_SAMPLE_ENTRIES
from shmcache.option_values import format_size
from shmcache.protocol.shown import shown

from ..common import reply
from ..common.instance import Instance
from ..common.options import Json, Timeout
from ..common.sets import note_one_node
from .curve import show_curve

_NAME_CELLS = 120


def memory(
    name: Instance = "",
    globs: Annotated[
        list[str] | None,
        typer.Option("--pattern", metavar="GLOB", help="Count matching keys as one row. Repeatable; the first match wins."),
    ] = None,
    everything: Annotated[bool, typer.Option("--all", help="Scan every key instead of a sample.")] = False,
    sample: Annotated[int, typer.Option(help="Approximate number of entries to sample.", min=1000)] = SURVEY_SAMPLE_ENTRIES,
    top: Annotated[int, typer.Option(help="Number of patterns to show.", min=1, max=SURVEY_PATTERNS_MAX)] = 20,
    largest: Annotated[int, typer.Option(help="Number of largest keys to show.", min=0, max=SURVEY_PATTERNS_MAX)] = 10,
    curve: Annotated[
        str | None,
        typer.Option(metavar="DURATION", help="Sample accesses for this long (such as 10m) and predict the hit ratio at other memory sizes."),
    ] = None,
    timeout: Timeout = 2.0,
    as_json: Json = False,
) -> None:
    """Show memory usage by key pattern, TTL and idle time, and the largest keys."""
    from shmcache.observation.survey import survey

    note_one_node(name)
    if curve is not None:
        show_curve(name, curve, timeout, as_json)
        return
    asked = [os.fsencode(glob) for glob in globs or ()]
    size = None if everything else sample
    found = survey(name, globs=asked, sample=size, patterns=top, largest=largest, timeout=timeout)
    if as_json:
        found["patterns"] = [reply.as_json(row) for row in found["patterns"]]
        found["largest"] = [reply.as_json(row) for row in found["largest"]]
        print(json.dumps(found))
    else:
        _print(found, asked)
    if found["silent_shards"]:
        workers = ", ".join(map(str, found["silent_shards"]))
        cause = f"worker {workers} is down or busy"
        print(f"shmcache: {cause}: its large collections count as (others)", file=sys.stderr)


def _print(found: dict[str, Any], asked: list[bytes]) -> None:
    from .table import print_table

    used, limit, total = format_size(found["used_bytes"]), format_size(found["memory_bytes"]), found["total"]
    seen = "all" if found["sampled"] == 1 else f"1 in {1 / found['sampled']:,.0f}"
    print(f"{found['keys']:,} keys, {used} of {limit} used; scanned {seen} in {found['seconds']:.1f} s")
    if not total["bytes"]:
        return
    groups = [(_label(row, "pattern"), row) for row in found["patterns"]]
    if found["others"]["bytes"]:
        more = f": {found['more_patterns']:,} more" if found["more_patterns"] else ""
        groups.append((f"(others{more})", found["others"]))
    idle = "IDLE" if found["idle_since"] == "access" else "UNWRITTEN"
    rows = [["PATTERN", "KEYS", "MEMORY", "MEAN", "NO TTL", f"{idle} > 1 H"]]
    for label, row in [*groups, ("(all keys)", total)]:
        size = row["bytes"]
        margin = f" +-{max(row['bytes_margin'] / size, 0.01):.0%}" if row["bytes_margin"] else ""
        mean = format_size(size / row["keys"]) if row["keys"] else "-"
        shares = _share(row["ttl_bytes"], "none"), _share(row["idle_bytes"], "under_1d", "longer")
        rows.append([label, f"{row['keys']:,}", format_size(size) + margin, mean, *shares])
    matched = {row["pattern"] for row in found["patterns"]}
    rows[-1:-1] = [[shown(glob, _NAME_CELLS), "0", "-", "-", "-", "-"] for glob in asked if glob not in matched]
    if found["dead_bytes"]:
        rows.append(["(expired or deleted)", "", format_size(found["dead_bytes"]), "", "", ""])
    print()
    print_table(rows, "<>>>>>", cut=0)

    ttls, idles = ([_share(total[field], span) for span in total[field]] for field in ("ttl_bytes", "idle_bytes"))
    spans = ["MEMORY BY", "< 1 MIN", "< 1 H", "< 1 D", "LONGER", "NONE"]
    print()
    print_table([spans, ["TTL", *ttls], [f"time since {found['idle_since']}", *idles, ""]], "<>>>>>", cut=0)

    if found["largest"]:
        rows = [["LARGEST" if found["sampled"] == 1 else "LARGEST IN THE SAMPLE", "TYPE", "MEMORY", "ELEMENTS"]]
        for row in found["largest"]:
            elements = "" if row["elements"] is None else f"{row['elements']:,}"
            rows.append([_label(row, "name"), row["type"], format_size(row["bytes"]), elements])
        print()
        print_table(rows, "<<>>", cut=0)


def _label(row: dict[str, Any], field: str) -> str:
    return (f"(db {row['database']}) " if row["database"] else "") + (shown(row[field], _NAME_CELLS) or '""')


def _share(sizes: dict[str, int], *spans: str) -> str:
    whole = sum(sizes.values())
    return f"{sum(sizes[span] for span in spans) / whole:.0%}" if whole else "-"
