"""The keeper's files, clock and threads, which the power-cut tests replace."""

import time
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import dataclass, field

from ...persistence.files import OS_FILES, Files
from ...persistence.snapshot_job import StartThread, start_thread


@dataclass(frozen=True, slots=True)
class Host:
    files: Files = OS_FILES
    """For changes to the data directory. Reads go to the operating system."""
    clock: Callable[[], float] = time.monotonic
    """Decides when work is due. Durations that are only reported use the real clock."""
    start_thread: StartThread = start_thread
    """Runs a part of a snapshot."""
    sync_pool: Executor = field(default_factory=lambda: ThreadPoolExecutor(1, "sync"))
    """Runs the background syncs of the append-only file."""
