"""A worker's place among the processes of a busy host.

Who takes a short turn at a core is given it soon: Linux' scheduler (EEVDF, from 6.12 on) lets a process that wakes up go before one that asked for longer turns,
and its share of the time stays the same. A worker answers within microseconds and many wait for it, so it asks for the shortest turns there are. Without, a SET
waits for whatever else runs on the core, for instance a full copy for a replica (`shmcache bench replication`).

Sources: sched_setattr(2); Documentation/scheduler/sched-eevdf.rst of the kernel.
"""

import ctypes
import os
import struct
from typing import Final

_TURN_NS: Final = 100_000
"""The kernel grants no less."""
_ATTRIBUTES: Final = struct.Struct("@IIQiIQQQ")
"""struct sched_attr: size, policy, flags, nice, priority, runtime, deadline, period."""
_SYSCALLS: Final = {"x86_64": 314, "aarch64": 274}
"""Number of sched_setattr, for which older C libraries have no function."""


def take_short_turns() -> bool:
    """Ask for them, for this thread and those that it starts later; False where that cannot be done. Older kernels agree, and change nothing."""
    number, policy = _SYSCALLS.get(os.uname().machine), os.sched_getscheduler(0)
    if number is None or policy not in (os.SCHED_OTHER, os.SCHED_BATCH):
        # Whoever gave it another policy had a reason.
        return False
    nice = os.getpriority(os.PRIO_PROCESS, 0)
    attributes = _ATTRIBUTES.pack(_ATTRIBUTES.size, policy, 0, nice, 0, _TURN_NS, 0, 0)
    return bool(ctypes.CDLL(None).syscall(ctypes.c_long(number), ctypes.c_long(0), attributes, ctypes.c_long(0)) == 0)
