"""`shmcache bench slowest`: the slowest call of every kind, which shows a lost wake-up."""

import dataclasses
import json
from typing import Annotated

import typer

from ..options import Json
from .suite import chosen_rows, show

WAYS = ("shm", "shm-asyncio", "tcp", "tcp-asyncio")


def slowest(
    workers: Annotated[str, typer.Option("--workers", help="Worker counts, with commas between.")] = "1,2,4",
    ways: Annotated[str, typer.Option("--ways", help="Clients, with commas between.")] = ",".join(WAYS),
    seconds: Annotated[float, typer.Option("--seconds", help="For each row.", min=0.001, max=60)] = 0.2,
    as_json: Json = False,
) -> None:
    """Median, p99 and the slowest call of every kind of client call. On an idle machine none takes 10 ms."""
    from .slowest_rows import run

    counts = workers.split(",")
    if not all(count.isdecimal() and int(count) > 0 for count in counts):
        raise typer.BadParameter(f"--workers takes numbers from 1 on, such as 1,2,4, not {workers!r}")
    rows = run([int(count) for count in counts], chosen_rows(ways, WAYS), seconds)
    if as_json:
        found = [dataclasses.asdict(row) for row in rows]
        print(json.dumps({"benchmark": "slowest", "rows": found}, indent=1))
    else:
        show("slowest call", rows)
