"""A `Progress` as one word of shared memory, which is readable while its writer is busy or stuck.

    bits    content
    0..3    the operation, as an index of `_OPERATIONS` plus 1; a word of 0 means that none runs
    4..13   permille; all ones: not known
    14..33  seconds left; all ones: not known
    34..63  when the operation last advanced: seconds of the server's CLOCK_MONOTONIC

The supervisor's word is in the directory, and the keeper's in the persistence region.
"""

import contextlib
import time
from typing import Final

from ...errors import ShmcacheError
from ...limits import PROGRESS_IDLE_S
from ..progress import Progress
from .directory import Directory
from .persistence import PersistenceRegion, Word
from .presence import is_running

_OPERATIONS: Final = (
    "snapshot",
    "restore",
    "download",
    "resharding",
    "key check",
    "cleanup",
    "wait for etcd",
    "conversion",
)
_NO_PERMILLE: Final = (1 << 10) - 1
_NO_SECONDS: Final = (1 << 20) - 1


def pack_progress(progress: Progress) -> int:
    permille = _NO_PERMILLE if progress.fraction is None else round(progress.fraction * 1000)
    left = _NO_SECONDS if progress.seconds_left is None else min(progress.seconds_left, _NO_SECONDS)
    advanced_at = max(0, int(time.monotonic()) - progress.idle_s) % (1 << 30)
    return _OPERATIONS.index(progress.operation) + 1 | permille << 4 | left << 14 | advanced_at << 34


def unpack_progress(word: int, now_s: float) -> Progress | None:
    """`now_s`: of the server's CLOCK_MONOTONIC."""
    if not (number := word & 15):
        return None
    permille, left = word >> 4 & _NO_PERMILLE, word >> 14 & _NO_SECONDS
    idle_s = max(0, int(now_s) % (1 << 30) - (word >> 34))
    return Progress(
        _OPERATIONS[number - 1] if number <= len(_OPERATIONS) else "operation",
        None if permille == _NO_PERMILLE else permille / 1000,
        None if left == _NO_SECONDS or idle_s >= PROGRESS_IDLE_S else left,
        idle_s,
    )


def read_progress(instance: str) -> Progress | None:
    """The step of an instance's start or stop, or else its snapshot. None if neither runs."""
    with contextlib.suppress(ShmcacheError, OSError):
        directory = Directory.open(instance)
        if is_running(instance):
            word = directory.progress_word or _snapshot_word(instance)
            return unpack_progress(word, time.monotonic() + directory.clock_lead().monotonic_us / 1e6)
    return None


def _snapshot_word(instance: str) -> int:
    with contextlib.closing(PersistenceRegion.open(instance)) as region:
        return region.word(Word.SNAPSHOT_PROGRESS) if region.word(Word.SNAPSHOTTING) else 0
