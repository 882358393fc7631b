"""The calls to the operating system that durability hangs on, and nothing else of it: tests put a disk in their place that loses and tears
what was not synced (tests/support/torn_disk.py).
"""

import errno
import os
import shutil
import sys
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Protocol


class File(Protocol):
    """A file that is only appended to. Errors are OSError."""

    def write(self, data: bytes) -> None:
        """Append all of it, or raise: then some of it may be there."""

    def sync(self) -> None:
        """Everything written so far survives a power cut. After an error nobody knows what does: the file must not be used any more."""

    def start_flush(self) -> None:
        """Begin to write it to the disk without waiting, and drop from the page cache what is there already."""

    def truncate(self, size: int) -> None: ...

    def close(self) -> None: ...


class Files(Protocol):
    """A file system."""

    def create(self, path: Path) -> File:
        """A new, empty file. Raises FileExistsError."""

    def open(self, path: Path) -> File:
        """One that is there, to be written on at its end."""

    def rename(self, path: Path, to: Path) -> None: ...

    def link(self, path: Path, to: Path) -> None:
        """A hard link, or a synced copy with the same modification time where the file system has none."""

    def unlink(self, path: Path) -> None: ...

    def make_folder(self, path: Path) -> None: ...

    def remove_tree(self, path: Path) -> None:
        """Remove a folder with all that is in it, as far as that can be done: raises nothing."""

    def sync_folder(self, path: Path) -> None:
        """Names in it survive a power cut: those created, renamed, removed so far."""


class OsFile:
    """A file of the operating system."""

    def __init__(self, path: Path, flags: int) -> None:
        self._fd = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC | flags, 0o600)

    def write(self, data: bytes) -> None:
        view = memoryview(data)
        while view:
            view = view[os.write(self._fd, view) :]

    def sync(self) -> None:
        os.fdatasync(self._fd)

    def start_flush(self) -> None:
        if hasattr(os, "posix_fadvise"):
            os.posix_fadvise(self._fd, 0, 0, os.POSIX_FADV_DONTNEED)

    def truncate(self, size: int) -> None:
        os.ftruncate(self._fd, size)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class OsFiles:
    """The file system of the operating system."""

    def create(self, path: Path) -> File:
        return OsFile(path, os.O_CREAT | os.O_EXCL)

    def open(self, path: Path) -> File:
        return OsFile(path, 0)

    def rename(self, path: Path, to: Path) -> None:
        os.rename(path, to)

    def link(self, path: Path, to: Path) -> None:
        try:
            os.link(path.resolve(), to)
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.EXDEV, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK):
                raise
            with closing(self.create(to)) as copy:
                shutil.copy2(path, to)
                copy.sync()

    def unlink(self, path: Path) -> None:
        os.unlink(path)

    def make_folder(self, path: Path) -> None:
        os.mkdir(path, 0o700)

    def remove_tree(self, path: Path) -> None:
        shutil.rmtree(path, ignore_errors=True)

    def sync_folder(self, path: Path) -> None:
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)


OS_FILES = OsFiles()


def free_bytes(folder: Path) -> int:
    """Unlimited if the file system reports no size, as many FUSE ones do. Raises OSError."""
    usage = shutil.disk_usage(folder)
    return usage.free if usage.total else sys.maxsize


def file_crc32(path: Path, progress: Callable[[int], None] = lambda _: None) -> int:
    """Of a local file. `progress` gets the size of each part."""
    crc = 0
    with path.open("rb") as file:
        while data := file.read(1 << 20):
            crc = zlib.crc32(data, crc)
            progress(len(data))
    return crc


@contextmanager
def held_open(path: Path) -> Iterator[Path]:
    """A path to this file that outlasts its removal or replacement. Raises OSError."""
    with path.open("rb", buffering=0) as file:
        yield Path(f"/proc/self/fd/{file.fileno()}")


def write_synced(files: Files, path: Path, data: bytes) -> None:
    """Write and sync a small file, in place of any that a crash left. Its directory is not synced. Raises OSError."""
    with suppress(FileNotFoundError):
        files.unlink(path)
    with closing(files.create(path)) as file:
        file.write(data)
        file.sync()


def replace_durably(files: Files, path: Path, data: bytes) -> None:
    """Replace a small file atomically and durably. Raises OSError."""
    fresh = path.with_name(f"{path.name}.new")
    write_synced(files, fresh, data)
    files.rename(fresh, path)
    files.sync_folder(path.parent)
