"""A planned change of roles that loses no write: stop writes, wait for the replica, hand over."""

from dataclasses import dataclass, field
from math import inf

from shmcache.limits import FETCH_RETRY_MS, SWITCHOVER_SIBLINGS_S

from .acks import Follower
from .effects import Caller


@dataclass(slots=True)
class Switchover:
    """One that is under way. `until`: monotonic seconds, when it is given up."""

    target: Follower
    until: float
    caller: Caller
    siblings: list[Follower] = field(default_factory=list)
    """Other close replicas. With all writes they can follow the new primary without a full sync."""
    siblings_until: float = inf
    stopped: bool = False
    """No worker takes writes any more."""
    asked_at: float | None = None
    """When the replica was last told to take the role: from the first time on only it knows who is the primary."""

    def ready_to_hand_over(self, heads: dict[int, int], now: float) -> bool:
        """Whether the replica has everything and is to be asked now, again if it has not answered: the first may have been lost."""
        if not self.stopped or (self.asked_at is not None and now - self.asked_at < FETCH_RETRY_MS / 1000):
            return False
        self.siblings_until = min(self.siblings_until, now + SWITCHOVER_SIBLINGS_S)
        awaited = [self.target, *(self.siblings if now < self.siblings_until else ())]
        return all(follower.has(heads) for follower in awaited)
