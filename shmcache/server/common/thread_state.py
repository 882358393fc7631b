"""What the kernel reports about the main thread of another process."""

import os
from pathlib import Path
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
        lines = Path(f"/proc/{pid}/status").read_text(errors="replace").splitlines()
    except OSError:
        return None
    fields = {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
    switches = sum(int(fields.get(f"{kind}_ctxt_switches", 0)) for kind in ("voluntary", "nonvoluntary"))
    return ThreadState(fields["State"][0], switches)
