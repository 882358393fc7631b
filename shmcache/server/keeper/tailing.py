"""The keeper's tailers: reading all write logs in whole rounds, and back-pressure on their writers."""

from collections.abc import Callable
from typing import Final

from ... import _engine
from ...limits import (
    AOF_FRAME_BYTES,
    AOF_LAG_BYTES_MAX,
    AOF_LAG_S_MAX,
    AOF_SHARD_LAG_BYTES_MIN,
    KEEPER_POLL_MS,
    ROUND_BYTES_MAX,
    THROTTLED_LAG_BYTES,
)
from ...protocol.attach import open_tailer
from ...protocol.shm.directory import DirectorySnapshot
from ...protocol.shm.rounds import Frames, Rounds, WholeRounds

NAME: Final = "keeper"
"""The tailers' name, from which workers derive the keeper's wake-up socket."""


class Overrun(Exception):
    """A shard's log cannot be read any further."""

    def __init__(self, shard: int, reason: str) -> None:
        super().__init__(shard, reason)
        self.shard, self.reason = shard, reason


class Tailers:
    def __init__(
        self, directory: DirectorySnapshot, reader: _engine.Reader, clock: Callable[[], float]
    ) -> None:
        self._clock = clock
        self._names, self._reader = [record.log_name for record in directory.shards], reader
        self._tailers: list[_engine.LogTailer] = []
        self._paced_bytes = 0
        self._paused_at = 0.0
        self._room_bytes = AOF_LAG_BYTES_MAX

    def limit_lag(self, total_bytes: int) -> None:
        """What the logs hold must fit on the disk before a compaction can begin."""
        self._room_bytes = max(THROTTLED_LAG_BYTES, total_bytes // len(self._names))

    def open(self, starts: dict[int, int]) -> bool:
        """Read from these positions, which end a round, or else from the logs' ends. False if one is gone."""
        while self._tailers:
            self._tailers.pop().close()
        try:
            for shard, name in enumerate(self._names):
                self._tailers.append(open_tailer(name, NAME, starts.get(shard)))
        except _engine.Overtaken, _engine.EngineError:
            return False
        share = max(AOF_SHARD_LAG_BYTES_MIN, AOF_LAG_BYTES_MAX // len(self._names))
        self._lag_bytes_max = self._bound_bytes = min(share, self._tailers[0].ring_bytes // 2)
        self._paced_bytes = 0
        self._sampled_at, self._sampled_ends = self._clock(), self.ends()
        self._paused_positions = [tailer.position for tailer in self._tailers]
        rounds = Rounds(self._reader, self._tailers, self._read, is_whole=bool(starts))
        self._rounds = WholeRounds(rounds, list(self._paused_positions), ROUND_BYTES_MAX)
        return True

    def _read(self, shard: int, until: int) -> _engine.LogFrame | None:
        try:
            return self._tailers[shard].poll_frame(
                AOF_FRAME_BYTES, self._reader, shard, until=until, notes_gaps=True
            )
        except _engine.Busy:
            return None
        except (_engine.Overtaken, _engine.EngineError) as error:
            raise Overrun(shard, str(error)) from error

    def next_round(self) -> Frames:
        """Empty if there is none yet. Raises Overrun."""
        frames = self._rounds.next()
        if (now := self._clock()) >= self._sampled_at + AOF_LAG_S_MAX:
            self._adapt_lag(now)
        return frames

    def _adapt_lag(self, now: float) -> None:
        """On a slow disk, the same bytes are more seconds of writes."""
        keeps_up = self.has_reached(self._sampled_ends)
        wanted = self._lag_bytes_max * 5 // 4 if keeps_up else self._lag_bytes_max // 2
        self._lag_bytes_max = min(max(wanted, AOF_FRAME_BYTES), self._bound_bytes)
        self._sampled_at, self._sampled_ends = now, self.ends()

    def pace(self, is_wanted: bool, *, is_throttled: bool) -> None:
        lag_bytes = min(THROTTLED_LAG_BYTES if is_throttled else self._room_bytes, self._lag_bytes_max)
        if (lag_bytes := lag_bytes if is_wanted else 0) != self._paced_bytes:
            self._paced_bytes = lag_bytes
            for tailer in self._tailers:
                tailer.pace(lag_bytes)

    @property
    def positions(self) -> list[int]:
        """Where the rounds so far end."""
        return self._rounds.positions

    @property
    def held_bytes(self) -> int:
        """Of a round that is not whole yet."""
        return self._rounds.held_bytes

    def ends(self) -> list[int]:
        return [tailer.position + tailer.lag_bytes for tailer in self._tailers]

    def has_reached(self, ends: list[int]) -> bool:
        return all(at >= end for at, end in zip(self.positions, ends, strict=True))

    def lag_bytes(self) -> int:
        return sum(tailer.lag_bytes for tailer in self._tailers)

    def prepare_wait(self) -> bool:
        """Ask the workers for a wake-up. False if there is something to read."""
        return all([tailer.prepare_wait() for tailer in self._tailers])

    def pause_ms(self) -> float:
        """After a round: how long to let records gather without wake-ups, which cost more than a record.

        At the latest rate, no log fills by more than a quarter of the permitted lag meanwhile.
        """
        permitted = min(self._lag_bytes_max, self._room_bytes)
        if any(tailer.lag_bytes > min(AOF_FRAME_BYTES, permitted // 4) for tailer in self._tailers):
            return 0
        for tailer in self._tailers:
            tailer.cancel_wait()
        now, positions = self._clock(), list(self.positions)
        grown = max(1, *(at - before for at, before in zip(positions, self._paused_positions, strict=True)))
        pause_ms = (now - self._paused_at) * 1000 * permitted / 4 / grown
        self._paused_at, self._paused_positions = now, positions
        return min(KEEPER_POLL_MS, pause_ms)
