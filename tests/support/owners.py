"""Whose a left-over thing is: names carry a mark of the process that made them, so that a sweep can tell what
a killed test left from what a living one uses.
"""

import os
import re
from pathlib import Path

from tests.support.programs import skip_for_lack

_CAP_SYS_ADMIN = 1 << 21


def own_mark() -> str:
    """PID.START.NAMESPACE of this process; a pid alone comes back one day."""
    return f"{os.getpid()}.{start_ticks(os.getpid())}.{_pid_namespace()}"


def _pid_namespace() -> int:
    return os.stat("/proc/self/ns/pid").st_ino


def is_alive(mark: str) -> bool:
    """Whether the process of a mark lives. What is no mark, or is of another PID namespace, counts as alive."""
    found = re.fullmatch(rf"(\d+)\.(\d+)\.{_pid_namespace()}", mark)
    return found is None or start_ticks(int(found[1])) == int(found[2])


def start_ticks(pid: int) -> int:
    """When a process started, in clock ticks since boot; 0 if there is none (a zombie counts as none)."""
    try:
        # The name in parentheses may hold spaces: count fields behind it.
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return 0
    return 0 if fields[0] in "ZX" else int(fields[19])


def root_or_skip(what: str) -> None:
    if os.geteuid() != 0:
        skip_for_lack(f"root, for {what}")
    if not int(re.findall(r"CapEff:\s*(\w+)", Path("/proc/self/status").read_text())[0], 16) & _CAP_SYS_ADMIN:
        skip_for_lack(f"root with CAP_SYS_ADMIN, as in a privileged container, for {what}")
