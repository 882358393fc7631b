"""What a local client knows of its instance's cluster, from the cluster region."""

from typing import TYPE_CHECKING

from ..protocol.shm.cluster import ClusterRegion, Word

if TYPE_CHECKING:
    from .set_routes import Layout


class LocalNode:
    def __init__(self, instance: str) -> None:
        """Raises InstanceNotFound if the instance is in no cluster, LayoutMismatch."""
        self.region = ClusterRegion.open(instance)
        self._seen = -1, 0
        """The body's version and its epoch, replaced together."""

    def layout(self, known: "Layout | None") -> "Layout | None":
        """None unless the cluster has several sets; `known` if that is still true."""
        memory = self.region.memory()
        if not memory.is_sharded:
            return None
        from .set_routes import Layout

        if known is None or not known.describes(memory.cluster_id, memory.set):
            known = Layout.of_memory(memory)
        known.watch(self.region)
        return known

    def epoch(self) -> int:
        seen, epoch = self._seen
        if (body := self.region.word(Word.BODY)) != seen:
            epoch = self.region.memory().state.epoch
            self._seen = body, epoch
        return epoch
