"""How one shard's log of an upstream is followed: what to apply, what to ask for. Pure decisions, no I/O, no clock of its own.

Frames come in order, or with gaps, twice, late, damaged. What is handed on is one unbroken sequence from `position`:

    offer(frame)  ->  frames to apply now, in order
    wants(now)    ->  the position from which the upstream must be asked, if there is a gap
    gone()        ->  the upstream's ring no longer has what is missing: only a full copy helps
"""

from dataclasses import dataclass, field

from shmcache._engine import bytes_up_to_seq
from shmcache.limits import FETCH_RETRY_MS, PENDING_BYTES_MAX

from ..frames import Frame


@dataclass(slots=True)
class Counts:
    """What happened to the frames of one shard."""

    gaps: int = 0
    duplicates: int = 0
    fetched: int = 0
    dropped: int = 0
    """Set aside during a gap, and given up for want of room: fetched later."""


@dataclass(slots=True)
class ShardFollower:
    """One shard of the upstream. `position`: everything before it has been handed on."""

    position: int
    head: int = 0
    """The log's end, as far as the upstream has told."""
    counts: Counts = field(default_factory=Counts)
    _pending: dict[int, Frame] = field(default_factory=dict)
    pending_bytes: int = 0
    _asked_at: float | None = None
    _seq: int = 0
    """Of the last record that was handed on; 0 if it is not known."""

    @property
    def has_gap(self) -> bool:
        """Whether something is known to be missing."""
        return self.head > self.position

    @property
    def lag_bytes(self) -> int:
        return max(0, self.head - self.position)

    def offer(self, frame: Frame, *, fetched: bool = False) -> list[Frame]:
        """Take a frame in; returns what can be applied now, in order. A frame that overlaps what was applied loses those records:
        they could bring a deleted key back for a moment.
        """
        if frame.from_position == self.position < frame.to_position and not (self._pending or fetched):
            # As nearly always.
            self.position, self._seq = frame.to_position, frame.last_seq
            if self.head < self.position:
                self.head = self.position
            return [frame]
        self.head = max(self.head, frame.to_position)
        if not frame.records and frame.from_position == frame.to_position:
            return []
        if fetched:
            self.counts.fetched += 1
            self._asked_at = None
        if frame.to_position <= self.position:
            self.counts.duplicates += 1
            return []
        if frame.from_position > self.position:
            self._set_aside(frame)
            return []
        ready = [self._continue_with(frame)]
        while (following := self._next_pending()) is not None:
            ready.append(self._continue_with(following))
        return ready

    def _continue_with(self, frame: Frame) -> Frame:
        if frame.from_position < self.position:
            frame = frame._replace(records=frame.records[bytes_up_to_seq(frame.records, self._seq) :] or frame.records)
        self.position, self._seq = frame.to_position, frame.last_seq
        return frame

    def drop(self, frame: Frame) -> None:
        """There is no room for the frame. It becomes a gap."""
        self.head = max(self.head, frame.to_position)
        self.counts.dropped += 1

    def wants(self, now: float, patience_s: float = FETCH_RETRY_MS / 1000) -> int | None:
        """Where to ask from, if something is missing and was not asked for less than `patience_s` ago (`now` in monotonic seconds)."""
        if not self.has_gap:
            return None
        if self._asked_at is not None and now - self._asked_at < patience_s:
            return None
        if self._asked_at is None:
            self.counts.gaps += 1
        self._asked_at = now
        return self.position

    def ask_again(self) -> None:
        """What was asked for will not be answered any more."""
        if self._asked_at is not None:
            self._asked_at = float("-inf")

    def jump(self, position: int) -> None:
        """Go on from there: a full copy ended at this position."""
        self.position, self._seq = position, 0
        self.head = max(self.head, position)
        self._asked_at = None
        self._forget_pending()

    def _forget_pending(self) -> None:
        self._pending.clear()
        self.pending_bytes = 0

    def _set_aside(self, frame: Frame) -> None:
        if self.pending_bytes + len(frame.records) > PENDING_BYTES_MAX:
            return self.drop(frame)
        if frame.from_position not in self._pending:
            self._pending[frame.from_position] = frame
            self.pending_bytes += len(frame.records)

    def _next_pending(self) -> Frame | None:
        """The frame that continues at `position`; those that lie before it are forgotten."""
        frame = self._pending.pop(self.position, None)
        if frame is None and self._pending:
            overlapping = [at for at in self._pending if at < self.position]
            for at in overlapping:
                old = self._pending.pop(at)
                if old.to_position > self.position and frame is None:
                    frame = old
                else:
                    self.pending_bytes -= len(old.records)
        if frame is not None:
            self.pending_bytes -= len(frame.records)
        return frame
