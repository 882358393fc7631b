"""Workers ask the kernel for short turns at the core."""

import os
import re
import subprocess
import sys

_PROGRAM = """
import os
from shmcache.server.worker.time_slice import take_short_turns
os.nice(3)
took = take_short_turns()
told = [line.split()[-1] for line in open("/proc/self/sched") if line.startswith("se.slice ")] if os.path.exists("/proc/self/sched") else []
print(took, os.sched_getscheduler(0) == os.SCHED_OTHER, os.getpriority(os.PRIO_PROCESS, 0), *told)
os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
print(take_short_turns(), os.sched_getscheduler(0) == os.SCHED_IDLE)
"""


def test_turns_are_short_and_nothing_else_changes() -> None:
    """Policy and niceness stay; the kernel tells the length where it knows of such (Linux 6.12). A policy that somebody chose is left alone."""
    lines = subprocess.run([sys.executable, "-c", _PROGRAM], capture_output=True, text=True, check=True, timeout=30).stdout.splitlines()
    took, is_usual, nice, *told = lines[0].split()
    assert (took, is_usual, nice) == ("True", "True", str(min(19, os.nice(0) + 3)))
    version = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    if told and version >= (6, 12):
        assert told == ["100000"]
    assert lines[1] == "False True"
