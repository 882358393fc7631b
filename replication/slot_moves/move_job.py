"""What a relay does for one `MoveOrders`, and the simplest such job: dropping slots."""

from dataclasses import replace

from shmcache.errors import ResponseError
from shmcache.protocol.wire.moves import MoveOrders, MoveReport
from shmcache.protocol.wire.slot_owners import bitmap_of, mask_of

from ..node import Node
from ..receiving.jobs import Batch
from ..receiving.walks import Walk


class Job:
    def __init__(self, node: Node, orders: MoveOrders) -> None:
        self._node, self.orders = node, orders
        self._slots = bitmap_of(mask_of(orders.slots))
        self.report = MoveReport(phase="copying")
        self.is_running = True
        """Once it is False, the job gives the workers nothing more."""

    def tick(self, now: float) -> None:
        """Called in every turn of the relay's loop."""

    def close(self) -> None:
        self.is_running = False

    def interrupt(self, reason: str, *, is_final: bool = False) -> None:
        """`is_final`: another attempt would end the same way."""
        if self.is_running:
            phase = "failed" if is_final else "interrupted"
            self.report = replace(self.report, phase=phase, error=reason, target_state="")  # type: ignore[arg-type]
            self._stop()

    def _stop(self) -> None:
        self.close()

    def _has_finished(self, work: Batch | Walk) -> bool:
        """A worker's refusal interrupts the job."""
        is_done = self.is_running and (work.is_done if isinstance(work, Batch) else work.advance())
        if (failure := work.error) and failure.code in ("OOM", "NOSPACE"):
            self.interrupt(f"the target has too little memory: {failure.reason}", is_final=True)
        elif failure:
            self.interrupt(f"worker {failure.shard}: {failure.reason}")
        return is_done

    def _fail(self, error: Exception) -> None:
        self.interrupt(error.message if isinstance(error, ResponseError) else str(error))


class Drop(Job):
    def __init__(self, node: Node, orders: MoveOrders) -> None:
        super().__init__(node, orders)
        self._walk = Walk(node.applier, ["drop"], self._slots)

    def tick(self, now: float) -> None:
        if self._has_finished(self._walk):
            self.report = MoveReport(phase="complete")
            self.close()
