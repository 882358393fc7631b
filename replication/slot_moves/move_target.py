"""The target's side of a slot move: it pulls from the source's relay (docs/internals/slot-moves.md).

A *lap* ends when this set safely has all that the source had at the lap's start. The block will take about as
long as a lap, so a short one makes the copy `close`, once the set's nodes have saved the first lap.
"""

import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf
from typing import Any

from shmcache._engine import RECORDS_VERSION
from shmcache.errors import ConfigError, ResponseError
from shmcache.limits import (
    COPIES_MAX,
    COPY_SILENCE_MS_MAX,
    MOVE_CLOSE_MS,
    MOVE_OBSTACLE_S,
    MOVE_REPORT_MS,
    MOVE_SILENCE_S,
    MOVE_TAIL_MS,
    SLICES_IN_FLIGHT,
)
from shmcache.protocol.shm.cluster import Memory
from shmcache.protocol.wire.moves import MoveOrders

from ..greeting import reachable
from ..receiving.applying import Batch, reserve_step
from ..receiving.patience import Questions
from ..receiving.pulling import Puller
from ..receiving.window import Window
from ..relay import Relay
from ..wires import Listener, Wires
from .move_durability import Durability
from .move_job import Job
from .move_throttle import Ends, Throttle

Connect = Callable[[str, Listener], Wires]
"""Makes the sockets for a router's address."""


@dataclass(slots=True)
class _Shard:
    """One shard of the source."""

    window: Window = field(default_factory=Window)
    ready: deque[dict[str, Any]] = field(default_factory=deque)
    """Slices that wait for the throttle."""
    requested: int = 0
    """The first slice that was never requested."""
    taken: int = 0
    """The number of slices that the workers were given."""
    current: int = -1
    """The latest of them that reached the end of the source's log."""
    is_done: bool = False
    permille: int = 0
    idle_until: float = 0.0


@dataclass(slots=True)
class _Lap:
    began_at: float
    firsts: dict[int, int]
    """By shard: the first slice that is certainly read after the lap's start."""
    is_final: bool = False
    """It has the source's last records."""
    is_submitted: bool = False
    ends: Ends | None = None
    """Known once the workers have applied the lap."""


class Import(Job):
    """One attempt. After an interruption it keeps telling the source why."""

    def __init__(
        self,
        relay: Relay,
        orders: MoveOrders,
        memory: Callable[[], Memory],
        connect: Connect,
        durability: Durability,
    ) -> None:
        super().__init__(relay, orders)
        self._memory, self._throttle = memory, Throttle(relay)
        self._durability, self._unhindered_at = durability, time.monotonic()
        self._wires, self._questions = connect(orders.peer, self), Questions()
        self._call = "replication"
        """The call that is repeated at present: then `move_begin`, then `move_report`."""
        self._call_at, self._heard_at = 0.0, time.monotonic()
        self._told = ("", "")
        """The phase and state in the latest `move_report`."""
        self._shards: dict[int, _Shard] = {}
        cut, slice_bytes = partial(relay.applier.cut, moving=self._slots), self._throttle.bytes_max // 2
        self._puller = Puller("move_slice", self._wires, cut, self._take_slice, self._take_error, slice_bytes)
        self._lap: _Lap | None = None
        self._close_s, self._lap_s = MOVE_CLOSE_MS / 1000, inf
        """The longest lap that is short enough, and the time of the latest one."""
        self._stamp = self._keys = self._received_bytes = 0

    def tick(self, now: float) -> None:
        if now - self._heard_at > (MOVE_SILENCE_S if self._shards else COPY_SILENCE_MS_MAX / 1000):
            return self.interrupt(f"the source {self.orders.peer} does not answer")
        if self._call != "replication" and self._questions.are_overdue(now):
            self._questions.give_up()
            self._wires.reconnect()
        self._puller.review(now)
        if self._lap is not None:
            self._watch_obstacles(now)
        if self._lap is not None:
            self._import(now)
            self._request_slices(now)
        if self._lap is not None:
            self._review(self._lap, now)
        if now >= self._call_at or self._told != (self.report.phase, self.report.target_state):
            self._repeat_call(now)

    def _stop(self) -> None:
        self.is_running, self._lap, self._shards = False, None, {}
        self._puller.close()

    def close(self) -> None:
        self._stop()
        self._wires.close()

    # --- calls to the source ------------------------------------------------------------------------
    def _repeat_call(self, now: float) -> None:
        self._call_at = now + MOVE_REPORT_MS / 1000
        self._told = self.report.phase, self.report.target_state
        if self._call == "move_report":
            self._ask(now, report=self.report.to_json(), libraries=self._relay.libraries.digest())
        elif self.is_running and self._call == "move_begin":
            self._ask(now, log=RECORDS_VERSION)
        elif self.is_running:
            try:
                self._questions.asked(self._wires.ask_router(self._call, {}), self._call, now)
            except ConfigError as error:
                self.interrupt(str(error), is_final=True)

    def _ask(self, now: float, **arguments: Any) -> None:
        request_id = self._wires.ask(self._call, {"attempt": self.orders.attempt, **arguments})
        self._questions.asked(request_id, self._call, now)

    def _request_slices(self, now: float) -> None:
        share = max(1, SLICES_IN_FLIGHT * COPIES_MAX // max(COPIES_MAX, len(self._shards)))
        arguments = {"attempt": self.orders.attempt}.copy
        for number, shard in self._shards.items():
            if now < shard.idle_until or any(found["is_large"] for found in shard.ready):
                continue
            ahead = (1 if 0 <= shard.current == shard.taken - 1 else share) - len(shard.ready)
            for wanted in self._puller.request(number, shard.window, ahead, now, arguments):
                shard.requested = max(shard.requested, wanted + 1)

    def _take_slice(self, shard: int, found: dict[str, Any]) -> None:
        self._received_bytes += found["size"]
        self._shards[shard].ready.append(found)

    def _take_error(self, _shard: int, error: Exception) -> None:
        self.interrupt(error.message if isinstance(error, ResponseError) else str(error))

    def answer(self, request_id: int, result: Any) -> None:
        now = time.monotonic()
        if self._puller.answer(request_id, result):
            self._heard_at = now
            return
        call = self._questions.answered(request_id, now).kind
        if not self.is_running or call != self._call:
            return
        code = result.code if isinstance(result, ResponseError) else ""
        if code == "UNAVAILABLE":
            # The source's relay is starting.
            return
        self._heard_at = now
        try:
            if code == "BUSY":
                self._call_at = now + MOVE_TAIL_MS / 1000
            elif isinstance(result, Exception):
                if code != "DONE":
                    self._take_error(0, result)
            elif call == "replication":
                self._wires.open(reachable(result["relay"], self.orders.peer), "")
                self._call, self._call_at = "move_begin", now
            elif call == "move_begin":
                self._begin(result)
        except (ConfigError, KeyError, TypeError, ValueError) as error:
            self.interrupt(f"unexpected reply from {self.orders.peer} to {call!r}: {error!r}")

    def damaged(self, *, is_slice: bool = False) -> None:
        if is_slice:
            self._puller.damaged()
        else:
            self._questions.heard()

    def log(self, message: bytes) -> None:
        """An import subscribes to no log."""

    # --- copying ------------------------------------------------------------------------------------
    def _begin(self, result: dict[str, Any]) -> None:
        self._call = "move_report"
        if result["libraries"] != self._relay.libraries.digest():
            advice = "load the same ones into both sets, or copy them with FUNCTION DUMP and FUNCTION RESTORE"
            return self.interrupt(f"the sets have different function libraries: {advice}", is_final=True)
        self._shards = {int(shard): _Shard() for shard in result["shards"]}
        self._drop(partial(self._reserve, int(result.get("entries", 0))))

    def _reserve(self, moving: int) -> None:
        """Sizes the workers' indexes for so many more entries, and then begins the copy."""
        applier = self._relay.applier
        wanted = [entries + moving // applier.shards for entries in self._relay.logs.entries()]
        unfinished = set(range(applier.shards))

        def step(worker: int, is_done: bool) -> None:
            if not self.is_running:
                return
            if not is_done:
                return reserve_step(applier, worker, wanted[worker], partial(step, worker))
            unfinished.remove(worker)
            if not unfinished:
                self._begin_lap(time.monotonic())

        for worker in range(applier.shards):
            step(worker, not moving)

    def _begin_lap(self, now: float) -> None:
        self._lap = _Lap(now, {number: shard.requested for number, shard in self._shards.items()})

    def _watch_obstacles(self, now: float) -> None:
        obstacle = self._durability.obstacle(self._memory(), now)
        if obstacle != self.report.obstacle:
            self.report = replace(self.report, obstacle=obstacle)
        if not obstacle:
            self._unhindered_at = now
        elif now - self._unhindered_at > MOVE_OBSTACLE_S:
            self.interrupt(f"the keys would be less durable: {obstacle}", is_final=True)

    def _import(self, now: float) -> None:
        """Gives slices to the workers. The shards take turns, so that no log is starved."""
        if self._durability.missing_copies(self._memory(), now):
            # The move may fail, so nothing is evicted for it yet.
            return
        while waiting := [shard for shard in self._shards.values() if shard.ready]:
            shard = min(waiting, key=lambda shard: (bool(shard.ready[0]["size"]), shard.taken))
            steps, size = shard.ready[0]["steps"], shard.ready[0]["size"]
            if steps.calls:
                if not self._throttle.has_room(self._memory()):
                    return
                applier, largest = self._relay.applier, max(len(call) for _, call in steps.calls)
                if largest > applier.message_bytes:
                    # The worker would close its channel, and the applier would repeat the call for ever.
                    reason = f"{largest} bytes of a large value exceed the target's --message-size"
                    return self.interrupt(reason, is_final=True)
                applier.steps(steps, Batch(partial(self._note_imported, size)), self._refused)
            found = shard.ready.popleft()
            if found["is_current"]:
                shard.current, shard.idle_until = shard.taken, now + MOVE_TAIL_MS / 1000
            shard.taken += 1
            shard.is_done, shard.permille = found["done"], found["permille"]
            self._keys += found["keys"]
            self._stamp = max(self._stamp, found["stamp"])
            permille = sum(one.permille for one in self._shards.values()) // len(self._shards)
            progress = {"permille": permille, "copied_keys": self._keys, "copied_bytes": self._received_bytes}
            self.report = replace(self.report, **progress)

    def _note_imported(self, size: int, _batch: Batch) -> None:
        self._throttle.note_imported(size)

    def _review(self, lap: _Lap, now: float) -> None:
        shards, memory = self._shards, self._memory()
        if not lap.is_final and all(shard.is_done for shard in shards.values()):
            lap = self._lap = _Lap(now, {}, is_final=True)
        if not lap.is_submitted and all(
            shards[number].is_done or shards[number].current >= first for number, first in lap.firsts.items()
        ):
            self._submit(lap)
        durability = self._durability
        is_over = lap.ends is not None and durability.is_safe(memory, lap.ends, now)
        durability.poll_saves(memory, now)
        is_saved = durability.is_saved(memory, now)
        if lap.is_final:
            is_complete = is_over and is_saved and memory.state.primary == memory.node.id
            state = memory.state.text if is_complete else ""
            self.report = replace(
                self.report, phase="complete" if is_complete else "close", target_state=state
            )
        elif is_over:
            before_s, self._lap_s = self._lap_s, now - lap.began_at
            if is_saved and self._lap_s > max(self._close_s, before_s / 2):
                # The laps have stopped shrinking: a move between slow hosts must end too.
                self._close_s *= 2
            is_close, lap_ms = is_saved and self._lap_s <= self._close_s, round(self._close_s * 1000)
            self.report = replace(self.report, phase="close" if is_close else "copying", lap_ms=lap_ms)
            self._begin_lap(now)

    def _submit(self, lap: _Lap) -> None:
        """Learns where the logs end when the workers have imported what they were given."""
        applier, ends = self._relay.applier, {}
        lap.is_submitted = True
        if lap.is_final or self._lap_s == inf:
            # The workers log a new stamp, so that a node with the whole copy is newer than one with a part.
            arguments = {"records": b"", "slots": self._slots, "stamp": self._stamp}
            applier.everywhere("import", arguments, lambda: None, None, self._refused)

        def note_end(answer: dict[str, int]) -> None:
            ends[answer["shard"]] = answer["position"]
            # A client may wait at a replica for the stamp of a write that has left no record here.
            self._relay.publisher.tell(answer["shard"], answer["position"], answer["stamp"])

        def applied() -> None:
            lap.ends = ends
            self._durability.note_copied(ends)

        applier.everywhere("nothing", {}, applied, note_end)
