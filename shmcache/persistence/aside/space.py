"""Frees disk space when current data need it, so that older files never make a write fail."""

import threading
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from ..appending import NO_SPACE
from ..files import File, Files

T = TypeVar("T")


class ReclaimingFiles:
    """`Files` that call `delete_some` and try again while the disk is full. Thread-safe."""

    def __init__(self, files: Files, delete_some: Callable[[], bool]) -> None:
        self._files, self._delete_some = files, delete_some
        self._lock = threading.RLock()
        self._deletions = 0

    def reclaim(self) -> bool:
        """Returns False if nothing can be deleted. Raises OSError."""
        with self._lock:
            has_deleted = self._delete_some()
            self._deletions += has_deleted
            return has_deleted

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
                    if deletions == self._deletions and not self.reclaim():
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
