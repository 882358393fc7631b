"""Applies what the links receive to the target, in one thread. It knows the exact offset of each stream."""

import io
import math
import re
import threading
import time
from collections.abc import Callable
from typing import Any, Final

from shmcache._engine import Batches, CommandStream, EngineError
from shmcache.limits import FOLLOW_POLL_S, FOLLOW_SPOOL_MEMORY_BYTES_MAX, IMPORT_BATCH_COMMANDS
from shmcache.option_values import format_size

from ..moving.aof_commands import REWRITTEN_WORDS, WITHOUT_EFFECT
from ..moving.aof_files import Command
from ..moving.loading import ImportFailed
from ..moving.rdb import RdbReader
from .console import Console, Interrupted
from .link import Copy, CopyEnd, Event, Link, Resumed
from .rewriting import loading, rewritten
from .source import RESHARDING, Locator, Source, Status
from .spool import Spool
from .target import Disturbed, Position, Target

Unit = list[tuple[int, Command]]
_NO_END: Final = (1 << 64) - 1
_DISTURBANCES_MAX: Final = 3
"""New copies in a row that the target may cause."""
_HEADER_BYTES: Final = 1024
_STREAM_DATABASE: Final = re.compile(rb"\xfa\x0erepl-stream-db(?:\xc0(.)|\xc1(..))", re.DOTALL)
"""A field in the header of an RDB file, with an integer of 8 or 16 bits."""


class HandedOver(Exception):
    """Another import continues."""


class _CopyReplaced(Exception):
    """The link broke during a full sync, and another one has begun."""


class Stream:
    """One primary's link, and how much of it the target has."""

    def __init__(self, name: str, locator: Locator) -> None:
        self.name, self.locator = name, locator
        self.link: Link | None = None
        self.history = ""
        self.commands: CommandStream | None = None
        """None until the target has this primary's copy."""

    def begin(self, position: Position) -> None:
        self.history = position.history
        self.commands = CommandStream(
            position.offset, position.database, list(WITHOUT_EFFECT), REWRITTEN_WORDS
        )

    def take(self) -> bytes | Event | None:
        assert self.link is not None
        if self.link.error is not None:
            raise self.link.error
        return self.link.spool.take()

    def has(self, history: str, offset: int) -> bool:
        return self.commands is not None and self.history == history and self.commands.offset >= offset

    def lag(self) -> tuple[float, int] | None:
        """Seconds and bytes; None without a link or a copy."""
        if self.link is None or self.commands is None or not self.link.is_up:
            return None
        samples = self.link.samples
        while len(samples) > 1 and (self.has(*samples[0][1:]) or samples[0][1] != samples[-1][1]):
            samples.popleft()
        if not samples or samples[0][1] != self.history:
            return None
        if self.has(*samples[0][1:]):
            return 0.0, 0
        return time.monotonic() - samples[0][0], samples[-1][2] - self.commands.offset


class _CopyFile(io.RawIOBase):
    """The RDB file of a full sync, while it arrives."""

    def __init__(self, stream: Stream, wait: Callable[[], None]) -> None:
        self._stream, self._wait = stream, wait
        self._data, self.has_ended, self.size = memoryview(b""), False, 0
        self._header = b""

    def stream_database(self) -> int:
        """A replica forwards its primary's stream, which has no SELECT after the copy."""
        found = _STREAM_DATABASE.search(self._header)
        return int.from_bytes(found[1] or found[2], "little") if found else 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not self._data and not self.has_ended:
            match self._stream.take():
                case bytes() as data:
                    self._data = memoryview(data)
                    self._header += data[: _HEADER_BYTES - len(self._header)]
                case CopyEnd():
                    self.has_ended = True
                case Copy() as copy:
                    raise _CopyReplaced(copy)
                case _:
                    self._wait()
        size = min(len(buffer), len(self._data))
        buffer[:size], self._data = self._data[:size], self._data[size:]
        self.size += size
        return size


class Follower:
    """Its methods raise Interrupted, HandedOver, and what the target and the links do."""

    def __init__(self, source: Source, target: Target, console: Console) -> None:
        self._source, self._target, self._console = source, target, console
        self.streams = [Stream(name, locator) for name, locator in source.primaries.items()]
        self.copies = 0
        """How often the target was emptied for a new copy."""
        self.activity: Callable[[], tuple[str, str, dict[str, Any]]] | None = None
        """The phase, a text and fields for the status, if it does more than following."""
        self._arrived = threading.Event()
        self._is_cleared = False
        """Whether the target was emptied for the present round of full syncs."""
        self._due = 0.0
        self._disturbances = 0

    def attach(self, stream: Stream, start: tuple[str, int] | None) -> None:
        if stream.link is not None:
            stream.link.close()
        spool: Spool[Event] = Spool(FOLLOW_SPOOL_MEMORY_BYTES_MAX // len(self.streams), self._arrived)
        stream.link = Link(stream.locator, start, spool, self._console.say)

    def resume(self, stream: Stream, position: Position, attached: Status | None = None) -> None:
        """`attached`: where its link has begun. The link stays if that is not after `position`."""
        stream.begin(position)
        skipped = position.offset - attached.offset if attached else -1
        if attached and attached.history == position.history:
            until = time.monotonic() + FOLLOW_POLL_S * 10
            while skipped > 0 and time.monotonic() < until:
                item = stream.take()
                if isinstance(item, bytes) and stream.commands is not None:
                    stream.commands.push(item[skipped:])
                    skipped = max(0, skipped - len(item))
                elif item is None:
                    self._wait()
                elif item != Resumed(position.history):
                    break
            if skipped == 0:
                return
        stream.begin(position)
        self.attach(stream, position[:2])

    def start_over(self, kept: Stream | None = None) -> None:
        """Ask all primaries for a full sync, except for one that has just begun to send it."""
        self._is_cleared = False
        for stream in self.streams:
            stream.commands = None
            if stream is not kept:
                self.attach(stream, None)

    def close(self) -> None:
        for stream in self.streams:
            if stream.link is not None:
                stream.link.close()
                stream.link = None

    def positions(self) -> dict[str, Position] | None:
        """None while a copy is missing."""
        self._target.flush()
        found = {
            stream.name: Position(stream.history, stream.commands.offset, stream.commands.database)
            for stream in self.streams
            if stream.commands is not None
        }
        return found if len(found) == len(self.streams) else None

    def lag(self) -> tuple[float, int] | None:
        lags = [lag for stream in self.streams if (lag := stream.lag()) is not None]
        if len(lags) < len(self.streams):
            return None
        return max(seconds for seconds, _ in lags), sum(size for _, size in lags)

    def step(self, *, may_wait: bool = True) -> None:
        """Apply some of what has arrived, or wait a moment."""
        if not any([self._pump(stream) for stream in self.streams]) and may_wait:
            self._wait()
        self.tick()

    def reach(self, stream: Stream, status: Status, until: float = math.inf) -> bool:
        """Apply a stream exactly up to an offset. False if its history changes, or at the time `until`."""
        commands = stream.commands
        while stream.commands is commands and stream.history == status.history and time.monotonic() < until:
            if commands is None or commands.offset >= status.offset:
                return commands is not None and commands.offset == status.offset
            if not self._pump(stream, status.offset):
                self._wait()
            self.tick()
        return False

    def _wait(self) -> None:
        self._arrived.wait(FOLLOW_POLL_S / 4)
        self._arrived.clear()

    def tick(self) -> None:
        """Keep the lock alive, show the status, and heed a signal or a successor."""
        if self._console.is_interrupted:
            raise Interrupted
        if time.monotonic() < self._due:
            return
        self._due = time.monotonic() + FOLLOW_POLL_S
        request = self._target.publish().request
        # If the histories differ, the successor needs a new link anyway.
        if request and all(
            stream.commands is not None and (stream.history != wanted[0] or stream.has(*wanted))
            for stream in self.streams
            for wanted in [request.get(stream.name, ("", 0))]
        ):
            raise HandedOver
        self._show()

    def _show(self) -> None:
        lag = self.lag()
        phase, text, fields = self.activity() if self.activity else ("following", "", {})
        if lag is not None:
            text += f"{text and ', '}lag {lag[0]:.1f} s ({format_size(lag[1])})"
            fields |= {"lag_s": round(lag[0], 3), "lag_bytes": lag[1]}
        elif not self.activity:
            phase, text = "waiting", "for the source"
        self._console.status(phase, text, **fields)

    def _pump(self, stream: Stream, until: int = _NO_END) -> bool:
        """Apply what the stream has, and take its next piece. False if there is none."""
        try:
            if stream.commands is not None and self._apply(stream.commands, until):
                return True
            item = stream.take()
            if isinstance(item, Copy):
                self._load(stream, item)
            elif isinstance(item, Resumed):
                stream.history = item.history
            elif isinstance(item, bytes) and stream.commands is not None:
                stream.commands.push(item)
                self._apply(stream.commands, until)
            return item is not None
        except Disturbed as error:
            self.recover(error)
            return True

    def recover(self, error: Disturbed) -> None:
        self._disturbances += 1
        if self._disturbances > _DISTURBANCES_MAX:
            raise ImportFailed(f"the target has failed {self._disturbances} times: {error}")
        self._console.say(f"the target may have missed a write ({error}): copying all keys again")
        self._target.discard()
        self.start_over()

    def _apply(self, commands: CommandStream, until: int) -> bool:
        """True if it has stopped at `until`, or has begun a new copy."""
        target = self._target
        while (unit := read(commands, target.batches, until)) is not None:
            names = {command[0].upper() for _, command in unit}
            if self._source.is_cluster and b"RESTORE-ASKING" in names:
                # The order between two primaries' streams is unknown, so the DEL could come last.
                raise ImportFailed(RESHARDING)
            if len(self.streams) > 1 and names & {b"FLUSHALL", b"FLUSHDB"}:
                self._console.say("a primary of the source was flushed: copying all keys again")
                self.start_over()
                return True
            target.add([one for database, command in unit for one in rewritten(database, command)])
        target.flush()
        return commands.offset >= until

    def _load(self, stream: Stream, copy: Copy) -> None:
        while True:
            if stream.commands is not None:
                self.start_over(stream)
            if not self._is_cleared:
                self._target.clear()
                self._is_cleared, self.copies = True, self.copies + 1
            try:
                database = self._load_file(stream, copy)
            except _CopyReplaced as replaced:
                self.start_over(stream)
                (copy,) = replaced.args
                continue
            stream.begin(Position(copy.history, copy.offset, database))
            if all(other.commands for other in self.streams):
                self._disturbances = 0
            return

    def _load_file(self, stream: Stream, copy: Copy) -> int:
        """Returns the database in which the commands begin."""

        def wait() -> None:
            self._wait()
            self.tick()

        def activity() -> tuple[str, str, dict[str, Any]]:
            size = format_size(file.size) + (f" of {format_size(copy.size)}" if copy.size else "")
            return "copying", f"{keys:,} keys ({size}) from {where}", {"keys": keys, "bytes": file.size}

        file, keys, where = _CopyFile(stream, wait), 0, stream.locator.primary.shown
        outer, self.activity = self.activity, activity
        try:
            reader: io.BufferedReader = io.BufferedReader(file)
            for keys, found in enumerate(RdbReader(reader, f"the RDB file from {where}"), 1):
                for command in loading(found):
                    self._target.add([command])
                if keys % IMPORT_BATCH_COMMANDS == 0 or len(found.value or b"") > io.DEFAULT_BUFFER_SIZE:
                    self.tick()
            reader.read()
            self._target.flush()
            return file.stream_database()
        finally:
            self.activity = outer


def read(commands: CommandStream, batches: Batches | None, until: int = _NO_END) -> Unit | None:
    """As `CommandStream.read`. Raises ImportFailed."""
    try:
        return commands.read(batches, until)
    except EngineError as error:
        raise ImportFailed(
            f"cannot read the source's command at offset {commands.offset} ({error}): it has over "
            "8,388,608 arguments or one of over 512 MB, or the stream is corrupt"
        ) from None
