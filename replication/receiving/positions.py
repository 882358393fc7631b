"""How much of each log of an upstream is applied here."""

from collections import deque
from dataclasses import dataclass, field
from typing import Literal

from shmcache.limits import FETCH_BYTES_MAX, HEARTBEATS_KEPT_MAX
from shmcache.protocol.shm.replication import Followed

from ..pieces import Pieces
from .following import ShardFollower
from .jobs import Batch

Phase = Literal["following", "marking", "copying", "sweeping"]


@dataclass(slots=True)
class ShardLink:
    """One shard of the upstream."""

    follower: ShardFollower
    applied: int
    """The log position up to which everything is applied here."""
    exact_from: float = 0
    """Below this position, a sync or an earlier connection may have brought later writes than `applied`."""
    phase: Phase = "following"
    applying: deque[tuple[Batch, int, int]] = field(default_factory=deque)
    """What the workers have been given, with the position and stamp at its end."""
    newest_stamp: int = 0
    applied_stamp: int = 0
    """All writes up to this stamp are here. A slice says nothing about the slots that are still to come."""
    heartbeats: deque[tuple[int, int, int]] = field(default_factory=lambda: deque(maxlen=HEARTBEATS_KEPT_MAX))
    """The log's end, and the Unix ms and stamp as of which the shard is current once that is applied."""
    current_as_of_ms: int = 0
    fetch_bytes: int = FETCH_BYTES_MAX
    fetched: Pieces = field(default_factory=Pieces)


@dataclass(slots=True)
class Positions:
    """From one handshake to the next."""

    history: int
    shards: list[ShardLink]
    is_spread: bool
    is_open: bool = True
    """More records may arrive."""
    indirect: Followed | None = None
    """If the upstream is a replica: how much of its primary's logs has arrived here."""
    busy: set[int] = field(default_factory=set)
    """The shards that are `applying` something."""

    def add(self, number: int, batch: Batch, position: int, stamp: int) -> None:
        self.shards[number].applying.append((batch, position, stamp))
        self.busy.add(number)

    def collect(self) -> list[int]:
        """Count what the workers have answered, and return those shards."""
        advanced = []
        for number in tuple(self.busy):
            shard = self.shards[number]
            if not (applying := shard.applying)[0][0].parts_left:
                advanced.append(number)
            while applying and not applying[0][0].parts_left:
                _, position, stamp = applying.popleft()
                if position > shard.applied:
                    shard.applied = position
                if stamp > shard.newest_stamp:
                    shard.newest_stamp = stamp
            if not applying:
                self.busy.remove(number)
        return advanced

    @property
    def is_copying(self) -> bool:
        return any(shard.phase != "following" for shard in self.shards)

    @property
    def current_as_of_ms(self) -> int:
        return min((shard.current_as_of_ms for shard in self.shards), default=0)

    def has_applied(self, ends: dict[int, int]) -> bool:
        applied = {n: shard.applied for n, shard in enumerate(self.shards) if shard.phase == "following"}
        return all(applied.get(number, -1) >= end for number, end in ends.items())

    def followed(self) -> Followed | None:
        """Where the next connection can resume; None during a sync."""
        if self.is_copying:
            return None
        if not self.is_open:
            self.collect()
        exact = not (self.is_open or self.busy) and all(one.applied >= one.exact_from for one in self.shards)
        return Followed(
            self.history, dict(enumerate(one.applied for one in self.shards)), exact, self.is_spread
        )
