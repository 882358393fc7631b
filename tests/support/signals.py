"""Stopping a process with SIGSTOP.

`os.kill` returns before the process has stopped. On a busy machine, its threads can still answer
a request or rename a file after that.
"""

import contextlib
import os
import signal
from pathlib import Path

from tests.support.instance import wait_until

_STOPPED_OR_DEAD = "TtZX"


def _is_running(thread):
    try:
        return (thread / "stat").read_text().rpartition(")")[2].split()[0] not in _STOPPED_OR_DEAD
    except FileNotFoundError, ProcessLookupError:
        return False


def _has_stopped(pid):
    try:
        return not any(map(_is_running, Path(f"/proc/{pid}/task").iterdir()))
    except FileNotFoundError, ProcessLookupError:
        return True


def suspend(pid):
    """Returns when every thread of the process has stopped."""
    assert pid > 0, "the signal would reach a whole process group"
    os.kill(pid, signal.SIGSTOP)
    wait_until(lambda: _has_stopped(pid), what=f"process {pid} stops")


@contextlib.contextmanager
def stopped(*pids):
    """The first process stops first and continues last, so name a supervisor before its children."""
    try:
        for pid in pids:
            suspend(pid)
        yield
    finally:
        for pid in reversed(pids):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
