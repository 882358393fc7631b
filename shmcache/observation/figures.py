"""The statistics of an instance at one time. `server/common/gather.py` collects them."""

from dataclasses import dataclass, field
from typing import Any

Process = tuple[str, str]
"""Its part in the instance, and its number ("" for all but workers and gateways)."""


@dataclass(frozen=True, slots=True)
class Figures:
    instance: str
    time: float
    """Unix seconds."""
    clock: float
    """Monotonic seconds, for rates."""

    # These fields come from shared memory, so they are known while processes hang or are down.
    headers: dict[int, dict[str, Any]] = field(default_factory=dict)
    """The region headers of the shards that are missing from `shards`."""
    words: dict[str, int] | None = None
    """From the replication region; None without one."""
    cluster: dict[str, Any] | None = None
    """From the cluster region; None without one."""
    aof: str | None = None
    """State of the append-only file; None if nothing is kept on disk."""
    aof_trouble: str = ""
    aof_refuses: bool = False
    aof_error: str = ""
    snapshots_failed: int = 0
    snapshot_error: str = ""

    # These fields hold the answers of the processes.
    up: dict[Process, bool] = field(default_factory=dict)
    """Whether each process that was asked has answered in time."""
    process: dict[Process, dict[str, Any]] = field(default_factory=dict)
    shards: dict[int, dict[str, Any]] = field(default_factory=dict)
    gateways: dict[int, dict[str, Any]] = field(default_factory=dict)
    router: dict[str, Any] | None = None
    hub: dict[str, Any] | None = None
    relay: dict[str, Any] | None = None
    keeper: dict[str, Any] | None = None
    took_s: float = 0.0

    def word(self, name: str) -> int:
        """0 without replication."""
        return self.words[name] if self.words else 0

    @property
    def is_replica(self) -> bool:
        return bool(self.word("is_replica"))

    @property
    def behind_s(self) -> float | None:
        """Age of a replica's data; None until its link has caught up once."""
        current_ms = self.word("current_as_of_ms")
        return max(0.0, self.time - current_ms / 1000) if self.is_replica and current_ms else None

    def total(self, name: str) -> int:
        """The sum of a field of `headers`."""
        return sum(header[name] for header in self.headers.values())

    def growth(self, before: Figures, name: str) -> list[int]:
        """The increase of a counter of `headers`, by shard. Clients write some, and may lower them."""
        return [max(0, now[name] - before.headers[shard][name]) for shard, now in self.headers.items()]
