"""`shmcache bench host`: what a large node costs idle and under load, and how long its data take to move."""

from pathlib import Path
from typing import Annotated

import typer

from ...common.options import Json
from ..common.launcher import one_interrupt
from ..common.results import Libraries, chosen_rows, emit

ROWS = ("idle", "sizes", "stages", "clients", "growth")


def host(
    rows: Annotated[
        str,
        typer.Option(
            "--rows",
            help="Measurements: idle (CPU time without requests), sizes (page tables, restart, snapshot, "
            "restore and full sync, projected to 256 GB), stages (CPU time of a request by process), "
            "clients (500 local processes), growth (slowest calls while filling to --small-gb).",
        ),
    ] = "idle,sizes",
    workers: Annotated[
        int, typer.Option("--workers", help="For idle, stages and clients.", min=1, max=256)
    ] = 64,
    small_gb: Annotated[float, typer.Option("--small-gb", help="The first size of the data.", min=0.001)] = 1,
    large_gb: Annotated[
        float, typer.Option("--large-gb", help="The second size. Its full sync needs twice as much memory.")
    ] = 10,
    folder: Annotated[
        Path | None,
        typer.Option(
            "--folder",
            help="Write the snapshots below this directory, instead of the temporary one.",
            exists=True,
            file_okay=False,
            resolve_path=True,
        ),
    ] = None,
    libraries: Libraries = None,
    as_json: Json = False,
) -> None:
    """Measure an instance with many workers and clients, and project a node of 256 GB from two sizes."""
    from . import clients, growth, idle, projection, stages

    chosen = chosen_rows(rows, ROWS)
    if large_gb <= small_gb:
        raise typer.BadParameter("--large-gb must be above --small-gb")
    with one_interrupt():
        found = idle.run(workers, folder) if "idle" in chosen else []
        found += projection.run(small_gb, large_gb, folder) if "sizes" in chosen else []
        found += stages.run(workers, libraries) if "stages" in chosen else []
        found += clients.run(workers) if "clients" in chosen else []
        found += growth.run(small_gb) if "growth" in chosen else []
    emit({"benchmark": "host"}, "a large host", found, as_json)
