"""Libraries of functions: a replica has its primary's. It asks for them when it begins to follow, and then every second whether they are still the same.

Nothing is told by itself: what is asked for again can get lost. Two-way peers keep their own, as nothing says whose are the newer ones. A chain works as for
data: a replica answers as its primary does.
"""

from typing import Any, Protocol

from shmcache.errors import ResponseError, ShmcacheError
from shmcache.limits import LIBRARIES_ASK_MS

from .context import Remote
from .effects import Future
from .messages import GetLibraries, LibraryData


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

    def __init__(self, store: Store, replica_id: str, log: Any) -> None:
        self._store, self._replica_id, self._log = store, replica_id, log
        self._due = 0.0
        self._last_error, self._asked = "", Future(LibraryData)

    def answer(self, known: str) -> LibraryData:
        """To a replica that has those with the digest `known`. Raises ResponseError."""
        try:
            self._store.look()
        except OSError as error:
            raise ResponseError("ERR", f"the function libraries cannot be read: {error.strerror}") from None
        return LibraryData(self._store.digest, None if known == self._store.digest else self._store.data)

    def tick(self, upstream: Remote | None, now: float) -> None:
        """`upstream`: of a replica that follows it."""
        if (reply := self._asked.result) is not None:
            self._asked = Future(LibraryData)
            self._take(reply)
        if upstream is None:
            self._due = 0.0
        elif now >= self._due:
            self.request(upstream)

    def request(self, upstream: Remote) -> Future[LibraryData]:
        """`tick` stores the reply."""
        self._due = upstream.context.now + LIBRARIES_ASK_MS / 1000
        self._asked = upstream.request(GetLibraries(self.digest() or "", self._replica_id), LibraryData)
        return self._asked

    def ask_soon(self) -> None:
        """The next `tick` asks."""
        self._due = 0.0

    def digest(self) -> str | None:
        """None if the libraries cannot be read."""
        try:
            self._store.look()
        except OSError:
            return None
        return self._store.digest

    def _take(self, result: LibraryData | Exception) -> None:
        if isinstance(result, Exception):
            return self._failed(result)
        try:
            if result.data is not None:
                self._log.info("function libraries copied from the primary", count=self._store.keep(result.data))
                # The next question acknowledges them.
                self._due = 0.0 if self.digest() == result.digest else self._due
        except (ShmcacheError, OSError) as error:
            return self._failed(error)
        self._last_error = ""

    def _failed(self, error: Exception) -> None:
        if str(error) != self._last_error:
            self._last_error = str(error)
            self._log.warning("cannot copy the function libraries from the primary", reason=self._last_error)
