"""Descriptors in a program that is not ours: it may close all that are open, and it may fork."""

import contextlib
import os
from collections.abc import Collection
from typing import Final

from ..._engine import is_interrupt
from .. import forks


def inode_of(fd: int) -> int:
    """Tells whether a number still stands for the same socket; 0 if it stands for nothing."""
    try:
        return os.fstat(fd).st_ino
    except OSError as error:
        if is_interrupt(error):
            raise
        return 0


def close_inherited(kept: Collection[int] = ()) -> None:
    """Close all descriptors but the standard streams and `kept`.

    Only the open ones: without close_range(2), `os.closerange` tries every number, and the limit may be 10**9.
    """
    for fd in map(int, os.listdir("/proc/self/fd")):
        if fd > 2 and fd not in kept:
            # The descriptor of the listing is closed already.
            with contextlib.suppress(OSError):
                os.close(fd)


_PRIVATE: Final[dict[int, int]] = {}
"""Descriptor -> inode. What was closed since stays here, and is known by its inode."""


def keep_from_children(fd: int) -> None:
    """Close this descriptor in a forked child. A child that lives on would hide from the other side that this process is gone."""
    _PRIVATE[fd] = inode_of(fd)


def _close_in_child() -> None:
    for fd, inode in _PRIVATE.items():
        if inode and inode_of(fd) == inode:
            os.close(fd)
    _PRIVATE.clear()


forks.after_fork(_close_in_child)
