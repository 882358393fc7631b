"""Memory that a process keeps after it was freed, for its next messages.

They come and go by the megabyte. The C library gives such buffers back to the kernel, which clears their pages before it hands them out again: a third of
the time of a relay that follows as fast as it can. Kept, they are bounded by what was in use at a time.

Source: mallopt(3).
"""

import ctypes
import os
import resource
from functools import cache
from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8


def keep_memory(kept_bytes: int, mapped_bytes: int) -> None:
    """Keep up to `kept_bytes` in this process; buffers from `mapped_bytes` on are the kernel's. C libraries that know no `mallopt` go on as they do."""
    _set(_M_MMAP_THRESHOLD, mapped_bytes)
    _set(_M_TRIM_THRESHOLD, kept_bytes)


def share_memory_among_threads() -> None:
    """Otherwise each thread has an arena of its own, and each arena keeps as much as `keep_memory` allows."""
    _set(_M_ARENA_MAX, 1)


def private_bytes() -> int:
    """The resident memory of this process, without files and shared memory."""
    _, resident, shared, *_ = os.pread(_statm(os.getpid()), 128, 0).split()
    return (int(resident) - int(shared)) * resource.getpagesize()


@cache
def _statm(_pid: int) -> int:
    """A descriptor that stays open, one for each process: opening the file costs far more than reading it."""
    return os.open("/proc/self/statm", os.O_RDONLY)


def release_free_memory() -> None:
    """The C library would keep the free pages that lie between used ones."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)


def _set(option: int, value: int) -> None:
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(option, value)
