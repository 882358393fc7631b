"""Where a link stands with one shard of its upstream."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal

from shmcache.limits import FETCH_BYTES_MAX

from ..pieces import Pieces
from ..siblings import PartialSync
from .applying import Batch
from .following import ShardFollower
from .window import Window

Phase = Literal["following", "marking", "copying", "sweeping"]


class Applying(Batch):
    """Records that the own workers have been given: all up to `position` of the log of a shard, or a slice of its copy."""

    __slots__ = ("generation", "is_done", "number", "position", "stamp")

    def __init__(self, done: Callable[["Applying"], None], number: int, position: int, stamp: int, generation: int) -> None:
        """`generation`: of the connection under which it came."""
        self.done, self.parts_left, self.is_done = done, 0, False
        self.number, self.position, self.stamp, self.generation = number, position, stamp, generation


@dataclass(slots=True)
class SyncProgress:
    """Of a link's latest full sync, over all its shards."""

    began_at: float
    size: int = 0
    is_measured: bool = True
    """The upstream says how much of each shard it has read."""


@dataclass(slots=True)
class ShardLink:
    """One shard of the upstream."""

    follower: ShardFollower
    phase: Phase = "following"
    applied: int = 0
    """Log position up to which everything is applied here."""
    exact_from: float = 0
    """Below this position the data may be ahead of `applied`: a full sync or an earlier connection may have brought later writes."""
    applied_stamp: int = 0
    """Stamp up to which everything is: what a client that waits for its own write goes by."""
    copied_stamp: int = 0
    """The largest that a copy has brought: it says nothing about the slots that are still to come until the copy is complete."""
    current_as_of_ms: int = 0
    slots: bytes = b""
    partial: PartialSync | None = None
    """If the sync in progress covers only some of the slots."""
    applying: deque[Applying] = field(default_factory=deque)
    window: Window = field(default_factory=Window)
    """Of the latest copy."""
    fetch_bytes: int = FETCH_BYTES_MAX
    """To ask for when there is a gap."""
    fetched: Pieces = field(default_factory=Pieces)
    """Of what is missing."""
    copied_bytes: int = 0
    permille: int | None = None
    """Of its copy, if it is part of the link's latest full sync."""
    has_large_slice: bool = False
    """The workers may still be applying a large value of its copy."""
    swept: int = 0
    """Entries that sweeps have deleted. A sweep for several shards counts for the first."""
    heartbeats: deque[tuple[int, int, int]] = field(default_factory=lambda: deque(maxlen=64))
    """(Log's end, moment in ms, largest stamp): when that is applied, this shard is current as of that moment, and has all up to that stamp."""

    @property
    def lacks_nothing(self) -> bool:
        """Whether all that is known of is here, or on its way to the own workers."""
        return self.phase == "following" and not self.follower.has_gap
