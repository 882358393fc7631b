"""How a cluster node follows a promoted sibling that had received more or less of their former primary.

Replicas that wrongly seem equal would differ for ever, so every doubt ends in a full sync. No I/O.
"""

import struct
from dataclasses import dataclass, replace
from typing import Self

from shmcache._engine import RecordSplitter
from shmcache.limits import BACKLOG_BYTES_MAX
from shmcache.protocol.shm.directory import SLOTS
from shmcache.protocol.shm.replication import Followed, Fork, Identity
from shmcache.protocol.shm.slots import slot_bitmap

from .backlog import Backlog
from .greeting import LinkError, followed_directly
from .messages import GetBacklog, Missed, Welcome


def _comparable(welcome: Welcome, own: Identity) -> tuple[Fork, Followed] | None:
    """Both nodes' exact positions in the same logs, if the sibling's logs still reach back to the fork."""
    fork, followed = welcome.fork, followed_directly(own)
    if not welcome.backlog or own.syncing or fork is None or followed is None:
        return None
    if fork.history != followed.history or fork.positions.keys() != followed.positions.keys():
        return None
    is_kept = all(welcome.oldest[n] <= fork.heads[n] <= welcome.heads[n] for n in range(welcome.shards))
    return (fork, followed) if fork.exact and followed.exact and is_kept else None


class CatchUp:
    """Collects what this node lacks from the sibling's backlog.

    Nothing is applied before all of it has arrived, because a transaction may span the shards.
    """

    def __init__(self, before: Followed, ends: dict[int, int]) -> None:
        self.before, self.after = before, replace(before, positions=before.positions | ends)
        self.missed: list[tuple[int, Missed]] = []
        self.size = 0
        self._missing = {shard: before.positions[shard] for shard in ends}

    @classmethod
    def plan(cls, welcome: Welcome, own: Identity) -> Self | None:
        """None if this node is not behind, or cannot know."""
        if (found := _comparable(welcome, own)) is None:
            return None
        fork, followed = found
        ends = {shard: end for shard, end in fork.positions.items() if followed.positions[shard] < end}
        return cls(followed, ends) if ends else None

    def question(self) -> GetBacklog | None:
        """None when nothing is missing."""
        for shard, start in self._missing.items():
            return GetBacklog(self.after.history, shard, start, self.after.positions[shard])
        return None

    def take(self, missed: Missed) -> None:
        """The reply to `question`. Raises LinkError."""
        shard, start = next(iter(self._missing.items()))
        position, end = missed.position, self.after.positions[shard]
        self.size += len(missed.records)
        if not start < position <= end or self.size > BACKLOG_BYTES_MAX:
            raise LinkError(f"invalid backlog from {start} to {position} of {end}, {self.size} bytes in all")
        self.missed.append((shard, missed))
        self._missing[shard] = position
        if position == end:
            del self._missing[shard]


@dataclass(frozen=True, slots=True)
class PartialSync:
    """A sync of some slots of a shard. Its other slots continue from the fork."""

    slots: bytes
    position: int
    """The fork in the sibling's log."""

    @property
    def count(self) -> int:
        return int.from_bytes(self.slots, "little").bit_count()


def partial_syncs(welcome: Welcome, own: Identity, backlog: Backlog) -> dict[int, PartialSync]:
    """By shard of the sibling: the slots that this node has changed beyond the fork. Empty if unknown."""
    if (found := _comparable(welcome, own)) is None:
        return {}
    (fork, followed), changed = found, 0
    by_slot = RecordSplitter(struct.pack(f"<{SLOTS}H", *range(SLOTS)), SLOTS)
    for shard, position in followed.positions.items():
        if position != fork.positions[shard]:
            records = backlog.records(fork.history, shard, fork.positions[shard], position)
            if records is None:
                return {}
            changed |= sum(1 << slot for slot, part in enumerate(by_slot.split(records)) if part)
    syncs = {}
    for shard in range(welcome.shards):
        slots = changed & int.from_bytes(slot_bitmap(welcome.slots, shard), "little")
        syncs[shard] = PartialSync(slots.to_bytes(SLOTS // 8, "little"), fork.heads[shard])
    return syncs
