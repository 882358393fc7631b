"""Recovery from errors that does not swallow the exception of a signal handler."""

import contextlib
from collections.abc import Iterator

from .._engine import is_interrupt


@contextlib.contextmanager
def suppress_errors(kind: type[Exception] = Exception) -> Iterator[None]:
    """As `contextlib.suppress`."""
    try:
        yield
    except kind as error:
        if is_interrupt(error):
            raise
