"""All times of the failover protocol, in microseconds. They scale with the option `failover_after`."""

from dataclasses import dataclass
from typing import Self


@dataclass(frozen=True, slots=True)
class Timing:
    """The comments give each time at the default of 1,500 ms."""

    promise: int
    """1,500 ms from the arrival of a renewal: the replica will not write."""
    lease: int
    """1,200 ms from sending it. Clocks may drift by 10 %: 1,200 / 0.9 < 1,500 / 1.1."""
    renew: int
    """250 ms between renewals."""
    silence: int
    """750 ms without an answer: the standby is replaced."""
    steady: int
    """1 s of answers before a replica can become the standby."""
    deaf: int
    """2 s: how long a node that knows no state waits for the others to tell theirs."""
    behind: int
    """5 s: a standby that lags so long is dropped, even if no replica can replace it."""
    heartbeat: int
    """10 s between the puts of a primary without a standby."""
    solo_lease: int
    """30 s from sending such a put."""
    heartbeat_timeout: int
    """60 s without one: any node may take over."""

    @classmethod
    def of(cls, failover_ms: int) -> Self:
        defaults_ms = (1_500, 1_200, 250, 750, 1_000, 2_000, 5_000, 10_000, 30_000, 60_000)
        return cls(*(ms * 1000 * failover_ms // 1_500 for ms in defaults_ms))
