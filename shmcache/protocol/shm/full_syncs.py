"""Whether an instance's data are in the middle of a full sync, for processes that copy or save them."""

import contextlib
from collections.abc import Iterator
from typing import Final

from ...errors import InstanceNotFound, Unavailable
from .replication import Completeness, ReplicationRegion, Word

INCOMPLETE: Final = "a full sync is in progress, so the data are incomplete"
NEVER_SYNCED: Final = "this replica is empty and has never synced, so it lacks the former primary's data"


class FullSyncs:
    """The relay counts a sync before its first record, so a poll after reading the data misses none."""

    def __init__(self, instance: str, count: int = 0) -> None:
        """`count`: the value of `Word.FULL_SYNCS` that the caller has seen."""
        self._instance, self.count = instance, count
        self._region: ReplicationRegion | None = None
        self.is_running, self.upstream_history = False, 0
        """As of the latest poll."""

    def poll(self) -> bool:
        """Whether a sync has begun or ended since the previous poll. Raises LayoutMismatch."""
        if self._region is None:
            # A relay can start at any time.
            with contextlib.suppress(InstanceNotFound):
                self._region = ReplicationRegion.open(self._instance)
        before = self.count, self.is_running
        # Read first, so that a new history is never seen without the sync that it has caused.
        self.upstream_history = self._region.upstream_history() if self._region else 0
        self.count = self._region.word(Word.FULL_SYNCS) if self._region else 0
        # The count is odd during a sync, so the identity is read only at its two ends.
        if self._region is not None and (self.count, self.count % 2) != before:
            self.is_running = self._region.completeness() is Completeness.SYNCING
            self.upstream_history = self._region.upstream_history()
        return (self.count, self.is_running) != before

    def contains(self, history: int | None) -> bool:
        """Whether the upstream has all writes that have arrived here from this history."""
        contained = self._region.word(Word.CONTAINED_HISTORY) if self._region else 0
        return bool(history and self.upstream_history) and history in (self.upstream_history, contained)

    def close(self) -> None:
        if self._region is not None:
            self._region.close()


@contextlib.contextmanager
def without_full_sync(instance: str) -> Iterator[None]:
    """Around a backup. Raises Unavailable if a full sync runs at any time within it."""
    with contextlib.closing(FullSyncs(instance)) as syncs:
        syncs.poll()
        if syncs.is_running:
            raise Unavailable(f"{INCOMPLETE}: retry when it has ended, or use the primary")
        yield
        if syncs.poll():
            raise Unavailable(
                "a full sync began meanwhile, so the copy is incomplete: retry when it has ended"
            )
