"""Output into a pipe whose reader leaves early, as in `shmcache ... | head -1`.

A command finishes its work and keeps its exit code, so `doctor | head` still tells of a failure. Typer and Rich would exit with 1.
"""

import io
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


class _Pipe(io.FileIO):
    exit_code: int | None = None

    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except BrokenPipeError:
            code, _Pipe.exit_code = _Pipe.exit_code, None
            if code is not None:
                raise SystemExit(code) from None
            return len(data)


def end_with_reader(code: int = 0) -> None:
    """For a command whose only work is a long output: exit with this code when nobody reads it any more."""
    _Pipe.exit_code = code


@contextmanager
def closable_stdout() -> Iterator[None]:
    """Around the whole command."""
    old = sys.stdout
    if isinstance(old, io.TextIOWrapper) and old is sys.__stdout__ and not old.isatty() and not old.seekable():
        pipe = io.BufferedWriter(_Pipe(old.fileno(), "w", closefd=False))
        sys.stdout = io.TextIOWrapper(pipe, old.encoding, old.errors, line_buffering=old.write_through, write_through=True)
    try:
        yield
    finally:
        _Pipe.exit_code = None
