"""`shmcache bench eviction`: options and output."""

import dataclasses
from pathlib import Path
from typing import Annotated, Final

import typer

from ...common.options import Json
from ..common.plot import Curves, draw_curves
from ..common.results import Row, chosen_rows, emit

_ROWS: Final = ("keys", "models", "sizes", "peers")


def _percents(text: str) -> list[float]:
    try:
        percents = sorted({float(word) for word in text.split(",")})
        if all(0 < percent <= 100 for percent in percents):
            return percents
    except ValueError:
        pass
    raise typer.BadParameter(f"--percents takes numbers above 0 and up to 100, not {text!r}")


def eviction(
    files: Annotated[
        list[Path],
        typer.Argument(help="Trace files, as for `bench replay`.", exists=True, dir_okay=False),
    ],
    percents: Annotated[
        str, typer.Option("--percents", help="Cache sizes, in percent of each trace's keys or bytes.")
    ] = "1,5,10,25",
    policies: Annotated[
        str, typer.Option("--policies", help="Eviction policies. The first is compared with all others.")
    ] = "allkeys-density,allkeys-lru,allkeys-lfu",
    rows: Annotated[
        str,
        typer.Option(
            "--rows",
            help="Comparisons: keys (equal numbers of keys), models (the same, with models of LRU, S3-FIFO "
            "and density), sizes (mixed value sizes), peers (Redis and Memcached). Also: shares (servers "
            "with all keys in one of four shards).",
        ),
    ] = ",".join(_ROWS),
    limit: Annotated[
        int | None, typer.Option("--limit", help="Replay only this many requests of each trace.", min=1)
    ] = None,
    as_json: Json = False,
    plot: Curves = None,
) -> None:
    """Compare the miss ratios of eviction policies on recorded traces, also with Redis and Memcached."""
    from shmcache._engine import POLICIES

    from . import eviction, eviction_shares
    from .trace import read

    chosen, sizes = chosen_rows(rows, (*_ROWS, "shares")), _percents(percents)
    evicting = tuple(policy for policy in POLICIES if policy.startswith("allkeys-"))
    compared = list(dict.fromkeys(chosen_rows(policies, evicting)))
    has_equal_names = len({file.name for file in files}) < len(files)
    traces = {str(file) if has_equal_names else file.name: read(file).head(limit) for file in files}
    points: list[eviction.Point] = []
    skipped = []
    skewed: list[Row] = []
    for name, trace in traces.items():
        replays = eviction.Replays(name, trace, compared)
        for percent in sizes:
            if "keys" in chosen or "models" in chosen:
                points += replays.keys(percent, with_models="models" in chosen)
            if "sizes" in chosen:
                points += replays.sizes(percent)
            if "peers" in chosen:
                points += replays.peers(percent)
            if "shares" in chosen:
                skewed += eviction_shares.rows(name, trace, percent, compared[0])
        skipped += [dataclasses.replace(row, group="Not measured") for row in replays.skipped]
    about: dict[str, object] = {"benchmark": "eviction", "points": list(map(dataclasses.asdict, points))}
    emit(about, "eviction", skipped + eviction.rows(points, compared[0]) + skewed, as_json)
    if plot is not None:
        panels: dict[tuple[str, str], dict[str, dict[float, float]]] = {}
        for one in points:
            curves = panels.setdefault((eviction.TITLES[one.comparison], one.trace), {})
            curves.setdefault(one.cache, {})[one.percent] = one.miss_ratio
        if not panels:
            typer.echo(f"{plot} was not written: nothing was measured", err=True)
            raise typer.Exit(1)
        draw_curves(plot, panels)
