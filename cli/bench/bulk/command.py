"""The options of `shmcache bench bulk`."""

import shutil
import sys
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import typer

from ...common.options import Json
from ..common.launcher import one_interrupt
from ..common.results import Row, chosen_rows, emit, number

_WORK: Final = ("snapshot", "restore", "aof", "sync", "latency", "shards", "growth")
_FILES_PER_GB: Final = 3
"""The most that one server has on disk at once: three snapshots."""


def bulk(
    gb: Annotated[
        float,
        typer.Option("--gb", help="Size of the data in shmcache's memory.", min=0.0001, max=100_000),
    ] = 1,
    kinds: Annotated[
        str,
        typer.Option("--kinds", help="Values, each measured on its own: 64 bytes or 1 KB, JSON or random."),
    ] = "64-json,64-random,1k-json,1k-random",
    rows: Annotated[
        str,
        typer.Option(
            "--rows",
            help="Measurements: snapshot, restore, aof (replay), sync (full sync), latency (of SET during "
            "a full sync), shards (a snapshot of two against one), growth (against a tenth of the data).",
        ),
    ] = ",".join(_WORK),
    peers: Annotated[
        str, typer.Option("--peers", help="Servers to compare with. An empty list measures only shmcache.")
    ] = "redis,valkey",
    folder: Annotated[
        Path | None,
        typer.Option(
            "--folder",
            help="Write the files below this directory, instead of the temporary one.",
            exists=True,
            file_okay=False,
            resolve_path=True,
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Compare snapshots, restores, AOF replays and full syncs with Redis and Valkey, and project them."""
    from ..common.dataset import GB, KINDS, Dataset
    from .measuring import OPERATIONS, OURS, PEERS, measure
    from .rows import Comparison

    chosen_kinds, work = chosen_rows(kinds, tuple(KINDS)), chosen_rows(rows, _WORK)
    chosen_peers = chosen_rows(peers, tuple(PEERS)) if peers else []
    operations = OPERATIONS.keys() & work
    if "growth" in work and not operations:
        raise typer.BadParameter(f"the row growth needs one of {', '.join(OPERATIONS)}")
    parent = folder or Path(tempfile.gettempdir())
    if not (free_gb := shutil.disk_usage(parent).free / GB) >= gb * _FILES_PER_GB:
        raise typer.BadParameter(
            f"{parent} has {free_gb:.1f} GB free, and {gb * _FILES_PER_GB:g} GB are needed: "
            "lower --gb, or choose another --folder"
        )
    found: list[Row] = []
    with one_interrupt():
        for kind in chosen_kinds:
            data, label, tenth = Dataset.of_size(KINDS[kind], gb), f"{kind}, {gb:g} GB", None
            ours = measure(OURS, data, work, parent, label)
            if "growth" in work:
                small = Dataset.of_size(KINDS[kind], gb / 10)
                tenth = measure(OURS, small, operations, parent, f"{kind}, {gb / 10:g} GB")
            theirs = [measure(peer, data, work, parent, label) for peer in chosen_peers]
            for row in Comparison(data, ours, theirs, tenth).rows(work):
                found.append(row := replace(row, work=f"{kind}: {row.work}"))
                # An error in a later kind must not cost these results.
                if as_json or kind != chosen_kinds[-1]:
                    print(f"{row.work}: {number(row.value)} {row.unit} ({row.note})", file=sys.stderr)
    emit({"benchmark": "bulk", "gb": gb}, f"bulk operations, {gb:g} GB", found, as_json)
