"""The relay's part in function libraries, which otherwise travel in the log.

Slot moves and handshakes compare their digests.
"""

from pathlib import Path
from typing import Protocol

from .receiving.applying import Applier


class Store(Protocol):
    """Where the libraries of this instance are (server/common/function_libraries.py)."""

    digest: str
    paths: tuple[Path, Path]

    def look(self) -> None:
        """Bring `digest` up to date. Raises OSError."""


class Libraries:
    def __init__(self, store: Store, applier: Applier) -> None:
        self._store, self._applier = store, applier

    def digest(self) -> str | None:
        """None if the libraries cannot be read."""
        try:
            self._store.look()
        except OSError:
            return None
        return self._store.digest

    def compare(self, of_replica: str | None) -> None:
        """At a handshake. Data from 0.2.0, whose log has no libraries, can lack a change at any position."""
        if of_replica not in (None, self.digest()):
            self._applier.call([0], "log_libraries")
