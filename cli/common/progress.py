"""Progress on stderr: one line that is rewritten on a terminal, and otherwise a line every few seconds."""

import contextlib
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from shmcache.limits import PROGRESS_LINE_S
from shmcache.option_values import format_size
from shmcache.protocol.progress import Estimator, Progress
from shmcache.protocol.shown import shown

Current = Callable[[], Progress | None]


def progress_line(found: dict[str, Any]) -> str:
    """For an entry of the list `progress` in a status."""
    peer = "".join(f" {direction} {found[direction]}" for direction in ("from", "to") if direction in found)
    return shown(f"{found['operation']}{peer}: {Progress.from_json(found).text()}")


class Update(Protocol):
    """What moves a bar."""

    def __call__(self, done: float, new_total: float | None = None, /) -> None:
        """`done` so far; the total, if it is another one by now."""


@contextlib.contextmanager
def progress_bar(
    what: str, total: float | None, unit: str = "bytes", *, has_lines: bool = True
) -> Iterator[Update]:
    """Shows work that the caller counts. `unit`: `bytes`, or the word after a number."""
    estimator = Estimator(what)

    def update(done: float, new_total: float | None = None) -> None:
        nonlocal total
        total = new_total or total
        estimator.note(done, total)

    def amount(number: float) -> str:
        return format_size(int(number)) if unit == "bytes" else f"{number:,.0f} {unit}"

    def detail() -> str:
        speed = estimator.speed()
        return f" ({amount(estimator.done)}" + (f", {amount(speed)}/s)" if speed else ")")

    update(0)
    with showing(estimator.progress, detail, has_lines=has_lines):
        yield update


@contextlib.contextmanager
def showing(current: Current, detail: Callable[[], str] = str, *, has_lines: bool = True) -> Iterator[None]:
    """Shows `current()` while the block runs. A thread calls it, so a blocked command shows its stall.

    Without `has_lines`, only a terminal gets any output.
    """
    if sys.stderr.isatty():
        with _bar(current, detail):
            yield
        return
    has_ended = threading.Event()

    def print_lines() -> None:
        # Progress is not worth a traceback if stderr is closed or full.
        with contextlib.suppress(OSError):
            while has_lines and not has_ended.wait(PROGRESS_LINE_S):
                if progress := current():
                    sys.stderr.write(f"{progress}{detail()}\n")

    thread = threading.Thread(target=print_lines, name="progress", daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()


def _bar(current: Current, detail: Callable[[], str]) -> contextlib.AbstractContextManager[Any]:
    from rich.console import Console
    from rich.live import Live
    from rich.progress_bar import ProgressBar
    from rich.table import Table
    from rich.text import Text

    def render() -> Table:
        line = Table.grid(padding=(0, 1))
        if progress := current():
            bar = ProgressBar(None if progress.fraction is None else 1, progress.fraction or 0, width=20)
            line.add_row(Text(progress.operation), bar, Text(progress.text() + detail(), no_wrap=True))
        return line

    return Live(get_renderable=render, console=Console(stderr=True), transient=True, refresh_per_second=10)
