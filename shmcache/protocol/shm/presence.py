"""Which processes use an instance, told by locks. Unlike a pid, a lock also means something in another container.

The supervisor holds `flock` on the directory. A client holds a shared lock on one byte of the first data region, at
the offset of its pid. That lock belongs to the open file description, which the client's mapping keeps alive: it
needs no descriptor, forked children share it, and it lasts over a warm restart.
"""

import fcntl
import os
import struct
from typing import Final

from ...errors import InstanceNotFound
from ..connections import kernel
from .names import directory_name, region_name
from .regions import is_locked, opened

_LOCK: Final = struct.Struct("@hhqqi4x")
"""The kernel's struct flock: type, whence, start, length, pid."""
_PIDS: Final = 1 << 31


def is_running(instance: str) -> bool:
    """Whether the instance has a supervisor, and this user may use it."""
    try:
        with opened(directory_name(instance)) as fd:
            return is_locked(fd)
    except (OSError, InstanceNotFound):
        return False


def _lock(fd: int, kind: int, start: int, length: int) -> bool:
    try:
        fcntl.fcntl(fd, kernel.F_OFD_SETLK, _LOCK.pack(kind, os.SEEK_SET, start, length, 0))
    except BlockingIOError:
        return False
    return True


def join(data_fd: int, hints_fd: int) -> bool:
    """Count as a client while `data_fd` is mapped. False if the instance is ending for lack of clients."""
    try:
        # The supervisor would miss a client that comes and goes between two of its checks.
        os.utime(hints_fd)
        return _lock(data_fd, fcntl.F_RDLCK, os.getpid(), 1)
    except OSError:
        # A sandbox may lack such locks. Reading does not depend on them.
        return True


def exclude_clients(data_fd: int) -> bool:
    """Let no client join while the descriptor is open. False if there is one."""
    return _lock(data_fd, fcntl.F_WRLCK, 0, _PIDS)


def count_clients(instance: str, most: int = _PIDS) -> int:
    """The number of processes that are attached, up to `most`."""
    count, ranges = 0, [(0, _PIDS)]
    try:
        with opened(region_name(instance, 0, "data")) as fd:
            while ranges and count < most:
                start, end = ranges.pop()
                asked = _LOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, start, end - start, 0)
                kind, _, at, length, _ = _LOCK.unpack(fcntl.fcntl(fd, kernel.F_OFD_GETLK, asked))
                if kind == fcntl.F_RDLCK:
                    count += 1
                    ranges += [(a, b) for a, b in ((start, at), (at + (length or _PIDS), end)) if a < b]
    except (OSError, InstanceNotFound):
        pass
    return count
