"""Plain tables for the subcommands of `stats`."""

import shutil
import sys
from collections.abc import Sequence

from shmcache.protocol.shown import shown

_CUT_CELLS_MIN = 24


def print_columns(rows: Sequence[Sequence[str]], aligns: str, cut: int) -> None:
    """`aligns` has `<` or `>` for each column. On a terminal the column `cut` is cut to fit."""
    from rich.cells import cell_len

    from shmcache.observation.functions import short_call

    encoding = sys.stdout.encoding or "utf-8"
    texts = [[shown(cell).encode(encoding, "backslashreplace").decode(encoding) for cell in row] for row in rows]
    widths = [max(map(cell_len, column)) for column in zip(*texts, strict=True)]
    if sys.stdout.isatty():
        excess = sum(widths) + 2 * (len(widths) - 1) - shutil.get_terminal_size().columns
        widths[cut] = min(widths[cut], max(_CUT_CELLS_MIN, widths[cut] - excess))
        for row in texts:
            is_long = cell_len(row[cut]) > widths[cut]
            row[cut] = shown(short_call(row[cut]) if is_long else row[cut], widths[cut])
    for row in texts:
        gaps = (" " * (width - cell_len(cell)) for cell, width in zip(row, widths, strict=True))
        cells = (cell + gap if align == "<" else gap + cell for cell, gap, align in zip(row, gaps, aligns, strict=True))
        print("  ".join(cells).rstrip())
