"""Whose a data folder is: the supervisor that works in it holds a lock on a file in it, which dies with its process."""

import contextlib
import fcntl
import os
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ..errors import ConfigError
from .lifecycle.markers import FILE as ORIGIN_FILE
from .lifecycle.markers import RESTORING_FILE
from .segments import FOLDER as LOG_FOLDER
from .snapshots import FOLDER as SNAPSHOT_FOLDER

FILE: Final = "lock"
ASIDE: Final = "aside"
"""For the files that a restore or other data have replaced."""
WRITTEN_SET: Final = ".written"
"""In `aside/`, while a relay saves the memory there."""
_CHANGED_BY_COMMANDS: Final = frozenset({FILE, ASIDE, ORIGIN_FILE, RESTORING_FILE, LOG_FOLDER, SNAPSHOT_FOLDER})
_NAME_BYTES_MAX: Final = 200
_TRIES: Final = 10
_PAUSE_S: Final = 0.02
"""Somebody who asks whose it is (`holder_of`) holds the lock for a moment."""


def hold_folder(folder: Path, who: str) -> int:
    """Make the folder if need be and lock it for this process; the descriptor holds the lock until it is closed. Raises ConfigError, OSError."""
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        fd = os.open(folder / FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except (FileExistsError, NotADirectoryError):
        raise NotADirectoryError(f"cannot create the data directory {folder}: a file is in its way") from None
    for left in reversed(range(_TRIES)):
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            break
        except BlockingIOError:
            if left:
                time.sleep(_PAUSE_S)
                continue
            holder = os.read(fd, _NAME_BYTES_MAX).decode("utf-8", "replace")
            os.close(fd)
            raise ConfigError(f"the data directory {folder} is in use by {holder or 'another process'}: stop that first") from None
    os.ftruncate(fd, 0)
    os.pwrite(fd, f"{who} (pid {os.getpid()})".encode(), 0)
    return fd


@contextlib.contextmanager
def folder_held(folder: Path, who: str) -> Iterator[None]:
    """The same for a command that changes a stopped instance's files. Raises ConfigError, OSError."""
    fd = hold_folder(folder, who)
    try:
        yield
    finally:
        try:
            _keep_owner(folder)
        finally:
            os.close(fd)


def _keep_owner(folder: Path) -> None:
    """Give the files that root has made to the service's user, who could not read them otherwise."""
    if os.geteuid() or not (folder / LOG_FOLDER).is_dir() or not (owner := (folder / LOG_FOLDER).stat()).st_uid:
        return
    for parent, directories, files, parent_fd in os.fwalk(root := str(folder.resolve())):
        if parent == root:
            # The directory may hold other files of root, such as a key or lost+found.
            directories[:], files[:] = ([name for name in names if name in _CHANGED_BY_COMMANDS] for names in (directories, files))
        for name in (*directories, *files):
            # That user could have planted a link to another file of root.
            with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
                stack.callback(os.close, fd := os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent_fd))
                if not (found := os.fstat(fd)).st_uid and (stat.S_ISDIR(found.st_mode) or found.st_nlink == 1):
                    os.fchown(fd, owner.st_uid, owner.st_gid)


def holder_of(folder: Path) -> str:
    """Who works in the folder at present; empty: nobody. Raises OSError."""
    try:
        fd = os.open(folder / FILE, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return ""
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return os.read(fd, _NAME_BYTES_MAX).decode("utf-8", "replace") or "another process"
    finally:
        os.close(fd)
    return ""
