"""`shmcache bench scaling`: whether any command's cost grows faster than its number of elements."""

from typing import Annotated

import typer

from shmcache._engine import POLICIES

from ...common.options import Json
from ..common.results import chosen_rows, emit, worker_counts


def scaling(
    elements: Annotated[
        int, typer.Option("--elements", "-n", help="The larger number of elements.", min=1_000, max=1_000_000)
    ] = 50_000,
    workers: Annotated[
        str, typer.Option("--workers", help="Worker counts to measure, comma-separated.")
    ] = "1,2",
    policies: Annotated[
        str, typer.Option("--policies", help="Eviction policies to measure, comma-separated; default: all.")
    ] = "",
    rows: Annotated[str, typer.Option("--rows", help="Rows to measure, comma-separated; default: all.")] = "",
    as_json: Json = False,
) -> None:
    """Measure how the CPU time grows when a command gets ten times the elements."""
    from .scaling_cases import CASES
    from .scaling_rows import run

    found = run(
        elements,
        worker_counts(workers),
        chosen_rows(policies, tuple(POLICIES)) if policies else list(POLICIES),
        chosen_rows(rows, tuple(CASES)) if rows else list(CASES),
    )
    emit({"benchmark": "scaling", "elements": elements}, f"scaling, {elements:,} elements", found, as_json)
