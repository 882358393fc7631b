"""Reading the logs of all shards so that every transaction over several shards is read whole.

Each shard's part of such a transaction stands in its own log. Whoever takes the logs somewhere, to a disk or to another host, reads them one after the other, and so
has read one part and not yet another at nearly every moment. A *round* is what is read between two moments at which that is not so: a consistent cut of all logs
(Chandy, Lamport 1985).

A frame says what it needs of the other logs: each up to a stamp (`shmcache/engine/shm/src/log/mark.rs`). What it needs was decided before its own part could be read, so it is
there, or comes when the other worker has done what it was told, within microseconds; if that worker was killed in between, its successor does it. Reading on ends, however fast
others write: what is needed next is always older.
"""

import time
from collections.abc import Callable
from typing import Final

from ..._engine import LogFrame, LogTailer, Reader
from ...limits import ROUND_LOOKS, ROUND_PAUSE_S

EVERYTHING: Final = (1 << 64) - 1

Read = Callable[[int, int], LogFrame | None]
"""(Shard, stamp): the next frame of a log, which ends where this stamp is reached. None: there is nothing, or it cannot be read just now."""
Frames = list[tuple[int, LogFrame]]


class Rounds:
    """Of the tailers of one reader. `lacking`: shard -> stamp up to which its log is still to be read before the round is whole."""

    def __init__(self, reader: Reader, tailers: list[LogTailer], read: Read, *, is_whole: bool, stamp: int = 0) -> None:
        """`is_whole`: whether the places of the tailers are known to be the end of a round. `stamp`: the largest that was read before them."""
        self._reader, self._tailers, self._read = reader, tailers, read
        self._stamps = [0] * len(tailers)
        self.lacking: dict[int, int] = {}
        if not is_whole:
            # A transaction may be there in part before these places: its other parts are needed, whichever it was.
            newest = max(stamp, *(int(reader.shard_info(shard)["last_stamp"]) for shard in range(len(tailers))))
            self.lacking = dict.fromkeys(range(len(tailers)), newest)

    def step(self, *, reads_on: bool = True) -> Frames:
        """What is new: a frame of each log at most, and then what these need. `reads_on`: False for nothing but that."""
        found: Frames = []
        if reads_on:
            for shard, tailer in enumerate(self._tailers):
                if tailer.lag_bytes:
                    self._take(shard, EVERYTHING, found)
        looks = 0
        while self.lacking and looks < ROUND_LOOKS:
            before = len(found), len(self.lacking)
            for shard, stamp in list(self.lacking.items()):
                self._look_for(shard, stamp, found)
            if before == (len(found), len(self.lacking)):
                looks += 1
                time.sleep(ROUND_PAUSE_S)
        return found

    def _take(self, shard: int, until: int, found: Frames) -> None:
        frame = self._read(shard, until)
        if frame is None:
            return
        found.append((shard, frame))
        stamps, lacking = self._stamps, self.lacking
        if frame.last_stamp > stamps[shard]:
            stamps[shard] = frame.last_stamp
        for other, stamp in frame.needs:
            if other < len(stamps) and stamp > stamps[other] and stamp > lacking.get(other, 0):
                lacking[other] = stamp
        if shard in lacking and lacking[shard] <= stamps[shard]:
            del lacking[shard]

    def _look_for(self, shard: int, stamp: int, found: Frames) -> None:
        tailer = self._tailers[shard]
        # In this order: a part that is prepared no more is in the log.
        is_prepared = self._reader.prepared(shard) != 0
        end = tailer.position + tailer.lag_bytes
        self._take(shard, stamp, found)
        if shard in self.lacking and not is_prepared and tailer.position >= end:
            # It was read before these tailers began, or given up.
            del self.lacking[shard]


class WholeRounds:
    """Hands on whole rounds only. `positions`: up to where each log was handed on."""

    def __init__(self, rounds: Rounds, positions: list[int], bytes_max: int) -> None:
        """`bytes_max`: with more than that at hand nothing but what is lacking is read."""
        self._rounds, self.positions, self._bytes_max = rounds, positions, bytes_max
        self._held: Frames = []
        self._held_bytes = 0

    @property
    def held_bytes(self) -> int:
        """Records that were read, but not handed on, because their round is incomplete."""
        return self._held_bytes

    def next(self) -> Frames:
        """The next round; empty if there is none yet."""
        found = self._rounds.step(reads_on=self._held_bytes < self._bytes_max)
        if self._held or self._rounds.lacking:
            self._held += found
            self._held_bytes += sum(len(frame.records) for _, frame in found)
            if self._rounds.lacking:
                return []
            found, self._held, self._held_bytes = self._held, [], 0
        for shard, frame in found:
            self.positions[shard] = frame.to_position
        return found
