"""Which files are deleted, on the disk and in the archive, and when the AOF is compacted. No I/O.

* The newest snapshot and the AOF after it stay: a cold start needs them.
* Only a backup displaces a backup. A short disk takes only its AOF.
* A short disk loses the recovery window from its old end, so archived segments go before unarchived ones.
* A set in `aside/` may have the only copy of a write. It goes last, and only if the disk is full.
"""

from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import pairwise, takewhile
from typing import NamedTuple

from ..limits import (
    ARCHIVE_HELD_SEGMENTS_MAX,
    ASIDE_LATEST_SETS,
    COMPACTION_EARLY_BYTES_MIN,
    COMPACTION_SEGMENTS_MAX,
    DISK_RESERVE_BYTES_MAX,
)
from .aside.sets import SavedSet
from .snapshots import Manifest, Purpose


class Policy(NamedTuple):
    keep: int = 0
    """The number of backups. 0: snapshots are not counted."""
    is_timed: bool = False
    """Scheduled backups bound the AOF, so a compaction leaves the recovery window."""
    compactions_kept: int = 1
    log_bytes_max: int = 0
    """The size at which the AOF is compacted, unless `is_timed`. 0: it never is, even on a short disk."""


@dataclass(frozen=True)
class Stored:
    """The files of a data directory or an archive, each kind oldest first."""

    snapshots: Sequence[Manifest] = ()
    segments: Mapping[int, int] = field(default_factory=dict)
    """The bytes that the deletion of each one frees."""
    sets: Sequence[SavedSet] = ()
    """The automatic ones."""
    linked_sets: Collection[SavedSet] = ()
    """Those that take no space of their own."""
    unarchived: Container[int] = ()
    open_segment: int = 0
    awaits_upload: bool = False
    """The newest snapshot does, and uploads work."""

    @property
    def needed(self) -> int:
        """The first segment that a cold start reads."""
        return self.snapshots[-1].first_segment if self.snapshots else 0

    def before(self, end: int) -> Iterator[int]:
        """The segments before this one. A plan visits no others, so it stays cheap while they accumulate."""
        return takewhile(lambda number: number < end, self.segments)

    @cached_property
    def window_bytes(self) -> int:
        """Of the segments that only a recovery to an earlier time needs."""
        return sum(self.segments[number] for number in self.before(self.needed))


class Space(NamedTuple):
    free_bytes: int
    log_bytes: int = 0
    """Of the AOF after the newest snapshot."""
    snapshot_bytes: int = 0
    """An estimate for the next one."""
    is_full: bool = False
    """A write or a running snapshot lacks room, whatever `free_bytes` says, as under a quota."""


class Plan(NamedTuple):
    """What to delete."""

    snapshots: list[Manifest]
    detached: list[Manifest]
    """These stay, without their AOF."""
    segments: list[int]
    sets: list[SavedSet]
    first_segment: int
    """Where the recovery window begins afterwards. 0: unchanged."""
    shortens_window: bool
    """For lack of space, more goes than the policy says."""
    compacts: bool

    @property
    def deletes(self) -> bool:
        return bool(self.snapshots or self.segments or self.sets)


def plan_retention(stored: Stored, policy: Policy, space: Space | None = None) -> Plan:
    """Without `space`, there is enough. While the disk is full, each plan takes one more step."""
    kept, first = _counted(list(stored.snapshots), policy)
    plan = _cut(stored, kept, first, 0)
    if space is None:
        return plan
    # Each snapshot of the window goes with its first segment, and one without an AOF at step 0.
    window = [one for one in kept[:-1] if one.purpose != Purpose.BACKUP and one.first_segment < max(1, stored.needed)]
    room = space.free_bytes + stored.window_bytes + sum(one.bytes for one in window)
    lacking = min(DISK_RESERVE_BYTES_MAX, (room + space.log_bytes) // 4) - space.free_bytes
    # What each step frees. What the policy deletes anyway may be enough.
    steps: dict[int, int] = {}
    if not plan.deletes and (lacking > 0 or space.is_full):
        steps = {number: stored.segments[number] for number in stored.before(stored.needed)}
        for one in window:
            steps[one.first_segment] = steps.get(one.first_segment, 0) + one.bytes
    if steps:
        for last in sorted(steps):
            if (lacking := lacking - steps[last]) <= 0:
                break
        kept = [one for one in kept[:-1] if one.purpose == Purpose.BACKUP or one.first_segment > last] + kept[-1:]
        if last:
            first = min(one.first_segment for one in kept if one.first_segment > last)
        plan = _cut(stored, kept, first, last)._replace(shortens_window=True)
    elif not plan.deletes and space.is_full:
        protected = _protected(stored.sets)
        order = [one for one in stored.sets if one not in protected] + protected
        plan = plan._replace(sets=[one for one in order if one not in stored.linked_sets][:1])
    return plan._replace(compacts=_compacts(stored, policy, space, room))


def _counted(snapshots: list[Manifest], policy: Policy) -> tuple[list[Manifest], int]:
    """The snapshots that stay on a large disk, and their first segment."""
    end = len(snapshots)
    while policy.is_timed and end and snapshots[end - 1].purpose == Purpose.COMPACTION:
        end -= 1
    purpose = snapshots[end - 1].purpose if end and policy.keep else None
    if purpose in (None, Purpose.RECOVERY):
        # After a recovery, the operator may try another time.
        return snapshots, 0
    if purpose == Purpose.STOP:
        # The stop before a recovery has the only copy of the state that it has replaced.
        pairs = pairwise(snapshots[:end])
        older = [one for one, after in pairs if one.purpose != Purpose.STOP or after.purpose == Purpose.RECOVERY]
        return older + snapshots[end - 1 :], 0
    backups, bases = (
        [at for at, one in enumerate(snapshots) if one.purpose in kind][-policy.keep :]
        for kind in ([Purpose.BACKUP], [Purpose.REBASE, Purpose.MOVE])
    )
    start = max((kind[0] for kind in (backups, bases) if len(kind) == policy.keep), default=0)
    if purpose == Purpose.COMPACTION:
        start = max(start, end - policy.compactions_kept)
    first = min((one.first_segment for one in snapshots[start:] if one.first_segment), default=0)
    return [snapshots[at] for at in backups if at < start] + snapshots[start:], first


def _cut(stored: Stored, kept: list[Manifest], first: int, abandoned: int) -> Plan:
    """Segments before `first` go once they are archived, and those up to `abandoned` in any case."""
    abandoned = max(abandoned, stored.open_segment - ARCHIVE_HELD_SEGMENTS_MAX)
    numbers = {one.number for one in kept}
    # A crash on a full disk can leave a manifest that names deleted segments.
    attached = first and max(first, next(iter(stored.segments), 0))
    return Plan(
        snapshots=[one for one in stored.snapshots if one.number not in numbers],
        detached=[one for one in kept[:-1] if 0 < one.first_segment < attached],
        segments=[n for n in stored.before(first) if n <= abandoned or n not in stored.unarchived],
        sets=[one for one in stored.sets[:-ASIDE_LATEST_SETS] if one not in _protected(stored.sets)],
        first_segment=first,
        shortens_window=False,
        compacts=False,
    )


def _protected(sets: Sequence[SavedSet]) -> list[SavedSet]:
    """Each cold start of a primary makes a set at its replicas. Those must not displace the only copies.

    Sizes in memory and in files cannot be compared, so each measure has its own largest set.
    """
    by_measure = {one.is_memory_size: one for one in sorted(sets, key=lambda one: one.data_bytes)}
    largest = sorted(by_measure.values(), key=lambda one: one.file_bytes or 0)
    latest_own = [one for one in sets if one.has_own_writes][-1:]
    return [one for one in latest_own if one not in largest] + largest


def _compacts(stored: Stored, policy: Policy, space: Space, room: int) -> bool:
    """`room`: the free bytes once the whole recovery window is gone."""
    log, snapshot = space.log_bytes, space.snapshot_bytes
    if not policy.log_bytes_max:
        return False
    waiting = stored.open_segment - stored.needed
    # A compaction would remove a snapshot before its upload, or take space from the window.
    is_costly = policy.is_timed or (stored.awaits_upload and waiting < ARCHIVE_HELD_SEGMENTS_MAX)
    has_many = log > 0 and min(waiting, len(stored.segments)) >= COMPACTION_SEGMENTS_MAX
    if not is_costly and (log >= policy.log_bytes_max or has_many):
        return True
    # Early enough for the snapshot, and for the writes during it, which go into both.
    margin = (3 * snapshot + 2 * log) // (2 if is_costly else 1)
    return log >= max(COMPACTION_EARLY_BYTES_MIN, snapshot // 10) and snapshot < room < margin
