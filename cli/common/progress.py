"""A progress bar on stderr with rate and time left."""

import contextlib
import sys
import time
from collections.abc import Iterator
from typing import Any, Protocol

from shmcache.limits import PROGRESS_LINE_S
from shmcache.option_values import format_size


class Update(Protocol):
    """What moves a bar."""

    def __call__(self, done: float, new_total: float | None = None, /) -> None:
        """`done` so far; the total, if it is another one by now."""


@contextlib.contextmanager
def progress_bar(what: str, total: float | None, unit: str = "bytes", *, quiet: bool = False) -> Iterator[Update]:
    """A bar while the block runs, if stderr is a terminal; yields what moves it. `unit`: `bytes`, or the word behind a number."""
    from rich.console import Console
    from rich.progress import (
        BarColumn,
        Progress,
        ProgressColumn,
        TaskProgressColumn,
        TextColumn,
        TimeRemainingColumn,
    )
    from rich.text import Text

    def amount(number: float) -> str:
        return format_size(int(number)) if unit == "bytes" else f"{number:,.0f} {unit}"

    class Done(ProgressColumn):
        def render(self, task: Any) -> Text:
            return Text(amount(task.completed))

    class Rate(ProgressColumn):
        def render(self, task: Any) -> Text:
            speed = task.finished_speed or task.speed
            return Text(f"{amount(speed)}/s" if speed else "")

    console = Console(stderr=True)
    columns = (TextColumn(what), BarColumn(), TaskProgressColumn(), Done(), Rate(), TimeRemainingColumn())
    with Progress(*columns, console=console, disable=quiet or not console.is_terminal, transient=True) as bar:
        task = bar.add_task(what, total=total)

        def update(done: float, new_total: float | None = None) -> None:
            bar.update(task, completed=done, total=new_total)

        yield update


@contextlib.contextmanager
def progress_lines(what: str, total: int, unit: str) -> Iterator[Update]:
    """For work that may take hours: the bar on a terminal, and otherwise a line every few seconds."""
    if sys.stderr.isatty():
        with progress_bar(what, total, unit) as bar:
            yield bar
        return
    printed_at = time.monotonic()

    def update(done: float, new_total: float | None = None) -> None:
        nonlocal printed_at, total
        total = int(new_total or total)
        if time.monotonic() - printed_at >= PROGRESS_LINE_S:
            printed_at = time.monotonic()
            print(f"{what}: {100 * done / total:.0f} % of {total:,} {unit}", file=sys.stderr, flush=True)

    yield update
