"""Holds frames back until all parts of their cross-shard transactions have arrived. It does no I/O.

Each part comes through another log, and each frame says up to which stamp it needs the other logs. `release`
returns the most frames, from the front of each log, that need nothing outside of them. The upstream
publishes in rounds (`shmcache/protocol/shm/rounds.py`), and a whole round needs nothing else.

A missing part is fetched, or its shard takes a full sync. If the upstream dies, held frames are never
applied, so a promoted replica has no partial transaction.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import islice
from operator import ge
from typing import Final

from shmcache._engine import bytes_up_to_stamp, needs_of
from shmcache.limits import TOGETHER_BYTES_MAX

from ..frames import Frame

_ALL: Final = (1 << 64) - 1


@dataclass(slots=True)
class _Log:
    """The log of one upstream shard, which is applied up to `stamp`."""

    stamp: int = 0
    held: deque[tuple[Frame, list[tuple[int, int]]]] = field(default_factory=deque)
    """The waiting frames, each with the (shard, stamp) pairs that the logs must reach before it applies."""


class Together:
    def __init__(self, shards: int, repeated: int = 0, heads: Sequence[int] = ()) -> None:
        """After a reconnect, records before the positions `heads` and up to the stamp `repeated` may have
        been applied already. They are released together.
        """
        self._logs = [_Log() for _ in range(shards)]
        self._repeated, self._heads = repeated, heads
        self._bytes = 0
        self._lacking: set[int] = set()
        """The shards whose logs the held frames wait for."""

    def admits(self, shard: int) -> bool:
        return self._bytes <= TOGETHER_BYTES_MAX or shard in self._lacking

    def passes(self, shard: int, frame: Frame) -> bool:
        """Whether the frame need not wait for other logs. If so, the caller applies it and calls `noted`."""
        return not (
            frame.is_marked or self._logs[shard].held or (self._repeated and self._may_repeat(shard, frame))
        )

    def _may_repeat(self, shard: int, frame: Frame) -> bool:
        return (
            frame.from_position < self._heads[shard] and bytes_up_to_stamp(frame.records, self._repeated) > 0
        )

    def noted(self, shard: int, stamp: int) -> None:
        log = self._logs[shard]
        if stamp > log.stamp:
            log.stamp = stamp

    def copying(self, shard: int, is_copying: bool) -> None:
        """A shard begins or ends a full sync. Meanwhile no transaction waits for that shard's part."""
        self._logs[shard] = _Log(_ALL if is_copying else 0)
        self._bytes = sum(len(frame.records) for log in self._logs for frame, _ in log.held)

    def heard(self, shard: int, stamp: int) -> None:
        """Note from a heartbeat that all of a shard's records up to this stamp have arrived."""
        log = self._logs[shard]
        if log.held:
            frame, needs = log.held[-1]
            log.held[-1] = frame._replace(last_stamp=max(stamp, frame.last_stamp)), needs
        elif stamp > log.stamp:
            log.stamp = stamp

    def hold(self, shard: int, frame: Frame) -> None:
        """Queue the frame until `release` returns it. Raises EngineError if it is corrupt."""
        log = self._logs[shard]
        needs = needs_of(frame.records)
        if self._repeated and self._may_repeat(shard, frame):
            needs += [(other, self._repeated) for other in range(len(self._logs))]
        log.held.append((frame, needs))
        self._bytes += len(frame.records)

    def close(self, ends: list[int], arrived: list[int]) -> None:
        """Stop waiting for transaction parts that can no longer arrive. Per shard, `ends` is a log position
        that splits no transaction, and `arrived` is the position received so far.
        """
        stamps = self._stamps([len(log.held) for log in self._logs])
        is_closed = list(map(ge, arrived, ends))
        for log, end in zip(self._logs, ends, strict=True):
            for frame, needs in log.held:
                if frame.to_position <= end:
                    needs[:] = [need for need in needs if not (_lacks(*need, stamps) and is_closed[need[0]])]

    def release(self) -> list[tuple[int, Frame]]:
        """The shards and frames to apply now, in log order. If only the start of a frame is released, that
        has no `to_position`.
        """
        if not self._bytes:
            return []
        counts = [len(log.held) for log in self._logs]
        stamps = self._stamps(counts)
        self._lacking = {
            need[0] for log in self._logs for _, needs in log.held for need in needs if _lacks(*need, stamps)
        }
        if self._lacking and self._bytes > TOGETHER_BYTES_MAX:
            # Fetched frames do not end with a round, so under a flood each needs a later one of another log.
            return self._release_up_to(min(stamps[shard] for shard in self._lacking))
        if self._lacking:
            self._leave_out(counts)
        return [(shard, self._pop(shard)) for shard, count in enumerate(counts) for _ in range(count)]

    def _release_up_to(self, stamp: int) -> list[tuple[int, Frame]]:
        found = []
        for shard, log in enumerate(self._logs):
            while log.held and (size := bytes_up_to_stamp((frame := log.held[0][0]).records, stamp)):
                if size == len(frame.records):
                    found.append((shard, self._pop(shard)))
                    continue
                rest = frame.records[size:]
                log.held[0] = frame._replace(records=rest), needs_of(rest)
                self._bytes -= size
                found.append(
                    (shard, frame._replace(records=frame.records[:size], to_position=0, last_stamp=0))
                )
        return found

    def _pop(self, shard: int) -> Frame:
        frame, _needs = self._logs[shard].held.popleft()
        self._bytes -= len(frame.records)
        self.noted(shard, frame.last_stamp)
        return frame

    def _leave_out(self, counts: list[int]) -> None:
        """Lower `counts`, the frames to release per log, until they include no partial transaction."""
        is_changed = True
        while is_changed:
            is_changed = False
            stamps = self._stamps(counts)
            for shard, log in enumerate(self._logs):
                for number, (_, needs) in enumerate(islice(log.held, counts[shard])):
                    if any(_lacks(*need, stamps) for need in needs):
                        counts[shard], is_changed = number, True
                        break

    def _stamps(self, counts: list[int]) -> list[int]:
        """Up to which stamp each log is applied after this many of its held frames."""
        pairs = zip(self._logs, counts, strict=True)
        return [
            max([log.stamp, *(frame.last_stamp for frame, _ in islice(log.held, count))])
            for log, count in pairs
        ]


def _lacks(shard: int, stamp: int, stamps: list[int]) -> bool:
    return shard < len(stamps) and stamps[shard] < stamp


class RoundEnds:
    """Collects one heartbeat of each shard, to learn log positions that split no transaction."""

    def __init__(self, shards: int) -> None:
        self._shards, self._sent_ms = shards, 0
        self._ends: list[int] = []

    def add(self, heartbeat: Frame) -> list[int] | None:
        """Returns the positions of all shards once the last shard's heartbeat has arrived."""
        if heartbeat.shard == 0:
            self._ends, self._sent_ms = [], heartbeat.sent_ms
        if (heartbeat.shard, heartbeat.sent_ms) != (len(self._ends), self._sent_ms) or heartbeat.is_marked:
            return None
        self._ends.append(heartbeat.to_position)
        return self._ends if len(self._ends) == self._shards else None
