"""Copies old shards into the new ones at a start (`resharding.py`), several at a time.

A shard is copied in parts of its heap, and the memory of each part is released once it is copied.
The heads and branches of large collections stay until the whole shard is copied.
"""

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from typing import Final

from .... import _engine
from ....limits import RESHARD_FRAME_BYTES, RESHARD_PART_BYTES_MIN, RESHARD_PARTS
from ....protocol.shm.directory import even_slots
from ....protocol.shm.names import REGION_KINDS, region_name
from ....protocol.shm.regions import opened, remove_region
from ....protocol.shm.streams import stream_threads
from ..plan import Plan
from ..regions import SHM

_REPORT_S: Final = 0.2


class ShardMover:
    def __init__(self, plan: Plan, targets: list[_engine.Owner], progress: Callable[[int], None]) -> None:
        """`progress` is told the permille, in the thread that calls `move`."""
        self._instance, self._progress = plan.instance, progress
        self._splitter = _engine.RecordSplitter(plan.table.packed, plan.workers)
        self._targets = [(owner, threading.Lock()) for owner in targets]
        self._done: dict[int, float] = {}
        """Of each old shard, from 0 to 1."""
        self._is_stopped = False

    def move(self, shards: list[int]) -> None:
        """Copy these old shards, and remove all but the first.

        Raises EngineError, OSError; what is not copied is then kept.
        """
        self._done = dict.fromkeys(shards, 0.0)
        with ThreadPoolExecutor(max(1, stream_threads(len(shards))), "reshard") as pool:
            try:
                running = {pool.submit(self._move, shard, stays=shard == shards[0]) for shard in shards}
                while running:
                    ended, running = wait(running, _REPORT_S, FIRST_EXCEPTION)
                    for future in ended:
                        future.result()
                    self._progress(int(1000 * sum(self._done.values()) / len(shards)))
            finally:
                # Also after Ctrl-C: the pool waits for its threads.
                self._is_stopped = True

    def remove(self, shard: int) -> None:
        """An old shard that is copied."""
        for kind in ("hints", "data"):
            with contextlib.suppress(FileNotFoundError):
                remove_region(region_name(self._instance, shard, kind))

    def _move(self, shard: int, *, stays: bool) -> None:
        # A start that was killed in `remove` has left a copied shard without its hints.
        if not self._is_stopped and (SHM / region_name(self._instance, shard, "hints")[1:]).exists():
            self._copy(shard)
        if not self._is_stopped and not stays:
            self.remove(shard)

    def _copy(self, shard: int) -> None:
        data, hints, log = (region_name(self._instance, shard, kind) for kind in REGION_KINDS)
        with opened(data, writable=True) as data_fd, opened(hints, writable=True) as hints_fd:
            with contextlib.suppress(FileNotFoundError):
                remove_region(log)
            _engine.retire_region(data_fd)
            for records in self._frames(shard, data_fd, hints_fd):
                if self._is_stopped:
                    return
                self._apply(records)

    def _frames(self, shard: int, data_fd: int, hints_fd: int) -> Iterator[bytes]:
        """A frame must be applied before the next is taken, because its source may be released then."""
        info = _engine.region_info(data_fd)
        reader = _engine.Reader([(data_fd, hints_fd)], even_slots(1))
        base, end = info["heap_base"], info["heap_end"]
        step = max(RESHARD_PART_BYTES_MIN, -(-(end - base) // RESHARD_PARTS))
        # A shard without a heap may still remember flushes.
        starts = range(base, max(end, base + 1), step)
        for number, start in enumerate(starts):
            within = start, min(start + step, end)
            stream, is_walked = _engine.ShardStream(reader, 0, flushes=number == 0, within=within), False
            while not is_walked:
                frame = stream.read(RESHARD_FRAME_BYTES)
                yield frame.records
                is_walked = frame.is_walked
                self._done[shard] = (number + frame.permille / 1000) / len(starts)
            if start < end:
                _engine.release_entries(data_fd, hints_fd, *within)

    def _apply(self, records: bytes) -> None:
        parts = zip(self._targets, self._splitter.split(records), strict=True)
        for (owner, lock), part in parts:
            if part:
                with lock:
                    owner.apply(part)
