"""What a local client knows of its instance's cluster, from the cluster region."""

import time

from ..limits import CLIENT_LOST_MS
from ..protocol.cluster import ClusterRegion, Word


class LocalNode:
    def __init__(self, instance: str) -> None:
        """Raises InstanceNotFound if the instance is in no cluster, LayoutMismatch."""
        self.region = ClusterRegion.open(instance)
        self._seen: tuple[int, int, float] = (-1, -1, 0.0)
        """The body's version, its epoch, and when this client first saw that epoch."""

    def epoch(self) -> int:
        seen, epoch, since = self._seen
        if (body := self.region.word(Word.BODY)) != seen:
            found = self.region.memory().state.epoch
            self._seen = body, found, since if found == epoch else time.monotonic()
            return found
        return epoch

    def has_lost(self, epoch: int) -> bool:
        """Whether replies to what was forwarded in that epoch are no longer expected."""
        return self.epoch() != epoch and time.monotonic() - self._seen[2] >= CLIENT_LOST_MS / 1000
