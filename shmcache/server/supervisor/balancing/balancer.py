"""Moves memory between shards: reads their headers, sends orders, and answers requests to borrow.

`moves` decides. Nothing here waits for a worker. The other end of the messages is worker/limit.py.
"""

import math
import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from .... import _engine
from ....limits import (
    BALANCE_IDLE_LOOK_S,
    BALANCE_LOOK_S,
    BALANCE_PAUSE_S_PER_SHARD,
    BALANCE_POLL_S,
    BALANCE_REST_S,
    BALANCE_SETTLE_S,
    BALANCE_STALL_S,
    BORROW_PATIENCE_S,
)
from ....protocol.shm.names import region_name
from ....protocol.shm.regions import opened
from ..children import Child
from . import moves
from .moves import Move, Shard
from .pressure import Pressure, evictable_bytes


@dataclass(slots=True)
class _Request:
    needed_bytes: int
    wanted_bytes: int
    until: float
    patient_until: float
    """Until then nothing is evicted for it, if free memory is about to become available."""
    was_planned: bool = False
    exhausted: set[int] = field(default_factory=set)
    """Shards that could not evict as much as they were asked to."""


@dataclass(slots=True)
class _Worker:
    child: Child
    pressure: Pressure = field(default_factory=Pressure)
    header: dict[str, Any] = field(default_factory=dict)
    takes_orders: bool = False
    ordered_bytes: int | None = None
    """The limit in an order that it has not acknowledged yet."""
    draws: bool = False
    rests_until: float = 0.0
    """It fell short of a goal. Until then, only a request makes it evict or return pages."""


class Balancer:
    def __init__(self, instance: str, workers: Sequence[Child], log: Any) -> None:
        self._instance, self._log = instance, log
        self._workers = [_Worker(child) for child in workers]
        self._pause_s = len(workers) * BALANCE_PAUSE_S_PER_SHARD
        self._requests: dict[int, _Request] = {}
        self._move: Move | None = None
        self._moves_for: _Request | None = None
        self._claims: list[int] = []
        self._shares: list[int] = []
        self._due = math.inf
        self._looked_at = self._measured_at = self._progress_at = self._shares_changed_at = -math.inf
        self._has_failed = False

    def wait_s(self) -> float:
        return self._due - time.monotonic()

    def note_ready(self, number: int) -> None:
        """A worker takes orders. At a start, the limits are divided as soon as all of them do."""
        self._workers[number].takes_orders = self._workers[number].draws = True
        if all(worker.child.was_ready for worker in self._workers):
            self._due = 0.0
            self.look()

    def note_death(self, number: int) -> None:
        """The header shows whether the worker had applied its last order."""
        self._workers[number].ordered_bytes, self._workers[number].takes_orders = None, False
        self._requests.pop(number, None)

    def hear(self, number: int, report: dict[str, Any]) -> None:
        """Every report is a reason to look."""
        if report["memory"] == "acknowledged":
            self._workers[number].ordered_bytes = None
        elif report["memory"] == "borrow":
            now = time.monotonic()
            self._requests[number] = _Request(
                report["needed_bytes"],
                report["wanted_bytes"],
                now + report["wait_s"],
                now + BORROW_PATIENCE_S,
            )
        if all(worker.child.was_ready for worker in self._workers):
            self._due = min(self._due, self._looked_at + self._pause_s)
        elif number in self._requests:
            self._answer(number, "the other shards are still starting")

    def look(self) -> None:
        """Do what is due. A fault is logged once and never reaches the instance."""
        now = time.monotonic()
        if now < self._due:
            return
        self._looked_at, self._due = now, now + BALANCE_LOOK_S
        try:
            self._step(now)
        except Exception as error:
            if not self._has_failed:
                self._log.warning("memory cannot move between shards", reason=repr(error))
            self._has_failed, self._move = True, None
            for number in list(self._requests):
                self._answer(number, "the supervisor cannot read the other shards")

    def _step(self, now: float) -> None:
        self._read(now)
        shards = [self._figures(worker, now) for worker in self._workers]
        if (shares := [shard.share_bytes for shard in shards]) != self._shares:
            self._shares, self._shares_changed_at, self._move = shares, now, None
        if self._move is not None:
            self._advance(self._move, shards, now)
        for number, request in list(self._requests.items()):
            self._serve(number, request, shards, now)
        # CONFIG SET reaches one worker after the other.
        is_settled = moves.has_equal_shares(shards) or now - self._shares_changed_at >= BALANCE_SETTLE_S
        if self._move is None and is_settled and (move := moves.next_move(shards)):
            self._begin(move, None, shards, now)
        if self._move is not None or self._requests:
            self._due = now + BALANCE_POLL_S + self._pause_s

    def _read(self, now: float) -> None:
        has_changed = False
        for number, worker in enumerate(self._workers):
            with opened(region_name(self._instance, number, "data")) as fd:
                before, worker.header = worker.header, _engine.region_info(fd)
            has_changed |= any(
                before.get(name) != worker.header[name]
                for name in ("used_bytes", "limit_bytes", "evicted", "out_of_memory")
            )
        if now - self._measured_at >= BALANCE_LOOK_S:
            self._measured_at = now
            for worker in self._workers:
                worker.pressure.update(worker.header, now)
            self._due = now + (BALANCE_LOOK_S if has_changed else BALANCE_IDLE_LOOK_S)
        else:
            self._due = self._measured_at + BALANCE_LOOK_S

    def _figures(self, worker: _Worker, now: float) -> Shard:
        header = worker.header
        # A replica takes what its primary has, whatever the limit.
        held = 0 if header["is_replica"] else max(header["held_bytes"], header["used_bytes"])
        is_resting = now < worker.rests_until
        return Shard(
            share_bytes=header["memory_bytes"],
            limit_bytes=header["limit_bytes"],
            used_bytes=header["used_bytes"],
            capacity_bytes=header["capacity_bytes"],
            held_bytes=max(held, worker.ordered_bytes or 0),
            viewed_bytes=header["viewed_bytes"],
            evictable_bytes=0 if is_resting else evictable_bytes(header),
            tolerated_bytes=header["tolerated_bytes"],
            reserved_bytes=header["reserved_bytes"] if worker.draws else 0,
            draws=worker.draws and not header["is_replica"],
            keeps_pages=is_resting or bool(header["release_blocked"]),
            is_reachable=worker.takes_orders and worker.ordered_bytes is None,
            pressure=worker.pressure.value,
            events=worker.pressure.events,
            lacks_memory=worker.pressure.lacks_memory,
        )

    def _begin(self, move: Move, request: _Request | None, shards: list[Shard], now: float) -> None:
        self._move, self._moves_for, self._progress_at = move, request, now
        self._log.debug(
            "memory moves",
            goals={number: goal.limit_bytes for number, goal in move.goals.items()},
            targets=move.targets,
        )
        for number, target in move.targets.items():
            shard, reserved = shards[number], target if request is None else request.needed_bytes
            if shard.draws and reserved:
                child = self._workers[number].child
                child.tell(order="reserve", share_bytes=shard.share_bytes, limit_bytes=reserved)
        for number, goal in move.goals.items():
            self._order(number, shards, "lower", **goal._asdict())
        if move.evicts:
            # One measurement justifies one such move.
            for worker in self._workers:
                worker.pressure.lacks_memory = False
        self._advance(move, shards, now)

    def _advance(self, move: Move, shards: list[Shard], now: float) -> None:
        """Pass on what the givers have released so far. The move ends when they are done or stall."""
        for number, limit in moves.raises(shards, move.targets).items():
            self._order(number, shards, "raise", limit_bytes=limit)
        if (claims := [shard.claim_bytes for shard in shards]) != self._claims:
            self._claims, self._progress_at = claims, now
        is_waiting = any(
            self._workers[number].ordered_bytes is not None for number in (*move.goals, *move.targets)
        )
        is_waiting |= any(self._is_releasing(number, shards[number]) for number in move.goals)
        if is_waiting and now - self._progress_at < BALANCE_STALL_S:
            return
        self._move = None
        for number, goal in move.goals.items():
            shard = shards[number]
            is_exhausted = (
                goal.victim_bytes_max and shard.is_reachable and shard.limit_bytes > goal.limit_bytes
            )
            if is_exhausted or self._is_releasing(number, shard):
                self._workers[number].rests_until = now + BALANCE_REST_S
            if is_exhausted and self._moves_for is not None and not self._is_releasing(number, shard):
                self._moves_for.exhausted.add(number)

    def _is_releasing(self, number: int, shard: Shard) -> bool:
        has_pages_to_return = shard.held_bytes > shard.limit_bytes and not shard.keeps_pages
        return shard.is_reachable and (
            bool(self._workers[number].header["goal_bytes"]) or has_pages_to_return
        )

    def _order(self, number: int, shards: list[Shard], order: str, **fields: Any) -> None:
        """Updates `shards`, so that the rest of this look counts the order."""
        worker, shard = self._workers[number], shards[number]
        worker.ordered_bytes = fields["limit_bytes"]
        shards[number] = replace(
            shard, is_reachable=False, held_bytes=max(shard.held_bytes, fields["limit_bytes"])
        )
        worker.child.tell(order=order, share_bytes=shard.share_bytes, **fields)

    def _serve(self, number: int, request: _Request, shards: list[Shard], now: float) -> None:
        """A request takes precedence over a move that nobody waits for."""
        limit = shards[number].limit_bytes
        has_enough = limit >= request.needed_bytes
        is_moving = self._move is not None and self._moves_for is request
        if limit >= request.wanted_bytes or (
            has_enough and (now > request.until or (request.was_planned and not is_moving))
        ):
            return self._answer(number, "")
        if now > request.until:
            return self._answer(number, "the other shards did not release the memory in time")
        if not moves.has_equal_shares(shards):
            return self._answer(number, "" if has_enough else "the shards' limits were set one by one")
        if not shards[number].is_reachable or (
            self._move is not None and any(self._moves_for is each for each in self._requests.values())
        ):
            return None
        # Resting shards give, too.
        givers = [
            replace(
                shard,
                evictable_bytes=0 if other in request.exhausted else evictable_bytes(worker.header),
                keeps_pages=bool(worker.header["release_blocked"]),
            )
            for other, (shard, worker) in enumerate(zip(shards, self._workers, strict=True))
        ]
        wishes = number, request.needed_bytes, request.wanted_bytes
        move = moves.borrow(givers, *wishes)
        # A worker that is busy or restarting may still give in time, and so may one with a reservation.
        later = moves.borrow(
            [replace(shard, is_reachable=True, reserved_bytes=0) for shard in givers], *wishes
        )
        if move is None:
            return self._answer(number, _refusal(givers, *wishes)) if later is None else None
        if move.evicts and later is not None and not later.evicts and now < request.patient_until:
            return None
        request.was_planned = True
        return self._begin(move, request, shards, now)

    def _answer(self, number: int, refusal: str) -> None:
        del self._requests[number]
        self._workers[number].child.tell(order="answer", refusal=refusal)


def _refusal(shards: Sequence[Shard], number: int, needed_bytes: int, wanted_bytes: int) -> str:
    if needed_bytes > (most_bytes := moves.most_bytes(shards, number)):
        return f"one shard can have at most {most_bytes / 2**20:.1f}MB"
    if moves.borrow(
        [replace(shard, is_reachable=True, reserved_bytes=0, keeps_pages=False) for shard in shards],
        number,
        needed_bytes,
        wanted_bytes,
    ):
        return "the other shards cannot return their memory to the system (see `shmcache doctor`)"
    return "the other shards have no memory to spare"
