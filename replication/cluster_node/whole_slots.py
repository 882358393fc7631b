"""The slots of which a replica has every key. Its agent serves no others (docs/internals/slot-moves.md)."""

from dataclasses import dataclass
from functools import partial
from typing import Any

from shmcache.errors import ResponseError
from shmcache.limits import FETCH_RETRY_MS, REVIEW_MS
from shmcache.protocol.shm.cluster import ClusterRegion, Memory
from shmcache.protocol.wire.slot_owners import ALL_SLOTS, SlotOwners, bitmap_of

from ..greeting import Welcome
from ..relay import Relay


@dataclass(slots=True)
class _Question:
    """The call `served`. The slots in its answer are whole once the logs are applied up to `ends`."""

    welcome: Welcome | None
    """Of the handshake for which the positions hold."""
    repeat_at: float
    slots: int = ALL_SLOTS
    """Without those that were dropped since the call was sent."""
    ends: dict[int, int] | None = None


class WholeSlots:
    def __init__(self, relay: Relay, region: ClusterRegion) -> None:
        self._relay, self._region = relay, region
        self._whole: int | None = None
        """None until it is needed on a replica. Served slots are always whole, so it begins with those."""
        self._reported = ALL_SLOTS
        """The agent may serve these at any moment."""
        self._awaited = 0
        """Slots whose drop the applier holds."""
        self._question: _Question | None = None
        self._owners, self._owned = SlotOwners(), 0
        self._look_at = 0.0
        relay.applier.on_drop = self._lose
        relay.logs.unserved = lambda: ALL_SLOTS & ~region.served_bits()

    def _slots(self) -> int:
        if self._relay.identity.role != "replica":
            return self._region.served_bits()
        if self._whole is None:
            self._whole = self._region.served_bits()
        return self._whole

    def report(self) -> int:
        """For the agent, which no longer acts on earlier reports."""
        self._reported = self._slots()
        return self._reported

    def _lose(self, bitmap: bytes) -> None:
        """The applier is about to get records that empty these slots, or a slice that lacks them."""
        slots = int.from_bytes(bitmap, "little")
        self._whole = self._slots() & ~slots
        if self._question is not None:
            self._question.slots &= ~slots
        self._awaited |= slots & (self._region.served_bits() | self._reported)
        if self._awaited:
            self._relay.applier.is_held = True

    def tick(self, memory: Memory, now: float) -> None:
        if self._awaited and not self._awaited & (self._region.served_bits() | self._reported):
            self._awaited = 0
            self._relay.applier.release()
        if self._relay.identity.role != "replica":
            self._whole = self._question = None
        elif now >= self._look_at:
            self._look_at = now + REVIEW_MS / 1000
            if memory.owners is not self._owners:
                self._owners, self._owned = memory.owners, memory.owners.mask(memory.set)
            if self._owned & ~self._slots():
                self._gain(now)
            else:
                self._question = None

    def _gain(self, now: float) -> None:
        relay, question = self._relay, self._question
        link = relay.links.get(relay.identity.upstream)
        if link is None or link.state != "following" or link.is_copying:
            return
        if question is not None and question.welcome is link.welcome:
            if question.ends is None and now < question.repeat_at:
                return
            if question.ends is not None:
                if not link.has_applied(question.ends):
                    return
                if question.slots & ~self._slots():
                    # After a kill, the next relay must not apply an earlier drop again.
                    relay.save()
                    self._whole = self._slots() | question.slots
        question = self._question = _Question(link.welcome, now + FETCH_RETRY_MS / 1000)
        link.ask_beside("served", {}, partial(self._take, question))

    def _take(self, question: _Question, result: Any) -> None:
        if isinstance(result, dict):
            question.slots &= int.from_bytes(result["slots"], "little")
            question.ends = {int(shard): int(end) for shard, end in result["ends"].items()}
            self._look_at = 0.0 if question.slots & self._owned & ~self._slots() else self._look_at

    def answer(self) -> dict[str, Any]:
        """To a replica's call `served`. Raises ResponseError."""
        if self._relay.identity.role != "primary":
            raise ResponseError("UNAVAILABLE", "this node is not the primary")
        # In this order: a slot's import is in the logs before the slot is served.
        slots = bitmap_of(self._region.served_bits())
        return {"slots": slots, "ends": {str(shard): end for shard, end in self._relay.heads().items()}}
