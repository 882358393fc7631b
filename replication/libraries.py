"""Libraries of functions: a replica has its primary's. It asks for them when it begins to follow, and then every second whether they are still the same.

Nothing is told by itself: what is asked for again can get lost. Two-way peers keep their own, as nothing says whose are the newer ones. A chain works as for
data: a replica answers as its primary does.
"""

import time
from collections.abc import Callable, Iterable
from typing import Any, Protocol

from shmcache.errors import ResponseError, ShmcacheError
from shmcache.limits import LIBRARIES_ASK_MS

from .receiving.link import Link


class Store(Protocol):
    """Where the libraries of this instance are (server/common/function_libraries.py)."""

    data: bytes
    digest: str

    def look(self) -> bool:
        """Bring `data` and `digest` up to date. Raises OSError."""

    def keep(self, data: Any) -> int:
        """Put these in their place; how many there are. Raises ShmcacheError, OSError."""


class Libraries:
    """The relay's part."""

    def __init__(self, store: Store, replica_id: Callable[[], str], log: Any) -> None:
        self._store, self._replica_id, self._log = store, replica_id, log
        self._due = 0.0
        self._last_error = ""

    def answer(self, known: str) -> dict[str, Any]:
        """To a replica that has those with the digest `known`. Raises ResponseError."""
        try:
            self._store.look()
        except OSError as error:
            raise ResponseError("ERR", f"the function libraries cannot be read: {error.strerror}") from None
        is_known = known == self._store.digest
        return {"digest": self._store.digest, "data": None if is_known else self._store.data}

    def tick(self, links: Iterable[Link], now: float) -> None:
        """Ask, if this is a replica and it is time."""
        upstream = next((link for link in links if not link.merge and link.state == "following"), None)
        if upstream is None:
            self._due = 0.0
            return
        if now < self._due:
            return
        self._due = now + LIBRARIES_ASK_MS / 1000
        try:
            self._store.look()
        except OSError as error:
            return self._failed(error)
        upstream.ask_beside("libraries", {"known": self._store.digest, "replica": self._replica_id()}, self._take)

    def ask_soon(self) -> None:
        """The next `tick` asks."""
        self._due = 0.0

    def catch_up(self, links: Iterable[Link], digest: str | None, then: Callable[[], None]) -> None:
        """Before a switchover: fetch the primary's libraries, whose digest it has named, then call `then`."""
        upstream = next((link for link in links if not link.merge and link.state == "following"), None)
        if upstream is None or digest in (None, self._store.digest):
            return then()

        def take(result: Any) -> None:
            self._take(result)
            then()

        # The regular question would replace this one.
        self._due = time.monotonic() + LIBRARIES_ASK_MS / 1000
        upstream.ask_beside("libraries", {"known": self._store.digest}, take)

    def digest(self) -> str | None:
        """None if the libraries cannot be read."""
        try:
            self._store.look()
        except OSError:
            return None
        return self._store.digest

    def _take(self, result: Any) -> None:
        if isinstance(result, Exception):
            # An older release does not know the call.
            return self._failed(result)
        try:
            if result["data"] is not None:
                self._log.info("function libraries copied from the primary", count=self._store.keep(result["data"]))
                # The next question acknowledges them.
                self.ask_soon()
        except (ShmcacheError, OSError, KeyError, TypeError) as error:
            return self._failed(error)
        self._last_error = ""

    def _failed(self, error: Exception) -> None:
        if str(error) != self._last_error:
            self._last_error = str(error)
            self._log.warning("cannot copy the function libraries from the primary", reason=self._last_error)
