"""Projects a measured operation to a node of 256 GB with 64 workers."""

from typing import Final

from shmcache.limits import STREAM_THREADS_MAX

from .operations import Cost

NODE_GB: Final = 256
NODE_WORKERS: Final = 64
_THREADS: Final = min(STREAM_THREADS_MAX, NODE_WORKERS // 2)
"""What `stream_threads` gives on that node."""
_LINK: Final = "a 10 Gbit/s link", 10e9 / 8
_DISK: Final = "a 1 GB/s disk", 1e9
"""The name, and bytes per second."""


def bounds(cost: Cost, gb: float, *, is_sync: bool) -> dict[str, float]:
    """The seconds that each resource needs. The largest one is the projection.

    The CPU time follows Amdahl's law. The two ends of a full sync work at once, on two hosts.
    """
    cpu_s = max(end.serial + end.threads / _THREADS + end.workers / NODE_WORKERS for end in cost.ends)
    medium, bytes_per_s = _LINK if is_sync else _DISK
    return {"CPU": cpu_s * NODE_GB / gb, medium: cost.moved_bytes / bytes_per_s * NODE_GB / gb}


def serial_share(speedup: float) -> float:
    """The share that explains this speedup of two threads over one (Karp and Flatt, 1990)."""
    return min(1.0, max(0.0, 2 / speedup - 1))
