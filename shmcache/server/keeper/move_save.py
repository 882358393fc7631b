"""What disk and archive must have before the source of a slot move may drop its keys."""

from dataclasses import dataclass


@dataclass(slots=True)
class MoveSave:
    """What the keeper noted at the first `save_move` call of an attempt."""

    attempt: str
    ends: list[int]
    """Of the logs."""
    snapshot_before: int
    """Snapshots up to this number may have begun before the copy ended."""
    failures_before: int
    """The count of failed snapshots."""
    to_archive: tuple[int, int] | None = None
    """Once the disk has the keys: the segment and the snapshot that the archive needs. 0: none."""
