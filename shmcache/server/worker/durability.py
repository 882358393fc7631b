"""What a worker has to do with the disk: replies that wait for it, writes that it does not take. The disk itself is the keeper's."""

from ...errors import InstanceNotFound, LayoutMismatch
from ...protocol.shm.names import persistence_name
from ...protocol.shm.persistence import PersistenceRegion, Row, State, Word
from ...protocol.shm.regions import path_of


class Disk:
    """One shard's view of the persistence region; of an instance without one it asks nothing."""

    def __init__(self, instance: str, shard: int) -> None:
        self._instance, self._shard = instance, shard
        self._region: PersistenceRegion | None = None
        self.holds = self.refuses = False
        """Whether replies to writes wait until they are on the disk; whether writes are refused while the disk takes none."""
        self.path = path_of(persistence_name(instance))
        self.awaited_path: str | None = self.path
        """Of the persistence region, until it is open. Before it exists, `look` can find nothing."""
        self.look()

    def look(self) -> bool:
        """Whether anything has changed: data may be kept on disk from some moment on, or in another way."""
        region = self._region
        if region is None:
            try:
                region = self._region = PersistenceRegion.open(self._instance)
            except (InstanceNotFound, LayoutMismatch):
                return False
            self.awaited_path = None
        before = self.holds, self.refuses
        self.holds, self.refuses = bool(region.word(Word.ALWAYS)), bool(region.word(Word.REFUSES))
        if self.holds and not before[0]:
            self.path = path_of(persistence_name(self._instance))
        return before != (self.holds, self.refuses)

    def trouble(self) -> str:
        """Why nothing becomes durable at present; empty if it does, or if nobody is to mind."""
        if self._region is None or not self.refuses:
            return ""
        return self._region.trouble

    def has(self, position: int) -> bool | None:
        """Whether the append-only file has the log on disk up to there; None without such a file."""
        if self._region is None or self._region.state == State.OFF:
            return None
        return self._region.row(self._shard, Row.DURABLE) >= position

    def position(self) -> int | None:
        """Log position up to which everything is on the disk; None unless replies wait for it."""
        return self._region.row(self._shard, Row.DURABLE) if self.holds and self._region is not None else None
