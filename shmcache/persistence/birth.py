"""When a data directory was created. That tells it from its copies, and survives a rename or a new mount.

An inode number does not: two fresh btrfs volumes repeat it, and overlayfs changes it at each mount.
"""

import ctypes
import os
import struct
from pathlib import Path
from typing import Final

from . import snapshots

_AT_FDCWD: Final = -100
_STATX_BTIME: Final = 0x800
_STATX: Final = struct.Struct("=I76xqI164x")
"""Of `struct statx`: the mask of the valid fields, and `stx_btime`."""


def birth_ns(folder: Path) -> int:
    """Of its subdirectory `snapshots`, in Unix ns; 0 if the file system does not say. Raises OSError."""
    path = folder / snapshots.FOLDER
    if seconds := getattr(path.stat(), "st_birthtime", 0):
        return int(seconds * 1e9)
    found, statx = ctypes.create_string_buffer(_STATX.size), getattr(ctypes.CDLL(None), "statx", None)
    if statx is None or statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, found):
        return 0
    mask, seconds, nanoseconds = _STATX.unpack(found.raw)
    return max(0, int(seconds * 10**9 + nanoseconds)) if mask & _STATX_BTIME else 0
