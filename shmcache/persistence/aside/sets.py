"""The sets of files in `aside/`: listing and deleting them."""

import contextlib
import itertools
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from .. import locking, segments, snapshots
from ..files import Files

RECORD: Final = "replaced.json"
"""Only a set with this file is ever deleted automatically."""
UNFINISHED: Final = ".unfinished"
"""The name of a set while it is made or deleted."""


class SavedSet(NamedTuple):
    path: Path
    reason: str = "snapshot restore"
    number: int = 0
    """Orders the automatic sets, even if the clock was set back. 0 for all others."""
    data_bytes: int = 0
    """The size of the data in memory, or else of the uncompressed files that a start would load."""
    file_bytes: int | None = None
    has_own_writes: bool = False
    """The files were not merely a replica's copy."""
    is_memory_size: bool = False
    """Which of the two `data_bytes` is."""
    history: int | None = None
    """Of the memory, if the set was written from there."""

    @property
    def is_automatic(self) -> bool:
        """A set in which an operator has started an instance may have new data."""
        return self.number > 0 and not (self.path / locking.FILE).exists()

    def to_json(self) -> dict[str, Any]:
        return {
            "path": str(self.path),
            "reason": self.reason,
            "bytes": self.file_bytes,
            "automatic": self.is_automatic,
        }


class FileVersion(NamedTuple):
    """Equal for a file, its hard links, and copies that keep its modification time."""

    name: Path
    """Relative to its data directory."""
    size: int
    modified_ns: int


def file_versions(directory: Path) -> Iterator[FileVersion]:
    """The finished snapshots and the AOF of a data directory or a set. Raises OSError."""
    numbers = snapshots.snapshot_numbers(directory)
    for parent in (directory / segments.FOLDER, *(snapshots.snapshot_folder(directory, n) for n in numbers)):
        for path in parent.glob("*.*"):
            # An operator can delete a snapshot or a set at any time.
            with contextlib.suppress(FileNotFoundError):
                status = path.stat()
                yield FileVersion(path.relative_to(directory), status.st_size, status.st_mtime_ns)


def list_sets(directory: Path) -> list[SavedSet]:
    """The automatic ones come last, oldest first. Raises OSError."""
    found = []
    for path in (directory / locking.ASIDE).glob("[!.]*/"):
        try:
            record = json.loads((path / RECORD).read_bytes())
            sizes = int(record["data_bytes"]), int(record["file_bytes"])
            flags = bool(record["has_own_writes"]), bool(record.get("is_memory_size"))
            reason, number = str(record["reason"]), int(record["number"])
            found.append(SavedSet(path, reason, number, *sizes, *flags, record.get("history")))
        except FileNotFoundError:
            found.append(SavedSet(path))
        except OSError, ValueError, KeyError, TypeError:
            found.append(SavedSet(path, f"other data ({RECORD} cannot be read)"))
    return sorted(found, key=lambda one: (one.number, one.path))


def automatic_sets(directory: Path) -> list[SavedSet]:
    """Oldest first. Raises OSError."""
    return [one for one in list_sets(directory) if one.is_automatic]


def unused_path(directory: Path) -> Path:
    """For a new set."""
    name = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    paths = (directory / locking.ASIDE / (f"{name}-{n}" if n else name) for n in itertools.count())
    return next(path for path in paths if not path.exists())


def linked_sets(directory: Path, sets: list[SavedSet]) -> list[SavedSet]:
    """Those whose data files are all still in the directory. Raises OSError."""
    shared = _inodes(directory) if sets else set()
    return [one for one in sets if _inodes(one.path) <= shared]


def _inodes(directory: Path) -> set[int]:
    found = set()
    for one in file_versions(directory):
        with contextlib.suppress(FileNotFoundError):
            if one.name.suffix in (".aof", ".snap"):
                found.add((directory / one.name).stat().st_ino)
    return found


def delete_set(files: Files, saved: SavedSet) -> None:
    """The rename keeps a crash from leaving a part that looks complete. A full disk may refuse it."""
    path, hidden = saved.path, saved.path.with_name(UNFINISHED)
    files.remove_tree(hidden)
    with contextlib.suppress(OSError):
        files.rename(path, hidden)
        path = hidden
        files.sync_folder(hidden.parent)
    files.remove_tree(path)
