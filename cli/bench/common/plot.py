"""Benchmark rows as a bar chart of their ratios to the peers, and miss-ratio curves."""

import importlib.util
import math
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

if TYPE_CHECKING:
    from matplotlib.figure import Figure

    from .results import Row

# The background is transparent, so each colour needs enough contrast on both white and near-black pages.
_TEXT: Final = "#787f87"
_AHEAD: Final = "#2f81d6"
_BEHIND: Final = "#d9730d"
_CURVES: Final = (_AHEAD, _BEHIND, "#2da44e", "#a371f7", "#d1498b", "#1b9aaa", "#b08800", _TEXT)
_STYLE: Final[dict[Any, Any]] = {
    "font.size": 9,
    "font.sans-serif": ["DejaVu Sans", "Verdana", "Arial"],
    "svg.fonttype": "none",  # text stays text, which keeps the file small
    "svg.hashsalt": "shmcache",  # the same rows give the same bytes
    **dict.fromkeys(("text.color", "axes.edgecolor", "axes.labelcolor", "xtick.color", "ytick.color"), _TEXT),
}


def require_matplotlib() -> None:
    """Fails before a benchmark has spent minutes on results that cannot be drawn."""
    if importlib.util.find_spec("matplotlib") is None:
        raise typer.BadParameter("plots need matplotlib: pip install matplotlib")


def _checked(path: Path | None) -> Path | None:
    if path is not None:
        if path.suffix != ".svg":
            raise typer.BadParameter("the file name must end in .svg")
        if not path.parent.is_dir():
            raise typer.BadParameter(f"the directory {path.parent} does not exist")
        require_matplotlib()
    return path


def _option(what: str) -> Any:
    text = f"Also draw {what} into this SVG file."
    return typer.Option("--plot", help=text, metavar="FILE.svg", dir_okay=False, callback=_checked)


Plot = Annotated[Path | None, _option("the ratios to the peers")]
Curves = Annotated[Path | None, _option("the miss-ratio curves")]


def times(ratio: float) -> str:
    """A ratio with the precision that a benchmark can claim."""
    if ratio < 0.1:
        return f"{ratio:.2g}x"
    return f"{ratio:,.{0 if ratio >= 10 else 1 if ratio >= 2 else 2}f}x"


def draw(path: Path, title: str, rows: Sequence["Row"]) -> bool:
    """Writes one bar for each row that has a peer. Returns False, and writes nothing, if no row has one."""
    import matplotlib
    from matplotlib.figure import Figure

    peers = {row.peer for row in rows if row.ratio}
    if not peers:
        return False
    bars = [
        (f"{row.work} vs {row.peer}" if len(peers) > 1 else row.work, row.ratio) for row in rows if row.ratio
    ]
    if len(peers) == 1:
        title = f"{title}, against {peers.pop()}"
    # Lengths are logarithms, so that "twice as good" and "half as good" are equally long.
    lengths = [math.log10(ratio) for _, ratio in bars]
    low, high = min(-0.1, *lengths), max(0.1, *lengths)
    margin = (high - low) * 0.2
    with matplotlib.rc_context(_STYLE):
        figure = Figure(figsize=(4.4, 0.24 * len(bars)))
        axes = figure.add_axes((0, 0, 1, 1))
        colours = [_AHEAD if length >= 0 else _BEHIND for length in lengths]
        drawn = axes.barh(range(len(bars)), lengths, height=0.66, color=colours)
        axes.bar_label(drawn, [times(ratio) for _, ratio in bars], padding=3)
        axes.axvline(0, color=_TEXT, linewidth=0.8)
        axes.set(xlim=(low - margin, high + margin), ylim=(len(bars) - 0.4, -0.6))
        axes.set_yticks(range(len(bars)), [label for label, _ in bars])
        axes.set_xticks([0], ["1x"])
        axes.set_xlabel("left: the peer is better; right: shmcache is better (log scale)")
        axes.set_title(title, fontweight="bold", fontsize=10)
        axes.tick_params(length=0)
        axes.spines[:].set_visible(False)
        _save(figure, path)
    return True


def draw_curves(path: Path, panels: Mapping[tuple[str, str], Mapping[str, Mapping[float, float]]]) -> None:
    """`panels`: (comparison, trace) -> cache -> size in percent -> miss ratio. A comparison is a row."""
    import matplotlib
    from matplotlib.figure import Figure

    rows, columns = (list(dict.fromkeys(names)) for names in zip(*panels, strict=True))
    caches = list(dict.fromkeys(cache for curves in panels.values() for cache in curves))
    lines = {}
    with matplotlib.rc_context(_STYLE):
        figure = Figure(figsize=(3.2 * len(columns), 2.6 * len(rows)), layout="constrained")
        for (row, column), curves in panels.items():
            place = rows.index(row) * len(columns) + columns.index(column)
            axes = figure.add_subplot(len(rows), len(columns), place + 1)
            for cache, curve in curves.items():
                colour = _CURVES[caches.index(cache) % len(_CURVES)]
                style = ".--" if cache.endswith("model") else ".-"
                (lines[cache],) = axes.plot(list(curve), list(curve.values()), style, color=colour)
            axes.set_title(f"{column}\n{row}", fontsize=9, parse_math=False)
            axes.set(xlabel="cache size, % of the trace", ylabel="miss ratio")
            axes.spines[["top", "right"]].set_visible(False)
        figure.legend(lines.values(), lines, loc="upper left", bbox_to_anchor=(1, 1), frameon=False)
        _save(figure, path)


def _save(figure: "Figure", path: Path) -> None:
    anonymous = dict.fromkeys(("Date", "Creator", "Format", "Type"))
    figure.savefig(path, format="svg", transparent=True, bbox_inches="tight", metadata=anonymous)
