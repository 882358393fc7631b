"""`shmcache bench slowest`: the slowest call of every kind, which shows a lost wake-up."""

from typing import Annotated

import typer

from ...common.options import Json
from ..common.results import chosen_rows, emit, worker_counts

WAYS = ("shm", "shm-asyncio", "tcp", "tcp-asyncio")


def slowest(
    workers: Annotated[
        str, typer.Option("--workers", help="Worker counts to measure, comma-separated.")
    ] = "1,2,4",
    ways: Annotated[
        str, typer.Option("--ways", help="Kinds of client to measure, comma-separated.")
    ] = ",".join(WAYS),
    seconds: Annotated[float, typer.Option("--seconds", help="Seconds per row.", min=0.001, max=60)] = 0.2,
    as_json: Json = False,
) -> None:
    """Measure the median, p99 and maximum latency of every kind of client call."""
    from .slowest_rows import run

    rows = run(worker_counts(workers), chosen_rows(ways, WAYS), seconds)
    emit({"benchmark": "slowest"}, "slowest call", rows, as_json)
