"""The target's side of a slot move: it pulls from the source's relay (docs/internals/slot-moves.md).

A *lap* ends when this set safely has all that the source had at the lap's start. The block will take about as
long as a lap, so a short one makes the copy `close`, once the set's nodes have saved the first lap.
"""

from collections import deque
from dataclasses import dataclass, field, replace
from math import inf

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
from shmcache.protocol.wire.moves import MoveOrders

from ..context import Remote
from ..events import Corrupted, PeerEvent, Replied, Unreachable
from ..greeting import reachable
from ..messages import (
    BeginMove,
    Endpoints,
    GetMoveSlice,
    Locate,
    Message,
    MoveBegun,
    MoveSlice,
    ReportMove,
    decode,
)
from ..node import Node
from ..receiving.jobs import Batch
from ..receiving.patience import Questions
from ..receiving.pulling import Prepared, Puller
from ..receiving.walks import Walk
from ..receiving.window import Window
from .move_durability import Durability
from .move_job import Job
from .move_throttle import Ends, Throttle


@dataclass(slots=True)
class _Shard:
    """One shard of the source."""

    call: GetMoveSlice
    window: Window = field(default_factory=Window)
    ready: deque[Prepared[MoveSlice]] = field(default_factory=deque)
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
    submitted: Batch | None = None
    ends: Ends | None = None
    """Known once the workers have applied the lap."""


class Import(Job):
    """One attempt. After an interruption it keeps telling the source why."""

    def __init__(self, node: Node, orders: MoveOrders, durability: Durability) -> None:
        super().__init__(node, orders)
        self._throttle, self._durability, self._unhindered_at = Throttle(node), durability, node.context.now
        self._remote, self._questions = Remote(node.context, orders.peer), Questions()
        self._call: type[Locate | BeginMove | ReportMove] = Locate
        """The call that is repeated at present."""
        self._call_at, self._heard_at = 0.0, node.context.now
        self._told = ("", "")
        """The phase and state in the latest `move_report`."""
        self._shards: dict[int, _Shard] = {}
        self._puller = Puller(
            self._remote, MoveSlice, node.applier, self._throttle.bytes_max // 2, self._slots
        )
        self._preparing: tuple[Walk, int] | None = None
        """The drop of leftover keys, with the number of moving entries. Then the growth of the indexes."""
        self._importing: dict[Batch, int] = {}
        """With their bytes."""
        self._lap: _Lap | None = None
        self._close_s, self._lap_s = MOVE_CLOSE_MS / 1000, inf
        """The longest lap that is short enough, and the time of the latest one."""
        self._stamp = self._keys = self._received_bytes = 0

    def tick(self, now: float) -> None:
        if now - self._heard_at > (MOVE_SILENCE_S if self._shards else COPY_SILENCE_MS_MAX / 1000):
            return self.interrupt(f"the source {self.orders.peer} does not answer")
        if self._call is not Locate and self._questions.are_overdue(now):
            self._questions.give_up()
            self._remote.connect()
        self._puller.review(now)
        self._collect(now)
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
        self._remote.disconnect()

    # --- calls to the source ------------------------------------------------------------------------
    def _repeat_call(self, now: float) -> None:
        self._call_at = now + MOVE_REPORT_MS / 1000
        self._told = self.report.phase, self.report.target_state
        begin = BeginMove(self.orders.attempt, self._node.logs.snapshot.release)
        call: Message = Locate() if self._call is Locate else begin
        if self._call is ReportMove:
            call = ReportMove(self.orders.attempt, self.report, self._node.libraries.digest())
        elif not self.is_running:
            return
        self._questions.asked(
            self._remote.send(call, "router" if call == Locate() else "relay"), call.CALL, now
        )

    def _request_slices(self, now: float) -> None:
        share = max(1, SLICES_IN_FLIGHT * COPIES_MAX // max(COPIES_MAX, len(self._shards)))
        for shard in self._shards.values():
            if now < shard.idle_until or any(found.is_large for found in shard.ready):
                continue
            ahead = (1 if 0 <= shard.current == shard.taken - 1 else share) - len(shard.ready)
            for wanted in self._puller.request(shard.call, shard.window, ahead, now):
                shard.requested = max(shard.requested, wanted + 1)

    def on_event(self, event: PeerEvent) -> None:
        match event if event.peer == self._remote.peer else None:
            case Replied(_, request_id, result):
                self._on_reply(request_id, result, self._node.context.now)
            case Corrupted(is_slice=True):
                self._puller.damaged()
            case Corrupted():
                self._questions.heard()
            case Unreachable(_, reason):
                self.interrupt(reason, is_final=True)

    def _on_reply(self, request_id: int, result: object, now: float) -> None:
        if self._puller.answer(request_id, result):
            self._heard_at = now
            return
        call, code = self._questions.answered(request_id, now).kind, getattr(result, "code", "")
        # With UNAVAILABLE, the source's relay is starting.
        if not self.is_running or call != self._call.CALL or code == "UNAVAILABLE":
            return
        self._heard_at = now
        match reply := decode({Locate: Endpoints, BeginMove: MoveBegun}.get(self._call, object), result):
            case Exception() if code == "BUSY":
                self._call_at = now + MOVE_TAIL_MS / 1000
            case Exception() if code != "DONE":
                self._fail(reply)
            case Endpoints():
                self._remote.relay_endpoint = reachable(reply.relay, self.orders.peer)
                self._remote.connect()
                self._call, self._call_at = BeginMove, now
            case MoveBegun():
                self._begin(reply)

    # --- copying ------------------------------------------------------------------------------------
    def _begin(self, begun: MoveBegun) -> None:
        self._call = ReportMove
        if begun.libraries != self._node.libraries.digest():
            advice = "load the same ones into both sets, or copy them with FUNCTION DUMP and FUNCTION RESTORE"
            return self.interrupt(f"the sets have different function libraries: {advice}", is_final=True)
        self._shards = {n: _Shard(GetMoveSlice(self.orders.attempt, shard=n, number=0)) for n in begun.shards}
        self._preparing = Walk(self._node.applier, ["drop"], self._slots), begun.entries

    def _collect(self, now: float) -> None:
        """What the workers and threads have finished."""
        if self._preparing is not None and self._has_finished(self._preparing[0]):
            applier, (_, moving) = self._node.applier, self._preparing
            wanted = [entries + moving // applier.shards for entries in self._node.logs.entries()]
            self._preparing = (Walk(applier, [], None, wanted), 0) if moving else None
            if not moving:
                self._begin_lap(now)
        for batch in list(filter(self._has_finished, self._importing)):
            self._throttle.note_imported(self._importing.pop(batch))
        for shard, found in self._puller.take():
            if isinstance(found, Exception):
                return self._fail(found)
            self._received_bytes += found.size
            self._shards[shard].ready.append(found)

    def _begin_lap(self, now: float) -> None:
        self._lap = _Lap(now, {number: shard.requested for number, shard in self._shards.items()})

    def _watch_obstacles(self, now: float) -> None:
        obstacle = self._durability.obstacle(self._node.memory, now)
        if obstacle != self.report.obstacle:
            self.report = replace(self.report, obstacle=obstacle)
        if not obstacle:
            self._unhindered_at = now
        elif now - self._unhindered_at > MOVE_OBSTACLE_S:
            self.interrupt(f"the keys would be less durable: {obstacle}", is_final=True)

    def _import(self, now: float) -> None:
        """Gives slices to the workers. The shards take turns, so that no log is starved."""
        if self._durability.missing_copies(self._node.memory, now):
            # The move may fail, so nothing is evicted for it yet.
            return
        while waiting := [shard for shard in self._shards.values() if shard.ready]:
            shard = min(waiting, key=lambda shard: (bool(shard.ready[0].size), shard.taken))
            steps, size = shard.ready[0].steps, shard.ready[0].size
            if steps.calls:
                if not self._throttle.has_room(self._node.memory):
                    return
                applier, largest = self._node.applier, max(len(call) for _, call in steps.calls)
                if largest > applier.message_bytes:
                    # The worker would close its channel, and the applier would repeat the call for ever.
                    reason = f"{largest} bytes of a large value exceed the target's --message-size"
                    return self.interrupt(reason, is_final=True)
                self._importing[applier.steps(steps, is_sync=False)] = size
            found = shard.ready.popleft().reply
            if found.is_current:
                shard.current, shard.idle_until = shard.taken, now + MOVE_TAIL_MS / 1000
            shard.taken += 1
            shard.is_done, shard.permille = found.done, found.permille or 0
            self._keys += found.keys
            self._stamp = max(self._stamp, found.stamp)
            permille = sum(one.permille for one in self._shards.values()) // len(self._shards)
            self.report = replace(
                self.report, permille=permille, copied_keys=self._keys, copied_bytes=self._received_bytes
            )

    def _review(self, lap: _Lap, now: float) -> None:
        shards, memory = self._shards, self._node.memory
        if not lap.is_final and all(shard.is_done for shard in shards.values()):
            lap = self._lap = _Lap(now, {}, is_final=True)
        if lap.submitted is None and all(
            shards[number].is_done or shards[number].current >= first for number, first in lap.firsts.items()
        ):
            self._submit(lap)
        durability = self._durability
        if lap.ends is None and lap.submitted is not None and lap.submitted.is_done:
            lap.ends = lap.submitted.positions
            durability.note_copied(lap.ends)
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
        applier = self._node.applier
        if lap.is_final or self._lap_s == inf:
            # The workers log a new stamp, so that a node with the whole copy is newer than one with a part.
            stamping = applier.everywhere("import", records=b"", slots=self._slots, stamp=self._stamp)
            self._importing[stamping] = 0
        # The replies also give the heartbeats that stamp, for a client that waits for it at a replica.
        lap.submitted = applier.everywhere("nothing")
