"""What the kernel reports about the main thread of another process."""

import os
from typing import NamedTuple


class ThreadState(NamedTuple):
    state: str
    """As in `ps`: R runnable, S or D asleep, T stopped by a signal, t by a debugger."""
    context_switches: int


def read_main_thread(pid: int) -> ThreadState | None:
    """None if /proc does not show the process."""
    try:
        # In a pid namespace without its own /proc, the number belongs to another process.
        if os.readlink("/proc/self") != str(os.getpid()):
            return None
        with open(f"/proc/{pid}/status", "rb", buffering=0) as file:
            status = file.read()
    except OSError:
        return None
    # The watchdog reads this for every worker each second, so the other 60 lines are not parsed.
    state = status.partition(b"\nState:")[2].lstrip()[:1].decode()
    switches = sum(int(rest.split()[0]) for rest in status.split(b"voluntary_ctxt_switches:")[1:])
    return ThreadState(state, switches)
