"""Gives the disk space of `aside/` back when current data need it, so that it never makes a write fail."""

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from ..appending import NO_SPACE
from ..files import File, Files
from .sets import automatic_sets, delete_set, deletion_order, file_versions

T = TypeVar("T")


class ReclaimingFiles:
    """`Files` that delete one automatic set after another while the disk is full. Thread-safe."""

    def __init__(self, files: Files, directory: Path, log: Any) -> None:
        self._files, self._directory, self._log = files, directory, log
        self._lock = threading.Lock()
        self._deletions = 0

    def reclaim(self) -> bool:
        """Delete one set. Returns False if none takes space of its own. Raises OSError."""
        with self._lock:
            return self._delete_one()

    def _delete_one(self) -> bool:
        sets = deletion_order(automatic_sets(self._directory))
        shared = (
            {_inode(self._directory / one.name) for one in file_versions(self._directory)} if sets else ()
        )
        for saved in sets:
            names = (one.name for one in file_versions(saved.path) if one.name.suffix in (".aof", ".snap"))
            if any(_inode(saved.path / name) not in shared for name in names):
                self._log.warning("the disk is short of space: deleting replaced files", path=str(saved.path))
                delete_set(self._files, saved)
                if not saved.path.exists():
                    self._deletions += 1
                    return True
        return False

    def retry(self, operation: Callable[[], T], undo: Callable[[], None] = lambda: None) -> T:
        """`undo` removes what a failed attempt has left."""
        while True:
            deletions = self._deletions
            try:
                return operation()
            except OSError as error:
                if error.errno not in NO_SPACE:
                    raise
                with self._lock:
                    # Another thread may have made room meanwhile.
                    if deletions == self._deletions and not self._delete_one():
                        raise
            undo()

    def create(self, path: Path) -> File:
        return _ReclaimingFile(self, self.retry(lambda: self._files.create(path)), 0)

    def open(self, path: Path) -> File:
        size = path.stat().st_size
        return _ReclaimingFile(self, self._files.open(path), size)

    def rename(self, path: Path, to: Path) -> None:
        self.retry(lambda: self._files.rename(path, to))

    def link(self, path: Path, to: Path) -> None:
        self._files.link(path, to)

    def unlink(self, path: Path) -> None:
        self._files.unlink(path)

    def make_folder(self, path: Path) -> None:
        self.retry(lambda: self._files.make_folder(path))

    def remove_tree(self, path: Path) -> None:
        self._files.remove_tree(path)

    def sync_folder(self, path: Path) -> None:
        self._files.sync_folder(path)


def _inode(path: Path) -> int:
    try:
        return path.stat().st_ino
    except FileNotFoundError:
        return 0


class _ReclaimingFile:
    def __init__(self, files: ReclaimingFiles, file: File, size: int) -> None:
        self._files, self._file, self._size = files, file, size

    def write(self, data: bytes) -> None:
        self._files.retry(lambda: self._file.write(data), lambda: self._file.truncate(self._size))
        self._size += len(data)

    def sync(self) -> None:
        """NFS reports a full disk here. A failed sync must not be repeated, so only the next file gains."""
        try:
            self._file.sync()
        except OSError as error:
            if error.errno in NO_SPACE:
                self._files.reclaim()
            raise

    def start_flush(self) -> None:
        self._file.start_flush()

    def truncate(self, size: int) -> None:
        self._file.truncate(size)
        self._size = size

    def close(self) -> None:
        self._file.close()
