"""An agent's part in slot moves (docs/internals/slot-moves.md). No I/O, clock or randomness.

Invariants, with etcd's answers lost or late and agents killed at any point:

1. The primaries of two sets never serve the same slot.
2. A primary that serves a slot has every write to it, unless a failover has lost that write.
3. After all faults end, every move ends, and each primary has only the keys of its slots.
"""

from dataclasses import dataclass, replace
from typing import Any, Final

from ..limits import (
    ETCD_POLL_MS,
    ETCD_RETRY_MS,
    ETCD_SILENCE_S,
    MOVE_ATTEMPTS_MAX,
    MOVE_BLOCK_LAPS,
    MOVE_BLOCK_MS,
    MOVE_BLOCK_MS_MAX,
    MOVE_POLL_MS,
    MOVE_RETRY_MS,
    MOVE_RETRY_MS_MAX,
    MOVE_SETTLE_S,
)
from ..protocol.wire.membership import SetState, canonical
from ..protocol.wire.moves import Move, MoveOrders, MoveReport
from ..protocol.wire.slot_owners import ALL_SLOTS, SlotOwners, mask_of, text_of
from .registry import Registry
from .view import View

_COPYING: Final = ("receive", "send", "block")


@dataclass(frozen=True, slots=True)
class Swap:
    """A transaction: write `new` if the keys of `old` have these values."""

    old: dict[str, str]
    new: dict[str, str]


class Mover:
    """It keeps what must survive the agent in `view.memory`, which is stored before a `Swap` is sent."""

    def __init__(self, view: View) -> None:
        self._view = view
        self.report: MoveReport | None = None
        """The relay's latest; None while it does not answer."""
        self._registry: Registry | None = None
        self._changed_us = view.ran_us
        """When the moves, the orders or the relay's phase last changed."""
        self._phase = ""
        self._block_until_us = self._retry_at_us = self._repeat_at_us = 0
        self._slow_cutovers = 0
        """How many cutovers of the present move have taken too long."""
        self._sent: Swap | None = None
        self._ended = MoveReport()
        """Why this node has ended its latest attempt."""

    def see_etcd(self, registry: Registry, answered_us: int, now_us: int) -> None:
        """A linearizable read that is later than all before. `answered_us`: the previous one; 0 if none."""
        memory, self._registry = self._view.memory, registry
        self._view.see_owners(registry.owners, now_us)
        was_silent = 0 < answered_us < now_us - ETCD_SILENCE_S * 1e6
        if registry.moves.version and (was_silent or registry.moves.restores > memory.moves.restores):
            # etcd may have forgotten a cutover, which the nodes that know it write again meanwhile.
            self._note(settles_us=now_us + int(MOVE_SETTLE_S * 1e6))
        if registry.moves.version >= memory.moves.version and registry.moves != memory.moves:
            memory.moves, self._changed_us = registry.moves, now_us

    @property
    def is_involved(self) -> bool:
        """Whether a move of this set runs or waits."""
        memory = self._view.memory
        return any(memory.set in (move.source, move.target) for move in memory.moves.queue)

    @property
    def may_gain(self) -> bool:
        """Whether the source may cut over before this node learns of it."""
        is_target = self._view.memory.move_orders.step == "receive"
        return is_target and self._report.phase in ("close", "complete")

    def poll_us(self, now_us: int) -> int:
        """The pause between two reads of etcd. The other set usually reacts soon after a change."""
        if not self._view.is_primary or not self.is_involved:
            return ETCD_POLL_MS * 1000
        return min(max((now_us - self._changed_us) // 16, MOVE_POLL_MS * 1000), ETCD_RETRY_MS * 1000)

    def served(self, before: int, *, is_report_latest: bool) -> int:
        """The slots to serve from now on. `is_report_latest`: the relay has had no call since its report."""
        view, memory = self._view, self._view.memory
        owned = memory.owners.mask(memory.set)
        if self._leads:
            blocked = memory.move_orders.slots if memory.move_orders.step == "block" else ""
            return owned & ~mask_of(blocked) & ~mask_of(memory.move_progress.doubt)
        if view.relay is None or not view.relay.is_replica:
            return owned & before
        return owned & mask_of(view.relay.whole_slots) & (ALL_SLOTS if is_report_latest else before)

    def decide(self, now_us: int, *, has_lease: bool, can_send: bool) -> Swap | None:
        """Called after `roles.decide`. `can_send`: a `Swap` would go to etcd at once."""
        view, memory = self._view, self._view.memory
        if not memory.is_sharded:
            return None
        if memory.move_progress.epoch != memory.state.epoch:
            # A cutover compares the set's state, and no node learns a state without the slots of its time.
            self._note(epoch=memory.state.epoch, doubt="", empty="0")
            self._order()
        if not self._leads:
            self._order()
            return None
        self._note_empty(self._empty & ~memory.owners.mask(memory.set))
        self._follow_relay(now_us)
        registry = self._registry
        if registry is None or registry.is_behind(memory) or now_us < memory.move_progress.settles_us:
            swap = None
        else:
            swap = self._follow_etcd(registry, now_us, may_begin=has_lease and not memory.orders.is_paused)
        if swap is None or not can_send or not view.reaches_etcd:
            return None
        if swap == self._sent and now_us < self._repeat_at_us:
            return None
        self._sent, self._repeat_at_us = swap, now_us + ETCD_RETRY_MS * 1000
        if "slots" in swap.new:
            self._note(doubt=memory.move_orders.slots)
        return swap

    @property
    def _leads(self) -> bool:
        return self._view.is_primary and self._view.memory.ready_epoch == self._view.memory.state.epoch

    @property
    def _block_ms(self) -> int:
        """A block that is shorter than the target's laps would only discard the copy."""
        doubled_ms = MOVE_BLOCK_MS << max(0, self._slow_cutovers - 1)
        return min(max(doubled_ms, MOVE_BLOCK_LAPS * self._report.lap_ms), MOVE_BLOCK_MS_MAX)

    @property
    def _empty(self) -> int:
        return int(self._view.memory.move_progress.empty, 16)

    @property
    def _report(self) -> MoveReport:
        """Empty until the relay has the present orders."""
        is_current = self.report is not None and self.report.serial == self._view.memory.move_orders.serial
        return self.report if self.report is not None and is_current else MoveReport()

    def _note(self, **changes: Any) -> None:
        memory = self._view.memory
        memory.move_progress = replace(memory.move_progress, **changes)

    def _note_empty(self, mask: int) -> None:
        if mask != self._empty:
            self._note(empty=f"{mask:x}")

    def _order(self, **fields: Any) -> None:
        old = self._view.memory.move_orders
        if MoveOrders(serial=old.serial, **fields) != old:
            self._view.memory.move_orders = MoveOrders(serial=old.serial + 1, **fields)
            self._changed_us = self._view.ran_us

    def _interrupt(self, reason: str) -> None:
        self._ended = MoveReport(phase="interrupted", error=reason)
        self._order()

    def _follow_relay(self, now_us: int) -> None:
        """The steps that need no etcd. Above all, a block ends without it."""
        memory, report = self._view.memory, self._report
        orders = memory.move_orders
        if report.phase != self._phase:
            self._phase, self._changed_us = report.phase, now_us
        if orders.step and memory.orders.is_paused:
            self._interrupt(f"set {memory.set} began a planned failover")
        elif report.phase in ("interrupted", "failed"):
            self._ended, self._retry_at_us = report, now_us + MOVE_RETRY_MS * 1000
            self._order()
        elif orders.step == "drop" and report.phase == "complete":
            self._note_empty(self._empty | mask_of(orders.slots))
            self._order()
        elif orders.step == "send" and report.phase == "close" and self._view.reaches_etcd:
            self._block_until_us = now_us + self._block_ms * 1000
            self._order(step="block", attempt=orders.attempt, slots=orders.slots, peer=orders.peer)
        elif orders.step == "block" and now_us >= self._block_until_us:
            # A cutover that was sent is repeated: that ends the doubt as soon as a revocation would.
            is_repeated = memory.move_progress.doubt and report.phase == "complete"
            if not is_repeated:
                self._interrupt(f"the cutover took more than {self._block_ms} ms")
                self._slow_cutovers += 1

    def _follow_etcd(self, registry: Registry, now_us: int, *, may_begin: bool) -> Swap | None:
        memory = self._view.memory
        move = registry.moves.running_at(memory.set)
        if registry.state_of(memory.set).epoch != memory.state.epoch:
            return None
        if move is None or move.attempt != memory.move_progress.attempt or not move.attempt:
            # No cutover of the latest attempt can succeed now, and the same read shows whether one has.
            if memory.move_progress.doubt:
                self._note(doubt="")
            if memory.move_orders.step in _COPYING:
                self._order()
        if move is not None and (objection := _objection(move, registry.owners)) is not None:
            return _moves_swap(registry, registry.moves.ended(move, objection).text)
        if move is not None and move.attempt:
            return self._run_attempt(registry, move, may_begin=may_begin)
        is_target = move is not None and move.target == memory.set
        self._drop(registry, mask_of(move.slots) if move and is_target else 0, now_us, may_begin=may_begin)
        if move is None or not is_target or not may_begin or memory.move_orders.step:
            return None
        pause_ms = min(MOVE_RETRY_MS << move.attempts - 1, MOVE_RETRY_MS_MAX) if move.attempts else 0
        if now_us < self._changed_us + pause_ms * 1000 or not _router(registry, move.source):
            return None
        counted = replace(move, attempts=move.attempts + 1)
        begun = replace(counted, attempt=_attempt(registry, counted))
        return _moves_swap(registry, registry.moves.changed(begun).text)

    def _drop(self, registry: Registry, incoming: int, now_us: int, *, may_begin: bool) -> None:
        """`incoming`: the slots of the next copy, which begins by deleting them."""
        memory = self._view.memory
        foreign = ALL_SLOTS & ~memory.owners.mask(memory.set)
        if registry.owners.version == 1 and not registry.moves.version:
            self._note_empty(foreign)
        # After etcd was emptied, a set that has not come back yet may know that its slots have moved here.
        absent = sum(memory.owners.mask(name) for name in memory.owners.holders if name not in registry.sets)
        if not (leftovers := foreign & ~self._empty & ~incoming & ~absent):
            self._order()
        elif memory.move_orders.step or (may_begin and now_us >= self._retry_at_us):
            self._order(step="drop", slots=text_of(leftovers))

    def _run_attempt(self, registry: Registry, move: Move, *, may_begin: bool) -> Swap | None:
        memory = self._view.memory
        is_source = move.source == memory.set
        peer = _router(registry, move.target if is_source else move.source)
        orders = memory.move_orders
        if move.attempt != _attempt(registry, move):
            self._interrupt("a primary has changed")
        elif move.attempt != memory.move_progress.attempt:
            if may_begin and peer:
                self._ended = MoveReport()
                if move.attempts == 1:
                    self._slow_cutovers = 0
                self._note(attempt=move.attempt)
                self._note_empty(self._empty & ~mask_of(move.slots))
                step = "send" if is_source else "receive"
                self._order(step=step, attempt=move.attempt, slots=move.slots, peer=peer)
            return None
        elif orders.step in _COPYING and orders.peer != peer:
            self._interrupt("a primary was restarted")
        elif orders.step == "block" and self._report.phase == "complete":
            if (target := _target_state(registry.state_of(move.target), self._report)) is not None:
                return self._cutover(registry, move, target)
            self._interrupt(f"the roles in set {move.target} have changed")
        elif orders.step in _COPYING:
            return None
        return self._revocation(registry, move)

    def _cutover(self, registry: Registry, move: Move, target: SetState) -> Swap:
        """The states are compared so that a later primary of either set finds the outcome in etcd."""
        old = {
            "slots": registry.values["slots"],
            "moves": registry.moves.text,
            f"set/{move.source}": self._view.memory.state.text,
            f"set/{move.target}": target.text,
        }
        owners = registry.owners.moved(mask_of(move.slots), move.target)
        return Swap(old, {"slots": canonical(owners.to_json()), "moves": registry.moves.ended(move).text})

    def _revocation(self, registry: Registry, move: Move) -> Swap:
        """The write after which no cutover of this attempt can succeed."""
        reason = self._ended.error or f"the primary of set {self._view.memory.set} was restarted"
        if self._ended.phase == "failed":
            moves = registry.moves.ended(move, reason)
        elif move.attempts >= MOVE_ATTEMPTS_MAX:
            moves = registry.moves.ended(move, f"{move.attempts} attempts have failed; the last: {reason}")
        else:
            moves = registry.moves.changed(replace(move, attempt="", error=reason))
        return _moves_swap(registry, moves.text)


def _moves_swap(registry: Registry, text: str) -> Swap:
    return Swap({"moves": registry.moves.text}, {"moves": text})


def _attempt(registry: Registry, move: Move) -> str:
    """The name of the move's latest attempt, if it is between the present primaries."""
    epochs = (registry.state_of(name).epoch for name in (move.source, move.target))
    return "/".join(map(str, (move.id, move.attempts, *epochs)))


def _router(registry: Registry, name: str) -> str:
    """Of a set's primary; empty if it has none."""
    primary = registry.state_of(name).primary
    return next((node.router for node in registry.nodes.values() if node.id == primary), "")


def _objection(move: Move, owners: SlotOwners) -> str | None:
    """None if the move can run; empty if nothing is left to do."""
    try:
        mask = mask_of(move.slots)
    except ValueError as error:
        return str(error)
    if move.target not in owners.ranges:
        return f"the cluster has no set {move.target}"
    if not mask & ~owners.mask(move.target):
        return ""
    if lacking := mask & ~owners.mask(move.source):
        return f"set {move.source} does not own slot {(lacking & -lacking).bit_length() - 1}"
    return None


def _target_state(stored: SetState, report: MoveReport) -> SetState | None:
    """The target's newest state, if the nodes that have the copy still have their roles in it."""
    reported = SetState.parse(report.target_state)
    if reported.version >= stored.version:
        return reported if reported.epoch == stored.epoch else None
    return stored if (reported.epoch, reported.standby) == (stored.epoch, stored.standby) else None
