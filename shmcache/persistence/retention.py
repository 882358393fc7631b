"""Which snapshots and AOF segments are removed, from the disk and from the archive."""

from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from ..errors import DamagedFile
from .aside.saving import complete_restore_sets
from .files import Files
from .segments import remove_segment, segment_numbers
from .snapshots import Manifest, Purpose, detach_log, read_manifest, remove_snapshot, snapshot_numbers

MayRemove = Callable[[int, list[int]], bool]
"""Gets the number of a segment, and those of all."""


class Kept(NamedTuple):
    snapshots: list[Manifest]
    first_segment: int
    """0: all segments stay."""


def choose_kept(manifests: list[Manifest], backups_max: int, compactions_max: int = 1) -> Kept:
    """`manifests`: all, oldest first. The newest always stays, with the AOF after it.

    Only a backup displaces a backup. A compaction removes the AOF before it. A recovery removes nothing,
    because the operator may try another time.
    """
    if not manifests or manifests[-1].purpose == Purpose.RECOVERY:
        return Kept(manifests, 0)
    if manifests[-1].purpose == Purpose.STOP:
        # The stop before a recovery has the only copy of the state that it has replaced.
        older = [
            one for one, after in pairwise(manifests) if one.purpose != Purpose.STOP or after.purpose == Purpose.RECOVERY
        ]
        return Kept([*older, manifests[-1]], 0)
    backups = [one for one in manifests if one.purpose == Purpose.BACKUP][-backups_max:]
    if manifests[-1].purpose == Purpose.COMPACTION:
        with_log = manifests[-compactions_max:]
    else:
        with_log = manifests[manifests.index(backups[0]) :] if len(backups) == backups_max else manifests
    first = min((one.first_segment for one in with_log if one.first_segment), default=0)
    return Kept([one for one in backups if one.number < with_log[0].number] + with_log, first)


def retire(files: Files, folder: Path, keep: int, may_remove: MayRemove | None = None) -> int:
    """Returns the first segment that is needed. Raises OSError, DamagedFile."""
    manifests = []
    for number in (found := snapshot_numbers(folder)):
        try:
            manifests.append(read_manifest(folder, number))
        except DamagedFile:
            if number in found[-keep:]:
                raise
            remove_snapshot(files, folder, number)
    kept = choose_kept(manifests, keep)
    numbers = {one.number for one in kept.snapshots}
    for manifest in manifests:
        if manifest.number not in numbers:
            complete_restore_sets(files, folder, manifest)
            remove_snapshot(files, folder, manifest.number)
    for manifest in kept.snapshots:
        if 0 < manifest.first_segment < kept.first_segment:
            detach_log(files, folder, manifest)
    trim_log(files, folder, kept.first_segment, may_remove)
    return kept.first_segment


def trim_log(files: Files, folder: Path, first: int, may_remove: MayRemove | None) -> None:
    """Remove the segments before this one. Raises OSError."""
    segments = segment_numbers(folder)
    for number in segments:
        if number < first and (may_remove is None or may_remove(number, segments)):
            remove_segment(files, folder, number)
