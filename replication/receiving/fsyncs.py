"""Tells each upstream how much of its logs this instance's append-only file has on disk, for WAITAOF.

The disk's positions are those of the own logs, which mix the upstream's shards. So a *checkpoint* pairs the
positions that a link has applied with the ends of the own logs, and is reported when the disk has those ends.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from shmcache.errors import InstanceNotFound
from shmcache.limits import ACK_PAUSE_MS_MAX, FSYNC_CHECKPOINTS_MAX, FSYNC_POLL_MS, REVIEW_MS, SYNC_MS
from shmcache.protocol.shm.persistence import PersistenceRegion, Row, State, Word

from ..frames import FSYNCED
from .link import Link
from .shard_link import ShardLink


class _Checkpoint(NamedTuple):
    applied: list[int]
    own_ends: dict[int, int]


@dataclass(slots=True)
class _Reports:
    """Of one link, from one handshake to the next."""

    shards: list[ShardLink]
    pending: deque[_Checkpoint] = field(default_factory=deque)
    on_disk: list[int] = field(default_factory=list)
    repeat_at: float = inf
    """A report may be lost, so the latest is repeated."""


class Fsyncs:
    def __init__(self, instance: str, own_ends: Callable[[], dict[int, int]]) -> None:
        self._instance, self._own_ends = instance, own_ends
        self._region: PersistenceRegion | None = None
        self._reports: dict[str, _Reports] = {}
        self._earliest = self._polls_until = 0.0
        self.due_at = inf
        """When to call `step`, monotonic seconds."""

    def wake(self) -> None:
        """A link has acknowledged something, as it does at least every ACK_PAUSE_MS_MAX."""
        self.due_at = self._earliest

    def step(self, links: Iterable[Link], now: float) -> None:
        if self._region is None:
            # CONFIG SET can start an append-only file at any time.
            with contextlib.suppress(InstanceNotFound):
                self._region = PersistenceRegion.open(self._instance)
        region = self._region
        if region is not None and region.state == State.OFF:
            region = None
        known, self._reports = self._reports, {}
        for link in links:
            if link.state == "following":
                reports = known.get(link.address)
                if reports is None or reports.shards is not link.shards:
                    reports = _Reports(link.shards)
                self._reports[link.address] = reports
                if not link.is_copying:
                    self._report(
                        link, reports, [] if region is None else self._on_disk(reports, region, now), now
                    )
        if region is None:
            self._earliest, self.due_at = now + ACK_PAUSE_MS_MAX / 1000, inf
        else:
            self._earliest = now + (FSYNC_POLL_MS if region.word(Word.ALWAYS) else REVIEW_MS) / 1000
            is_awaited = now < self._polls_until and any(each.pending for each in self._reports.values())
            self.due_at = self._earliest if is_awaited else inf

    def _on_disk(self, reports: _Reports, region: PersistenceRegion, now: float) -> list[int]:
        """Add a checkpoint, and return the upstream's positions of the latest one that the disk has."""
        pending, on_disk = reports.pending, reports.on_disk
        applied = [shard.applied for shard in reports.shards]
        if applied != (pending[-1].applied if pending else on_disk):
            if len(pending) == FSYNC_CHECKPOINTS_MAX:
                pending.pop()
            pending.append(_Checkpoint(applied, self._own_ends()))
            # With `--aof no` or a failed disk, the fsync may never come.
            self._polls_until = now + 2 * SYNC_MS / 1000
        while pending and region.state == State.GOOD:
            if any(region.row(shard, Row.DURABLE) < end for shard, end in pending[0].own_ends.items()):
                break
            on_disk = pending.popleft().applied
        return on_disk

    @staticmethod
    def _report(link: Link, reports: _Reports, on_disk: list[int], now: float) -> None:
        """An empty `on_disk` takes earlier reports back."""
        if on_disk != reports.on_disk or now >= reports.repeat_at:
            reports.on_disk, reports.repeat_at = on_disk, now + ACK_PAUSE_MS_MAX / 1000
            values = [position + 1 for position in on_disk] or [0] * len(reports.shards)
            link.acknowledge(list(enumerate(values, FSYNCED)))
