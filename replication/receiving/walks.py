"""Work on the own indexes that each worker does in short steps, between its requests."""

from collections.abc import Sequence

from .applying import Applier, WorkerCall
from .jobs import ApplyFailed, Batch


class Walk:
    """Each worker repeats each of the calls until it is finished, with a cursor of its own."""

    def __init__(
        self,
        applier: Applier,
        calls: list[WorkerCall],
        slots: bytes | None,
        entries: Sequence[int] = (),
        seen: Sequence[Sequence[int]] = (),
    ) -> None:
        """`entries`: by worker, for how many it then grows its index in advance."""
        self._applier, self._slots, self._entries = applier, slots, entries
        self._seen = {"seen": [*map(list, seen)]} if seen else {}
        self._running: dict[int, tuple[list[WorkerCall], Batch]] = {}
        self.steps = self.deleted = 0
        self.error: ApplyFailed | None = None
        """A worker has refused a drop, so the walk never ends."""
        for worker in range(applier.shards):
            self._step(worker, [*calls, "reserve"] if entries and entries[worker] else calls, 0)

    def advance(self) -> bool:
        """Returns whether all workers have finished."""
        for worker, (calls, batch) in list(self._running.items()):
            if batch.is_done:
                reply = batch.replies[worker]
                self.deleted += reply.deleted
                self._step(worker, calls if reply.cursor or not reply.done else calls[1:], reply.cursor)
            elif batch.error and calls == ["reserve"]:
                # The index then grows with its data.
                self._step(worker, [], 0)
            elif batch.error:
                self.error = batch.error
        return not self._running

    def _step(self, worker: int, calls: list[WorkerCall], cursor: int) -> None:
        self._running.pop(worker, None)
        if calls:
            self.steps += 1
            keys = self._entries[worker] if self._entries else 0
            batch = self._applier.call(
                [worker], calls[0], cursor=cursor, slots=self._slots, keys=keys, **self._seen
            )
            self._running[worker] = calls, batch
