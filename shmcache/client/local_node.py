"""What a local client knows of its instance's cluster, from the cluster region."""

from ..protocol.cluster import ClusterRegion, Word


class LocalNode:
    def __init__(self, instance: str) -> None:
        """Raises InstanceNotFound if the instance is in no cluster, LayoutMismatch."""
        self.region = ClusterRegion.open(instance)
        self._seen = -1, 0
        """The body's version and its epoch, replaced together."""

    def epoch(self) -> int:
        seen, epoch = self._seen
        if (body := self.region.word(Word.BODY)) != seen:
            epoch = self.region.memory().state.epoch
            self._seen = body, epoch
        return epoch
