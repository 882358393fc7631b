"""What a relay does for one `MoveOrders`, and the simplest such job: dropping slots."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

from shmcache.protocol.wire.moves import MoveOrders, MoveReport
from shmcache.protocol.wire.slot_owners import bitmap_of, mask_of

from ..receiving.applying import ApplyFailed
from ..relay import Relay


class Job:
    def __init__(self, relay: Relay, orders: MoveOrders) -> None:
        self._relay, self.orders = relay, orders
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

    def _refused(self, failure: ApplyFailed) -> None:
        if failure.code in ("OOM", "NOSPACE"):
            self.interrupt(f"the target has too little memory: {failure.reason}", is_final=True)
        else:
            self.interrupt(f"worker {failure.shard}: {failure.reason}")

    def _drop(self, done: Callable[[], None]) -> None:
        """Deletes the slots' keys. Each worker does that in short steps."""
        applier = self._relay.applier
        unfinished = set(range(applier.shards))

        def step(shard: int, result: dict[str, Any]) -> None:
            if not self.is_running:
                return
            if not result["done"]:
                return applier.call(
                    shard, "drop", {"slots": self._slots}, partial(step, shard), self._refused
                )
            unfinished.remove(shard)
            if not unfinished:
                done()

        for shard in range(applier.shards):
            step(shard, {"done": False})


class Drop(Job):
    def __init__(self, relay: Relay, orders: MoveOrders) -> None:
        super().__init__(relay, orders)
        self._drop(self._dropped)

    def _dropped(self) -> None:
        self.report = MoveReport(phase="complete")
        self.close()
