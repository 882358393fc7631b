"""`shmcache bench cache`: the cache object against the libraries that people use for the same job."""

from typing import Annotated

import typer

from ...common.options import Json
from ..common.plot import Plot
from ..common.results import chosen_rows, emit

ROWS = ("start", "crowd", "killed", "hit", "model", "write", "limits", "view", "near", "memory", "large", "django")


def cache(
    rows: Annotated[str, typer.Option("--rows", help=f"Rows to measure, comma-separated: {', '.join(ROWS)}.")] = ",".join(ROWS),
    seconds: Annotated[float, typer.Option("--seconds", help="Seconds per row, round and peer.", min=0.001, max=60)] = 0.1,
    processes: Annotated[int, typer.Option("--processes", help="Number of processes that miss one key at once.", min=2, max=5000)] = 1000,
    as_json: Json = False,
    plot: Plot = None,
    megabytes: Annotated[float, typer.Option("--mb", help="Size of the largest values in the row `large`.", min=0.1, max=400)] = 100,
) -> None:
    """Compare shmcache.Cache with Redis, diskcache and other caches: startup, calls, stampedes, views and a Django request."""
    from .cache_rows import run

    found = run(chosen_rows(rows, ROWS), seconds, processes, megabytes)
    emit({"benchmark": "cache"}, "cache", found, as_json, plot)
