"""The relay's part in slot moves: it runs the job that the agent's `MoveOrders` ask for."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from shmcache.errors import ResponseError
from shmcache.limits import MOVE_REPORT_MS
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.wire.moves import MoveOrders, MoveReport
from shmcache.protocol.wire.needs import Ack
from shmcache.protocol.wire.slot_owners import mask_of

from ..copying import Reply, Request
from ..fencing import Ask
from ..relay import Relay
from .move_disk import Disk
from .move_durability import Durability
from .move_job import Drop, Job
from .move_source import Export
from .move_target import Connect, Import


@dataclass(frozen=True, slots=True)
class MoveHost:
    """What slot moves need of the relay's process."""

    connect: Connect
    ask: Ask
    disk: Disk
    ack: Ack
    """The node's `--ack`."""


class Mover:
    def __init__(self, relay: Relay, memory: Callable[[], Memory], host: MoveHost) -> None:
        self._relay, self._memory, self._host = relay, memory, host
        self._orders = MoveOrders(serial=-1)
        self._job: Job | None = None
        self._began_with: object = None
        """`_circumstances` at the job's start."""
        self._retry_at = 0.0
        orders = memory().move_orders
        self._received = orders.attempt if orders.step == "receive" else None
        """The latest attempt that this relay or its predecessor may have imported. Its copy may still be
        committed, so it is never begun again."""
        self._exported = ""
        """The latest attempt of this source that was committed."""

    @property
    def ack(self) -> Ack:
        return self._host.ack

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
        orders = self._memory().move_orders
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
        relay, orders = self._relay, self._memory().orders
        identity = relay.identity
        leads = orders.role == identity.role == "primary" and orders.epoch == identity.epoch
        if not leads or relay.roles.paused or identity.syncing:
            return None
        return identity.epoch, relay.applier.generations

    def _obey(self, orders: MoveOrders) -> None:
        before, job, self._orders = self._orders, self._job, orders
        is_block = (before.step, orders.step) == ("send", "block") and orders.attempt == before.attempt
        if is_block and isinstance(job, Export):
            return job.block(orders)
        if job is not None:
            job.close()
            memory = self._memory()
            if isinstance(job, Export) and not memory.owners.mask(memory.set) & mask_of(before.slots):
                self._exported = before.attempt
        self._job = None

    def _start(self, orders: MoveOrders) -> Job:
        if orders.step == "drop":
            return Drop(self._relay, orders)
        if orders.step == "send":
            return Export(self._relay, orders)
        if orders.step == "receive" and orders.attempt != self._received:
            self._received = orders.attempt
            host = self._host
            durability = Durability(self._relay, orders.attempt, host.ack, host.disk, host.ask)
            return Import(self._relay, orders, self._memory, host.connect, durability)
        job = Job(self._relay, orders)
        job.interrupt("the relay has restarted, or its orders have changed")
        return job

    def save(self, attempt: str) -> dict[str, Any]:
        """Answers the primary's `move_save`, which it sends once this replica has acknowledged the copy."""
        return self._host.disk.save(attempt).to_json()

    def answer(self, call: str, arguments: dict[str, Any], reply: Reply) -> dict[str, Any] | None:
        """To the target; a slice by `reply`. Raises ResponseError, KeyError, TypeError, ValueError."""
        job, attempt = self._job, str(arguments["attempt"])
        if not isinstance(job, Export) or job.orders.attempt != attempt:
            if call == "move_begin":
                raise ResponseError("BUSY", "this node has no orders for that attempt yet")
            if attempt == self._exported:
                raise ResponseError("DONE", "the slots have moved")
            raise ResponseError("GONE", "the source has ended this attempt")
        if call == "move_begin":
            return job.begin(int(arguments.get("log", 0)))
        if call == "move_slice":
            job.slice(int(arguments["shard"]), Request.read(arguments), reply)
            return None
        return job.take_report(MoveReport.from_json(arguments["report"]), arguments["libraries"])
