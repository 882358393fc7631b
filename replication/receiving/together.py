"""Keeping together what belongs together: a transaction over several shards comes by several logs, and is applied when all of it is at hand. Pure decisions.

    hold(shard, frame)  a frame that has a part of one, or that comes after such a frame
    release()           what can be applied now

Each frame says up to which stamp it needs the other logs (`LogFrame.needs`). What is released is the largest set of frames from each log's beginning that needs nothing outside
of it. The upstream's relay publishes in rounds (shmcache/protocol/shm/rounds.py), so every few frames all of them are such a set.

When the upstream dies in the middle of a round what is held is never applied: a promoted replica has nothing in part.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from shmcache._engine import needs_of
from shmcache.limits import TOGETHER_BEATS, TOGETHER_BYTES_MAX

from ..frames import Frame

_ALL: Final = (1 << 64) - 1


@dataclass(slots=True)
class _Log:
    """One shard's. `stamp`: it is applied up to there."""

    stamp: int = 0
    held: deque[tuple[Frame, list[tuple[int, int]]]] = field(default_factory=deque)
    """With what each needs."""
    beats: int = 0
    """Heartbeats since its last frame."""


class Together:
    """Of one upstream."""

    def __init__(self, shards: int) -> None:
        self._logs = [_Log() for _ in range(shards)]
        self._bytes = 0
        self.given_up = 0
        """How often something was applied whose other parts did not come."""

    def passes(self, shard: int, frame: Frame) -> bool:
        """Whether a frame has nothing to do with others: it can be applied at once, and then be `noted`."""
        return not frame.is_marked and not self._logs[shard].held

    def noted(self, shard: int, stamp: int) -> None:
        """The log of a shard is applied up to this stamp."""
        log = self._logs[shard]
        log.beats = 0
        if stamp > log.stamp:
            log.stamp = stamp

    def copying(self, shard: int, is_copying: bool) -> None:
        """A shard that is copied whole has parts of everything; nobody waits for it."""
        self._logs[shard] = _Log(_ALL if is_copying else 0)
        self._bytes = sum(len(frame.records) for log in self._logs for frame, _ in log.held)

    def heard(self, shard: int, stamp: int) -> None:
        """A heartbeat of a log of which nothing is missing: no part up to this stamp is still to come."""
        log = self._logs[shard]
        log.beats += 1
        if log.held:
            frame, needs = log.held[-1]
            log.held[-1] = frame._replace(last_stamp=max(stamp, frame.last_stamp)), needs
        elif stamp > log.stamp:
            log.stamp = stamp

    def hold(self, shard: int, frame: Frame) -> None:
        """Raises EngineError if it is damaged."""
        log = self._logs[shard]
        log.beats = 0
        log.held.append((frame, needs_of(frame.records)))
        self._bytes += len(frame.records)

    def release(self) -> list[tuple[int, Frame]]:
        """(Shard, frame): in the order of each log."""
        if not self._bytes:
            return []
        counts = [len(log.held) for log in self._logs]
        if self._bytes > TOGETHER_BYTES_MAX:
            self.given_up += 1
        else:
            self._leave_out(counts)
        found = []
        for shard, (log, count) in enumerate(zip(self._logs, counts, strict=True)):
            for _ in range(count):
                frame, _needs = log.held.popleft()
                self._bytes -= len(frame.records)
                log.stamp = max(log.stamp, frame.last_stamp)
                found.append((shard, frame))
        return found

    def _leave_out(self, counts: list[int]) -> None:
        """Take back from the counts of frames what lacks something, until nothing does."""
        is_changed = True
        while is_changed:
            is_changed = False
            stamps = [self._stamp(log, count) for log, count in zip(self._logs, counts, strict=True)]
            for shard, log in enumerate(self._logs):
                for number in range(counts[shard]):
                    if any(self._lacks(other, stamp, stamps) for other, stamp in log.held[number][1]):
                        counts[shard], is_changed = number, True
                        break

    @staticmethod
    def _stamp(log: _Log, count: int) -> int:
        return max([log.stamp, *(log.held[number][0].last_stamp for number in range(count))])

    def _lacks(self, shard: int, stamp: int, stamps: list[int]) -> bool:
        if shard >= len(stamps) or stamps[shard] >= stamp:
            return False
        log = self._logs[shard]
        if log.beats < TOGETHER_BEATS:
            return True
        # The upstream lives, and nothing is missing of this log: it was there before this replica began, or was given up.
        self.given_up += 1
        log.stamp = stamps[shard] = stamp
        return False
