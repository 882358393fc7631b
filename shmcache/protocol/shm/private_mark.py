"""The private mark: a small object that says that only one user can have written an instance's regions.

    offset size
    0      1     1; 0 for good once others can write, or the regions are removed
    1      32    SHA-256 over inodes and generations of the data regions, for the next supervisor

It lives as long as the regions, because clients read on over a warm restart.
"""

import os
from typing import Final, cast

from ..._engine import Pages
from ...errors import InstanceNotFound
from .directory import DirectorySnapshot
from .names import directory_name, private_name
from .regions import opened

SET: Final = b"\1"
CLEARED: Final = b"\0"


def is_users_alone(status: os.stat_result) -> bool:
    return status.st_uid == os.geteuid() and not status.st_mode & 0o077


def map_mark(snapshot: DirectorySnapshot) -> bytes:
    """A live view of the mark. CLEARED if there is none, or a region is not this user's alone."""
    names = [name for record in snapshot.shards for name in (record.data_name, record.log_name)]
    try:
        with opened(private_name(snapshot.instance)) as fd:
            found = [os.fstat(fd), *(os.lstat(f"/dev/shm{name}") for name in (directory_name(snapshot.instance), *names))]
            return cast(bytes, Pages(fd)) if found[0].st_size and all(map(is_users_alone, found)) else CLEARED
    except (OSError, InstanceNotFound):
        return CLEARED
