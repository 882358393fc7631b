"""The relay's part in slot moves: it runs the job that the agent's `MoveOrders` ask for."""

from dataclasses import replace

from shmcache.errors import ResponseError
from shmcache.limits import MOVE_REPORT_MS
from shmcache.protocol.releases import check_release
from shmcache.protocol.wire.moves import MoveOrders, MoveReport
from shmcache.protocol.wire.slot_owners import mask_of

from ..effects import Caller
from ..events import PeerEvent
from ..messages import BeginMove, GetMoveSlice, ReportMove, SaveMove
from ..node import Node
from .move_durability import Disk, Durability
from .move_job import Drop, Job
from .move_source import Export
from .move_target import Import


class Mover:
    def __init__(self, node: Node, disk: Disk) -> None:
        self._node, self._disk = node, disk
        self._orders = MoveOrders(serial=-1)
        self._job: Job | None = None
        self._began_with: object = None
        """`_circumstances` at the job's start."""
        self._retry_at = 0.0
        orders = node.memory.move_orders
        self._received = orders.attempt if orders.step == "receive" else None
        """The latest attempt that this relay or its predecessor may have imported. Its copy may still be
        committed, so it is never begun again."""
        self._exported = ""
        """The latest attempt of this source that was committed."""

    @property
    def peer(self) -> str:
        """The router of the other set's primary."""
        return self._orders.peer

    @property
    def is_importing(self) -> bool:
        return isinstance(self._job, Import) and self._job.is_running

    @property
    def report(self) -> MoveReport:
        report = MoveReport() if self._job is None else self._job.report
        if isinstance(self._job, Drop) and report.phase != "complete":
            # A drop is repeated until it succeeds.
            report = MoveReport(phase="copying", error=report.error)
        return replace(report, serial=self._orders.serial)

    def tick(self, now: float) -> None:
        orders = self._node.memory.move_orders
        if orders.serial != self._orders.serial:
            self._obey(orders)
        if not orders.step:
            return
        job, circumstances = self._job, self._circumstances()
        if job is not None:
            if circumstances != self._began_with:
                job.interrupt("a worker has restarted, or the node's role has changed")
            job.tick(now)
        is_due = job is None or (isinstance(job, Drop) and job.report.error and now >= self._retry_at)
        if is_due and circumstances is not None:
            self._began_with, self._retry_at = circumstances, now + MOVE_REPORT_MS / 1000
            self._job = self._start(orders)

    def _circumstances(self) -> object:
        """None unless this node leads its set. A job is interrupted when the result changes."""
        node, state, orders = self._node, self._node.state, self._node.memory.orders
        leads = orders.role == "primary" and state.is_primary and orders.epoch == state.epoch
        return (
            (state.epoch, node.applier.generations)
            if leads and not (node.is_paused or state.is_syncing)
            else None
        )

    def _obey(self, orders: MoveOrders) -> None:
        before, job, self._orders = self._orders, self._job, orders
        is_block = (before.step, orders.step) == ("send", "block") and orders.attempt == before.attempt
        if is_block and isinstance(job, Export):
            return job.block(orders)
        if job is not None:
            job.close()
            memory = self._node.memory
            if isinstance(job, Export) and not memory.owners.mask(memory.set) & mask_of(before.slots):
                self._exported = before.attempt
        self._job = None

    def _start(self, orders: MoveOrders) -> Job:
        if orders.step == "drop":
            return Drop(self._node, orders)
        if orders.step == "send":
            return Export(self._node, orders)
        if orders.step == "receive" and orders.attempt != self._received:
            self._received = orders.attempt
            return Import(self._node, orders, Durability(self._node, orders.attempt, self._disk))
        job = Job(self._node, orders)
        job.interrupt("the relay has restarted, or its orders have changed")
        return job

    def on_event(self, event: PeerEvent) -> None:
        if isinstance(self._job, Import):
            self._job.on_event(event)

    def answer(self, caller: Caller, call: BeginMove | GetMoveSlice | ReportMove | SaveMove) -> object:
        """None if a slice follows later. Raises ResponseError."""
        job, attempt = self._job, call.attempt
        if isinstance(call, SaveMove):
            # The primary sends it once this replica has acknowledged the copy.
            return self._disk.save(attempt)
        if not isinstance(job, Export) or job.orders.attempt != attempt:
            if isinstance(call, BeginMove):
                raise ResponseError("BUSY", "this node has no orders for that attempt yet")
            if attempt == self._exported:
                raise ResponseError("DONE", "the slots have moved")
            raise ResponseError("GONE", "the source has ended this attempt")
        if isinstance(call, BeginMove):
            check_release(call.release, "the move's target")
            return job.begin()
        if isinstance(call, GetMoveSlice):
            job.slice(call, caller)
            return None
        job.take_report(call.report, call.libraries)
        return {}
