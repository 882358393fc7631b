"""Tells an upstream how much of its logs this instance's append-only file has on disk, for WAITAOF.

The disk's positions are those of the own logs, which mix the upstream's shards. So a *checkpoint* pairs the
positions that a link has applied with the ends of the own logs, and is reported when the disk has those ends.
"""

from collections import deque
from math import inf
from typing import NamedTuple

from shmcache.limits import ACK_PAUSE_MS_MAX, FSYNC_CHECKPOINTS_MAX, FSYNC_POLL_MS, REVIEW_MS, SYNC_MS
from shmcache.protocol.shm.persistence import PersistenceRegion, Row, State, Word

from ..frames import FSYNCED
from ..node import Node
from .positions import Positions


class _Checkpoint(NamedTuple):
    applied: list[int]
    own_ends: dict[int, int]


class Fsyncs:
    """Of one link, from one handshake to the next."""

    def __init__(self, node: Node, positions: Positions) -> None:
        self._node, self._positions = node, positions
        self._region: PersistenceRegion | None = None
        self._pending: deque[_Checkpoint] = deque()
        self._reported: list[int] = []
        self._earliest = self._polls_until = 0.0
        self.due_at = self._repeat_at = inf

    def wake(self) -> None:
        """The link has acknowledged something, as it does at least every ACK_PAUSE_MS_MAX."""
        self.due_at = self._earliest

    def step(self, now: float) -> list[tuple[int, int]]:
        """At `due_at`. Returns what to acknowledge. A report may be lost, so the latest is repeated."""
        if self._region is None:
            # CONFIG SET can start an append-only file at any time.
            self._region = self._node.persistence()
        region, on_disk, is_copying = self._region, [], self._positions.is_copying
        self._earliest, self.due_at = now + ACK_PAUSE_MS_MAX / 1000, inf
        if region is not None and region.state != State.OFF:
            self._earliest = now + (FSYNC_POLL_MS if region.word(Word.ALWAYS) else REVIEW_MS) / 1000
            on_disk = [] if is_copying else self._on_disk(region, now)
            self.due_at = self._earliest if self._pending and now < self._polls_until else inf
        if is_copying or (on_disk == self._reported and now < self._repeat_at):
            return []
        self._reported, self._repeat_at = on_disk, now + ACK_PAUSE_MS_MAX / 1000
        # Zeros take earlier reports back.
        values = [position + 1 for position in on_disk] or [0] * len(self._positions.shards)
        return list(enumerate(values, FSYNCED))

    def _on_disk(self, region: PersistenceRegion, now: float) -> list[int]:
        """Add a checkpoint, and return the upstream's positions of the latest one that the disk has."""
        pending, on_disk = self._pending, self._reported
        applied = [shard.applied for shard in self._positions.shards]
        if applied != (pending[-1].applied if pending else on_disk):
            if len(pending) == FSYNC_CHECKPOINTS_MAX:
                pending.pop()
            pending.append(_Checkpoint(applied, self._node.heads()))
            # With `--aof no` or a failed disk, the fsync may never come.
            self._polls_until = now + 2 * SYNC_MS / 1000
        while pending and region.state == State.GOOD:
            if any(region.row(shard, Row.DURABLE) < end for shard, end in pending[0].own_ends.items()):
                break
            on_disk = pending.popleft().applied
        return on_disk
