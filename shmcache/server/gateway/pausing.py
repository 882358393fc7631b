"""CLIENT PAUSE, and what a pause of writes holds back."""

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any, Final

from ...errors import ShmcacheError
from .arguments import word
from .asking import call_workers
from .connection import Connection
from .rows import Row, find

if TYPE_CHECKING:
    from .gateway import Gateway

_MAY_CHANGE: Final = frozenset({"PUBLISH", "SPUBLISH", "PFCOUNT"})
"""Commands without the flag `write` that Redis holds back, too."""
_CHANGES_OF_LIBRARIES: Final = frozenset({"LOAD", "DELETE", "FLUSH", "RESTORE"})
_BY_NAME: Final = frozenset({"EVALSHA", "FCALL"})
"""They run what only the workers know."""
_NAME_BYTES_MAX: Final = 1_000
"""Nobody is asked about longer ones."""


def may_write(row: Row, args: list[Any], readers: set[tuple[str, bytes]]) -> bool:
    """`readers`: scripts and functions that say `no-writes`, as far as that was asked."""
    if row.name == "EVAL":
        return b"no-writes" not in args[1].partition(b"\n")[0]
    if row.name == "FUNCTION":
        return word(args[1]) in _CHANGES_OF_LIBRARIES
    if row.name in _BY_NAME:
        return (row.name, args[1].lower()) not in readers
    return "write" in row.flags or row.name in _MAY_CHANGE


def commands_of(client: Connection, row: Row, args: list[Any]) -> list[tuple[Row, list[Any]]]:
    """What a command executes: for EXEC, the transaction's commands."""
    if row.name != "EXEC" or client.queued is None:
        return [(row, args)]
    return [(queued, words) for words in client.queued if (queued := find(words[0])) is not None]


class Pause:
    def __init__(self, gateway: "Gateway") -> None:
        self._gateway = gateway
        self._until = 0.0
        self._holds_all = False
        self._readers: set[tuple[str, bytes]] = set()
        self._ended = asyncio.Event()
        self.held_clients = 0

    @property
    def is_on(self) -> bool:
        return self._until > self._gateway.loop.time()

    def begin(self, seconds: float, holds_all: bool) -> None:
        self._holds_all = holds_all or (self._holds_all and self.is_on)
        self._until = max(self._until, self._gateway.loop.time() + seconds)
        self._ended.clear()
        self._gateway.refresh()
        self._end_in_time()

    def _end_in_time(self) -> None:
        if self.is_on:
            # The loop's clock goes in milliseconds, so it may wake a moment early.
            self._gateway.loop.call_later(self._until - self._gateway.loop.time() + 0.001, self._end_in_time)
        else:
            self.end()

    def end(self) -> None:
        self._until = 0.0
        self._readers.clear()
        self._ended.set()
        self._gateway.refresh()

    def holds(self, client: Connection, row: Row, args: list[bytes]) -> bool:
        if not self.is_on or row.name in ("CLIENT", "SHUTDOWN", "QUIT"):
            return False
        return self._holds_all or any(may_write(*one, self._readers) for one in commands_of(client, row, args))

    async def wait(self, row: Row, args: list[Any]) -> None:
        """Until the pause ends, or the command turns out to run a script or function that says `no-writes`."""
        if not self._holds_all and row.name in _BY_NAME and len(args[1]) <= _NAME_BYTES_MAX:
            with contextlib.suppress(ShmcacheError):
                name = args[1].decode("latin-1")
                if any(await call_workers(self._gateway, "only_reads", command=row.name, name=name)):
                    return self._readers.add((row.name, args[1].lower()))
        self.held_clients += 1
        try:
            await self._ended.wait()
        finally:
            self.held_clients -= 1
