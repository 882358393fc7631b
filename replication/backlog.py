"""The latest frames that a cluster node has received from its primary (docs/internals/cluster.md).

After a failover, the new primary serves them to a sibling that was behind. A sibling that was ahead learns
from its own which slots differ. No I/O.
"""

from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Iterator
from itertools import islice
from operator import itemgetter

from shmcache.errors import ResponseError
from shmcache.limits import BACKLOG_BYTES_MAX, BACKLOG_FRAME_BYTES, FETCH_BYTES_MAX

from .frames import Frame
from .messages import Missed

_Kept = tuple[int, int, bytes]
"""From position, to position, records."""


class Backlog:
    """Frames of one history. Those of a shard have no gap and ascending ends, but may overlap."""

    def __init__(self, bytes_max: int = BACKLOG_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._history = -1
        self._logs: defaultdict[int, deque[_Kept]] = defaultdict(deque)
        self._order: deque[int] = deque()
        """The shard of each frame, oldest first."""
        self._bytes = 0

    def add(self, frame: Frame) -> None:
        log = self._logs[frame.shard]
        if frame.history != self._history or (log and frame.from_position > log[-1][1]):
            self._logs.clear()
            self._order.clear()
            self._history, self._bytes, log = frame.history, 0, self._logs[frame.shard]
        elif log and frame.to_position <= log[-1][1]:
            return
        log.append((frame.from_position, frame.to_position, frame.records))
        self._order.append(frame.shard)
        self._bytes += len(frame.records) + BACKLOG_FRAME_BYTES
        while self._bytes > self._bytes_max:
            self._bytes -= len(self._logs[self._order.popleft()].popleft()[2]) + BACKLOG_FRAME_BYTES

    def _frames(self, history: int, shard: int, start: int, end: int) -> Iterator[_Kept] | None:
        """The frames from the one that contains `start` to the one that ends at `end`, if all are kept."""
        log = self._logs.get(shard)
        if history != self._history or not log or not log[0][0] <= start < end:
            return None
        first, stop = (bisect_right(log, position, key=itemgetter(1)) for position in (start, end))
        return islice(log, first, stop) if stop and log[stop - 1][1] == end else None

    def records(self, history: int, shard: int, start: int, end: int) -> bytes | None:
        """All records between two positions, and maybe some earlier ones. None if any is missing."""
        frames = self._frames(history, shard, start, end)
        return None if frames is None else b"".join(records for _, _, records in frames)

    def answer(self, history: int, shard: int, start: int, end: int) -> Missed:
        """To the call `backlog`: the first of those records, and where they end. Raises ResponseError."""
        frames = self._frames(history, shard, start, end)
        if frames is None:
            raise ResponseError("GONE", f"the backlog of shard {shard} lacks positions {start} to {end}")
        found, size, position = [], 0, start
        for _, to_position, records in frames:
            found.append(records)
            size, position = size + len(records), to_position
            if size >= FETCH_BYTES_MAX:
                break
        return Missed(b"".join(found), position)
