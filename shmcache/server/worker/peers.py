"""A worker's lines to the other workers of its instance: those by which the engine carries out commands over several shards (`engine/worker/src/cross/`), and one for
control calls.
"""

import os
import select
from collections.abc import Callable
from typing import Any

from ... import _engine
from ...errors import ProtocolError
from ...limits import PEER_OPEN_MS
from ...protocol.shm.directory import Directory
from ...protocol.shm.names import region_name
from ...protocol.shm.regions import opened
from ...protocol.wire import codec, frames
from ...protocol.wire.lines import SCHEME, Opening
from ..common.thread_state import read_main_thread
from ..common.worker_line import WorkerLine


class PeerLines:
    """Opens a line when the engine needs it first."""

    def __init__(self, directory: Directory) -> None:
        self._directory, self._instance = directory, directory.snapshot().instance
        self._openings: dict[int, Opening] = {}

    def __call__(self, shard: int) -> tuple[int, int] | None:
        """Descriptors of the memory and the bell of a new line to that shard's worker; None if it takes none now.

        Only the first call for a line waits for the worker.
        """
        if shard in self._openings and not _is_readable(self._openings[shard]):
            return None
        opening = self._openings.pop(shard, None)
        try:
            if opening is None:
                opening = Opening(endpoint_of(self._directory, shard), waits=False, is_peer=True, open_ms=PEER_OPEN_MS)
            found = opening.descriptors()
        except OSError:
            if opening is not None:
                opening.close()
            return None
        if found is None:
            # It has been asked, and will come to it.
            self._openings[shard] = opening
        return found

    def open_log(self, shard: int) -> int:
        """A descriptor of the shard's write log, which the caller owns."""
        with opened(self._directory.snapshot().shards[shard].log_name, writable=True) as fd:
            return os.dup(fd)

    def open_data(self, shard: int) -> int:
        """A read-only descriptor of the shard's data region, which the caller owns."""
        with opened(region_name(self._instance, shard, "data")) as fd:
            return os.dup(fd)

    def open_hints(self, shard: int) -> int:
        """A descriptor of the shard's hints, which the caller owns."""
        with opened(region_name(self._instance, shard, "hints"), writable=True) as fd:
            return os.dup(fd)

    def is_stopped(self, shard: int) -> bool:
        """Whether the shard's worker is stopped, by a signal or a debugger."""
        thread = read_main_thread(self._directory.snapshot().shards[shard].owner_pid)
        return thread is not None and thread.state in ("T", "t")

    def is_running(self, shard: int) -> bool:
        """Whether the shard has a worker that could still release a claim."""
        record = self._directory.snapshot().shards[shard]
        thread = read_main_thread(record.owner_pid) if record.state in ("serving", "draining") else None
        return thread is not None and thread.state not in ("T", "t", "Z")


def _is_readable(opening: Opening) -> bool:
    poller = select.poll()
    poller.register(opening, select.POLLIN)
    return bool(poller.poll(0))


def endpoint_of(directory: Directory, shard: int) -> str:
    """Where a shard's worker takes lines. Raises ConnectionRefusedError if it does not at the moment."""
    for endpoint in directory.snapshot().shards[shard].endpoints:
        if endpoint.startswith(SCHEME):
            return endpoint
    raise ConnectionRefusedError(f"shard {shard} has no worker")


class PeerCalls:
    """Control calls to other workers."""

    def __init__(self, directory: Directory, watch: Callable[[int, Callable[[], None]], None], unwatch: Callable[[int], None]) -> None:
        self._directory, self._watch, self._unwatch = directory, watch, unwatch
        self._lines: dict[int, WorkerLine] = {}
        self._unsent: dict[int, list[list[bytes]]] = {}
        """By shard: calls that wait until its worker accepts the line."""
        self._calls: dict[int, tuple[int, Callable[[Any], None]]] = {}
        """By number of the call: its shard, and who hears of it."""
        self._last = 0

    def ask(self, shard: int, call: str, arguments: dict[str, Any], answered: Callable[[Any], None]) -> None:
        """`answered` gets the result; None if the call is refused or the worker is gone."""
        self._last += 1
        self._calls[self._last] = shard, answered
        header = frames.pack_header(frames.CONTROL, 0, 0, self._last)
        message = [header, codec.encode_control(call, arguments)]
        line = self._lines.get(shard)
        try:
            if line is not None and not line.is_gone:
                return line.send(message)
            if shard not in self._unsent:
                # A busy worker accepts late, which is no refusal.
                opening = Opening(endpoint_of(self._directory, shard), waits=False, is_large=True)
                self._watch(opening.fileno(), lambda: self._open(shard, opening))
            self._unsent.setdefault(shard, []).append(message)
        except (OSError, _engine.EngineError):
            self._lose(shard)

    @property
    def is_waiting(self) -> bool:
        return bool(self._calls)

    def _open(self, shard: int, opening: Opening) -> None:
        self._unwatch(opening.fileno())
        messages = self._unsent.pop(shard)
        try:
            line = self._lines[shard] = WorkerLine(opening, self._take)
            self._watch(line.fileno(), lambda: self._hear(shard, line))
            for message in messages:
                line.send(message)
        except (OSError, _engine.EngineError):
            opening.close()
            self._lose(shard)

    def _hear(self, shard: int, line: WorkerLine) -> None:
        fd = line.fileno()
        line.heard()
        if line.is_gone:
            self._unwatch(fd)
            self._lose(shard)

    def _take(self, message: list[bytes]) -> None:
        _, answered = self._calls.pop(frames.request_id_of(message[-2]), (0, None))
        if answered is None:
            return
        try:
            result = None if frames.unpack_header(message[-2]).flags & frames.ERROR else codec.decode_results(message[-1])[0]
        except ProtocolError:
            result = None
        answered(result)

    def _lose(self, shard: int) -> None:
        for number in [number for number, (of, _) in self._calls.items() if of == shard]:
            self._calls.pop(number)[1](None)
