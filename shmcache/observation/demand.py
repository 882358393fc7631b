"""The memory that a host or container needs for an instance. The start, `doctor` and the manifests use it."""

import bisect
from dataclasses import dataclass, replace
from typing import Final

from .._engine import taken_bytes_max

MIB: Final = 1 << 20
WORKER_BYTES: Final = 40 * MIB
OTHER_PROCESS_BYTES: Final = 20 * MIB
"""Under a flood a worker takes less than its part, which leaves room for a keeper that takes more."""


@dataclass(frozen=True, slots=True)
class Demand:
    """What an instance takes when it is full."""

    memory_bytes: int
    log_bytes: int
    workers: int
    other_processes: int
    uses_reserve: bool = False
    """Its policy may find nothing to evict, so some commands can exceed the limit."""

    @property
    def shm_bytes(self) -> int:
        return (
            self.workers * taken_bytes_max(self.memory_bytes // self.workers, self.uses_reserve)
            + self.log_bytes
        )

    @property
    def total_bytes(self) -> int:
        return self.shm_bytes + self.workers * WORKER_BYTES + self.other_processes * OTHER_PROCESS_BYTES

    def fitting_mib(self, total_bytes: int) -> int:
        """The largest `--memory` with which it takes at most `total_bytes`; -1 if there is none."""
        sizes = range(0, self.memory_bytes + 1, MIB)
        return (
            bisect.bisect(sizes, total_bytes, key=lambda size: replace(self, memory_bytes=size).total_bytes)
            - 1
        )
