"""The names in an archive, and its histories.

A history is one sequence of snapshots and segments. An instance begins another when its files do not continue
the newest one: on a new disk, or after a restore to an earlier state.

    snapshots/, log/        the first history
    histories/TIME/         a later one, named by the Unix millisecond of its start
    owners/NUMBER           who may write (archive_owner.py)
    complete/TIME           put when that history has a backup with keys
"""

import functools
import io
from pathlib import Path
from typing import Final

from ..limits import ARCHIVE_RETRIES
from .archive import Archive
from .blocks import BlockReader, FileKind
from .recovery import read_consistently
from .segments import FOLDER as LOG_FOLDER
from .segments import SegmentMeta, open_segment, segment_numbers, segment_path
from .snapshots import FOLDER as SNAPSHOT_FOLDER
from .snapshots import MANIFEST, Manifest, read_manifest, snapshot_numbers

HEADER_BYTES: Final = 64 << 10
"""More than the header of any file."""
_HISTORIES, _COMPLETE = "histories", "complete"


def segment_name(number: int) -> str:
    """In the archive."""
    return f"{LOG_FOLDER}/{segment_path(Path(), number).name}"


def snapshot_name(number: int, file: str = MANIFEST) -> str:
    """In the archive."""
    return f"{SNAPSHOT_FOLDER}/{number:010d}/{file}"


def archived_manifest(archive: Archive, number: int) -> Manifest:
    """Raises ArchiveError, DamagedFile."""
    return Manifest.parse(archive.read(snapshot_name(number)), f"{archive.url}/{snapshot_name(number)}")


def numbers_in(names: dict[str, int]) -> tuple[list[int], list[int], list[int]]:
    """Snapshots with a manifest, snapshots with any file, segments: their numbers in order."""
    manifests, anything, segments = set(), set(), set()
    for name in names:
        match name.split("/"):
            case ["snapshots", number, file] if number.isdigit():
                anything.add(int(number))
                if file == MANIFEST:
                    manifests.add(int(number))
            case ["log", file] if file.endswith(".aof") and file[:-4].isdigit():
                segments.add(int(file[:-4]))
    return sorted(manifests), sorted(anything), sorted(segments)


def history_url(url: str, history: int) -> str:
    """0 is the first history."""
    return f"{url}/{_HISTORIES}/{history:013d}" if history else url


def _times(root: Archive, folder: str) -> list[int]:
    names = {name.split("/")[1] for name in root.list(folder) if "/" in name}
    return [0, *sorted(int(name) for name in names if name.isdecimal())]


def last_begun(root: Archive) -> int:
    """The newest history, complete or not."""
    return _times(root, _HISTORIES)[-1]


def last_complete(root: Archive, until_ms: int = 0) -> int:
    """The newest history with a marker, of those begun by that time. 0: any time."""
    return [history for history in _times(root, _COMPLETE) if not until_ms or history <= until_ms][-1]


def history_at(root: Archive, until_ms: int = 0) -> int:
    """The history that a restore reads. 0: the newest. Raises ArchiveError, DamagedFile.

    A bucket's expiry rule deletes a marker long before its history's newest backup, so the files count too.
    """

    @functools.cache
    def end(history: int) -> HistoryEnd:
        return HistoryEnd(Archive(history_url(root.url, history), retries=ARCHIVE_RETRIES))

    chosen = last_complete(root, until_ms)
    for history in [history for history in _times(root, _HISTORIES) if history > chosen]:
        has_begun = not until_ms or history <= until_ms
        if (has_begun or end(chosen).is_empty) and end(history).supersedes(end(chosen)):
            chosen = history
    return chosen


def mark_complete(root: Archive, history: int) -> None:
    root.put(f"{_COMPLETE}/{history:013d}", b"\n")


class HistoryEnd:
    """The newest snapshot and segment of a history. Raises ArchiveError, DamagedFile."""

    def __init__(self, archive: Archive) -> None:
        names = archive.list()
        finished, _, segments = numbers_in(names)
        self._manifest = archived_manifest(archive, finished[-1]) if finished else None
        self._segment: SegmentMeta | None = None
        if segments:
            name = segment_name(segments[-1])
            header = io.BytesIO(archive.read(name, 0, min(HEADER_BYTES, names[name])))
            reader = BlockReader(header, f"{archive.url}/{name}", FileKind.LOG, None)
            self._segment, self._segment_id = SegmentMeta.from_json(reader.meta, reader.name), reader.file_id

    @property
    def is_empty(self) -> bool:
        return self._manifest is None and self._segment is None

    @property
    def instance(self) -> str:
        """Its writer's name. Empty if it has only segments of an earlier release."""
        return next((one.instance for one in (self._segment, self._manifest) if one and one.instance), "")

    @property
    def lineage(self) -> int:
        return next((one.lineage for one in (self._segment, self._manifest) if one), 0)

    @property
    def written_ms(self) -> int:
        return max(
            self._manifest.ended_ms if self._manifest else 0, self._segment.created_ms if self._segment else 0
        )

    def supersedes(self, other: "HistoryEnd") -> bool:
        """Whether only this history has files, or it has a snapshot with keys from after the other's end."""
        if other.is_empty:
            return not self.is_empty
        return (
            self._manifest is not None
            and self._manifest.keys > 0
            and self._manifest.ended_ms > other.written_ms
        )

    def is_continued_by(self, folder: Path) -> bool:
        """Whether a data directory has these files, or their successors. Raises DamagedFile, OSError."""
        verdicts = read_consistently(
            folder, lambda: (self._compare_snapshots(folder), self._compare_segments(folder))
        )
        return True in verdicts and False not in verdicts

    def _compare_snapshots(self, folder: Path) -> bool | None:
        """None: no evidence."""
        if (last := self._manifest) is None:
            return None
        for number in [number for number in snapshot_numbers(folder) if number >= last.number]:
            own = read_manifest(folder, number)
            if number == last.number:
                return own.shards == last.shards
            return own.lineage == last.lineage or None
        return False

    def _compare_segments(self, folder: Path) -> bool | None:
        if (last := self._segment) is None:
            return None
        for number in [number for number in segment_numbers(folder) if number >= last.number]:
            with open_segment(segment_path(folder, number)) as (own, reader):
                if number == last.number:
                    return reader.file_id == self._segment_id
                return own.follows == self._segment_id.hex() or own.lineage == last.lineage or None
        if self._manifest and self._manifest.began_ms > last.created_ms and not self._manifest.first_segment:
            # Segments from before the AOF was turned off are not fetched.
            return None
        return False
