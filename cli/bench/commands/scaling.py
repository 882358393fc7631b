"""`shmcache bench scaling`: whether any command's cost grows faster than it does in Redis."""

from typing import Annotated

import typer

from shmcache._engine import POLICIES
from shmcache.errors import ShmcacheError

from ...common.options import Json
from ..common.results import chosen_rows, emit, worker_counts

_ROWS_HELP = (
    "Rows to measure, comma-separated: commands, GROUP:COMMAND, or the groups arguments, elements, others, "
    "keys, pending, consumers, connections. By default it measures all, and the table has only the misses."
)


def scaling(
    elements: Annotated[
        int, typer.Option("--elements", "-n", help="The larger number of elements.", min=1_000, max=1_000_000)
    ] = 50_000,
    workers: Annotated[
        str, typer.Option("--workers", help="Worker counts to measure, comma-separated.")
    ] = "1,8",
    policies: Annotated[
        str, typer.Option("--policies", help="Eviction policies to measure, comma-separated, or `all`.")
    ] = "allkeys-density",
    rows: Annotated[str, typer.Option("--rows", help=_ROWS_HELP)] = "",
    as_json: Json = False,
) -> None:
    """Compare with Redis how each command's CPU time grows with ten times the data or connections."""
    from ..common.contest import RunFailed
    from ..common.launcher import PeerMissing
    from .scaling_rows import MISSED, run

    names = list(POLICIES) if policies in ("", "all") else chosen_rows(policies, tuple(POLICIES))
    try:
        found = run(elements, worker_counts(workers), names, chosen_cases(rows))
    except (PeerMissing, RunFailed) as error:
        raise ShmcacheError(str(error)) from None
    if not rows and not as_json:
        found = [row for row in found if row.note.startswith(MISSED) or row.value is None]
    emit({"benchmark": "scaling", "elements": elements}, f"scaling, {elements:,} elements", found, as_json)


def chosen_cases(rows: str) -> dict[str, list[str]]:
    """The cases of each group that `--rows` selects."""
    from .scaling_states import GROUPS

    selected: dict[str, list[tuple[str, str]]] = {}
    for title, group in GROUPS.items():
        for name in group.cases:
            commands = [command.split()[0] for command in name.rpartition("=>")[2].split(";")]
            for word in (title, *commands, *(f"{title}:{command}" for command in commands)):
                selected.setdefault(word, []).append((title, name))
    if unknown := set(rows.split(",") if rows else ()) - set(selected):
        raise typer.BadParameter(f"unknown row {', '.join(map(repr, sorted(unknown)))}. {_ROWS_HELP}")
    chosen: dict[str, list[str]] = {}
    for title, name in dict.fromkeys(
        one for word in (rows.split(",") if rows else GROUPS) for one in selected[word]
    ):
        chosen.setdefault(title, []).append(name)
    return chosen
