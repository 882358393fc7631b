"""The relay's part in function libraries, which otherwise travel in the log.

Slot moves compare their digests. Servers of the previous release ask for them, and have to be asked.
"""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from shmcache._engine import libraries_record
from shmcache.compat import previous
from shmcache.errors import ResponseError

from .effects import Future
from .messages import GetLibraries, LibraryData
from .receiving.applying import Applier, Batch

if TYPE_CHECKING:
    from .receiving.stream import Stream


class Store(Protocol):
    """Where the libraries of this instance are (server/common/function_libraries.py)."""

    data: bytes
    digest: str
    paths: tuple[Path, Path]

    def look(self) -> bool:
        """Bring `data` and `digest` up to date. Raises OSError."""


class Libraries:
    def __init__(self, store: Store, replica_id: str, applier: Applier, log: Any) -> None:
        self._store, self._replica_id, self._applier, self._log = store, replica_id, applier, log
        self._stream: Stream | None = None
        self.poller: previous.LibraryPoller | None = None

    def digest(self) -> str | None:
        """None if the libraries cannot be read."""
        try:
            self._store.look()
        except OSError:
            return None
        return self._store.digest

    def compare(self, of_replica: str | None) -> None:
        """At a handshake. Under the previous release, a replica can pass a change in the log without it."""
        if previous.lacks_libraries(of_replica, self.digest()):
            self._applier.call([0], "log_libraries")

    def answer(self, known: str) -> LibraryData:
        """To a replica that has those with the digest `known`. Raises ResponseError."""
        if (digest := self.digest()) is None:
            raise ResponseError("ERR", "the function libraries cannot be read")
        return LibraryData(digest, None if known == digest else self._store.data)

    def tick(self, stream: "Stream | None", now: float) -> None:
        """`stream`: of a replica that follows its upstream."""
        if stream is not self._stream:
            self._stream, self.poller = stream, None
            if stream is not None and previous.withholds_libraries(stream.welcome.release):
                self.poller = previous.LibraryPoller(partial(self._ask, stream), self._apply, self._log)
        if self.poller is not None:
            self.poller.tick(now)

    def _ask(self, stream: "Stream") -> Future[LibraryData]:
        return stream.remote.request(GetLibraries(self.digest() or "", self._replica_id), LibraryData)

    def _apply(self, data: bytes) -> Batch:
        return self._applier.records(libraries_record(data))
