"""The monotonic clock of this host, and its time namespaces."""

import os
import time
from typing import NamedTuple


class Offsets(NamedTuple):
    """By how much the clocks of one time namespace are ahead of another's (time_namespaces(7))."""

    monotonic_us: int = 0
    boot_us: int = 0


def own_offsets() -> Offsets | None:
    """Of this process, against the host. None without /proc, or if the kernel has no time namespaces."""
    try:
        with open("/proc/self/timens_offsets", "rb") as file:
            rows = [line.split() for line in file]
        # The file describes the namespace of future children.
        if os.readlink("/proc/self/ns/time") != os.readlink("/proc/self/ns/time_for_children"):
            return None
        return Offsets(*(int(seconds) * 1_000_000 + int(nanoseconds) // 1000 for _, seconds, nanoseconds in rows[:2]))
    except (OSError, ValueError):
        return None


def now_us() -> int:
    """CLOCK_MONOTONIC of this host, microseconds."""
    return time.monotonic_ns() // 1000
