"""Full and partial syncs at the replica. Each shard of the upstream passes through these phases:

    marking -> copying -> sweeping -> following

The mark flags the entries of its slots as stale, slices clear the flags, and the sweep deletes what is still
flagged. So reads meanwhile get old values, not misses. An active-active peer marks only what the other one
has seen, and only if that one may have deleted it without a tombstone.

A walk visits every entry, however few slots it is for. So one runs at a time, for all shards that wait for
it, and the sweep waits until no shard is copying. The copies end at different moments, so they may split a
transaction. The sweep therefore also waits until the logs are applied up to the end of a later round.
"""

from dataclasses import dataclass, field, replace
from math import inf
from operator import ge

from shmcache.errors import ResponseError
from shmcache.limits import SLICE_BYTES, SLICE_BYTES_MAX, SLICES_IN_FLIGHT, SLICES_UNAPPLIED_BYTES_MAX
from shmcache.protocol.shm.replication import Completeness
from shmcache.protocol.shm.slots import slot_bitmap
from shmcache.protocol.wire.slot_owners import bitmap_of

from ..context import Remote
from ..greeting import LinkError, Resync
from ..messages import GetSyncSlice, SyncSlice, Welcome
from ..node import Node
from ..siblings import PartialSync
from ..succession.seen import Span
from .applying import WorkerCall
from .handshake import check_orders
from .positions import Phase, Positions
from .pulling import Prepared, Puller
from .together import Together
from .walks import Walk
from .window import Window


@dataclass(slots=True)
class _Copy:
    call: GetSyncSlice
    window: Window = field(default_factory=Window)
    size: int = 0
    permille: int | None = 0
    has_large_slice: bool = False
    """The workers may still be applying a large value."""


class Sync:
    """Its methods raise LinkError."""

    def __init__(
        self, node: Node, remote: Remote, welcome: Welcome, positions: Positions, together: Together | None
    ) -> None:
        self._node, self._remote, self._welcome, self._together = node, remote, welcome, together
        self._positions, self._shards = positions, positions.shards
        slice_bytes = max(SLICE_BYTES, SLICE_BYTES_MAX // max(1, len(node.settings.peers)))
        self.puller = Puller(remote, SyncSlice, node.applier, slice_bytes)
        self.copies: dict[int, _Copy] = {}
        """By shard. Finished ones stay until the last has finished."""
        self._walk: tuple[Walk, Phase, list[int]] | None = None
        self._round: list[int] = []
        """The end of the upstream's first round that is not before `_received`, else of its latest."""
        self._received: list[int] = []
        """How far the logs had arrived when the last copy ended."""
        self._removable: tuple[Span, ...] = ()
        self._has_gap = False
        """At a peer: `Peers.removable` for these copies, and whether a log was overrun during them."""
        self._began_at = 0.0
        self.finished = self.size = 0
        self.last_error = ""

    @property
    def is_long(self) -> bool:
        return any(copy.size and self._shards[n].phase == "copying" for n, copy in self.copies.items())

    @property
    def is_copying(self) -> bool:
        return any(shard.phase in ("marking", "copying") for shard in self._shards)

    def note_round(self, ends: list[int]) -> None:
        if not self.copies or self.is_copying or not self._has_later_round():
            self._round = ends

    def _has_later_round(self) -> bool:
        return bool(self._round) and all(map(ge, self._round, self._received))

    def _splits_no_transaction(self) -> bool:
        if self._together is None or len(self._shards) == 1:
            return True
        return self._has_later_round() and all(
            map(ge, (shard.applied for shard in self._shards), self._round)
        )

    @property
    def walk_steps(self) -> int:
        """Grows while the workers mark and sweep, when no slices arrive."""
        return self._walk[0].steps if self._walk else 0

    @property
    def permille(self) -> int | None:
        shares = [copy.permille for copy in self.copies.values() if copy.permille is not None]
        return sum(shares) // len(shares) if 0 < len(shares) == len(self.copies) else None

    def progress(self, now: float) -> dict[str, float | None]:
        return {"permille": self.permille, "bytes": self.size, "seconds": round(now - self._began_at, 3)}

    def begin(self, shards: dict[int, PartialSync | None], reason: str) -> None:
        node, address = self._node, self._remote.address
        if not self.copies:
            self._began_at, self.size = node.context.now, 0
        for number, part in shards.items():
            window, where = Window(), (part.slots, part.position) if part else (None, None)
            # Only an instance with a node number remembers flushes. Each costs a walk over the index.
            fields = node.state.replica_id, window.token, self._welcome.history, bool(node.settings.node)
            self.copies[number] = _Copy(GetSyncSlice(*fields, *where, shard=number, number=0), window)
            self._shards[number].phase = "marking"
            self.puller.cancel(number)
            if self._together is not None:
                self._together.copying(number, True)
        if slots := sum(part.count for part in shards.values() if part):
            node.context.log.info("partial sync started", upstream=address, shards=[*shards], slots=slots)
        elif not node.state.merges:
            node.context.log.info("full sync started", upstream=address, shards=[*shards], reason=reason)
        if node.state.completeness is Completeness.COMPLETE:
            node.state.before_sync = node.version() if node.settings.in_cluster else None
        node.state.begin_history(Completeness.SYNCING)

    def restart(self, number: int, error: Exception) -> None:
        """After a refused request. If the upstream's log was overrun, only this shard takes a full sync."""
        if not isinstance(error, ResponseError) or error.code != "GONE":
            raise LinkError(f"full sync of shard {number}: {error}" if number in self.copies else str(error))
        if self._node.state.merges and not self.copies:
            raise Resync(f"log overrun in shard {number}")
        self._has_gap = True
        if number in self.copies:
            self.last_error = f"full sync of shard {number}: {error}"
        check_orders(self._node, self._welcome, needs_sync=True)
        self.begin({number: None}, error.message)

    def advance(self) -> list[int]:
        """Returns the shards whose sync has ended."""
        for number, found in self.puller.take():
            if isinstance(found, Exception):
                self.restart(number, found)
            else:
                self._apply(number, found)
        ended = self._end_walk(*self._walk) if self._walk and self._walk[0].advance() else []
        if self._walk is None:
            self._begin_walk()
        return ended

    def request_slices(self, now: float) -> None:
        copying = {n: copy for n, copy in self.copies.items() if self._shards[n].phase == "copying"}
        free = self.puller.copies_max - sum(copy.window.has_begun for copy in copying.values())
        for number, copy in copying.items():
            # A partial sync cannot wait: it needs the log from a fixed position.
            if not copy.window.has_begun and copy.call.slots is None and (free := free - 1) < 0:
                continue
            # Slices that wait for the workers count as requested, so a slow worker slows only its shards.
            unapplied = len(self._shards[number].applying)
            copy.has_large_slice &= unapplied > 0
            if not copy.has_large_slice and self._node.applier.slice_bytes <= SLICES_UNAPPLIED_BYTES_MAX:
                self.puller.request(copy.call, copy.window, SLICES_IN_FLIGHT - unapplied, now)

    def _apply(self, number: int, found: Prepared[SyncSlice]) -> None:
        copy, shard, reply, applier = (
            self.copies[number],
            self._shards[number],
            found.reply,
            self._node.applier,
        )
        copy.size, self.size = copy.size + found.size, self.size + found.size
        copy.has_large_slice |= found.is_large
        copy.permille = 1000 if reply.done else reply.permille
        applier.note_drop(reply.unserved)
        self._positions.add(number, applier.steps(found.steps), reply.position, reply.last_stamp)
        if reply.done:
            self.puller.cancel(number)
            # A request for the slice after the last lets the upstream free those that it has kept.
            self._remote.send(replace(copy.call, number=copy.window.next, next=copy.window.next))
            shard.follower.jump(reply.position)
            self._received = [one.follower.position for one in self._shards]
            shard.phase, shard.exact_from = "sweeping", inf if reply.head is None else reply.head
            if self._together is not None:
                self._together.copying(number, False)

    def _begin_walk(self) -> None:
        phases, applier = {shard.phase for shard in self._shards}, self._node.applier
        phase: Phase = "marking" if "marking" in phases else "sweeping"
        if phase not in phases or (
            phase == "sweeping" and ("copying" in phases or not self._splits_no_transaction())
        ):
            return
        merges, peers = self._node.state.merges, self._node.peers
        if merges and phase == "marking":
            if not peers.take_turn(self._remote.address, self._welcome):
                return
            self._removable = peers.removable(self._welcome, has_gap=self._has_gap) or self._removable
        numbers, mask = [n for n, shard in enumerate(self._shards) if shard.phase == phase], 0
        for n in numbers:
            mask |= int.from_bytes(self.copies[n].call.slots or slot_bitmap(self._welcome.slots, n), "little")
        entries = self._welcome.entries if phase == "marking" else ()
        if len(entries) != applier.shards:
            entries = (sum(entries) // applier.shards,) * applier.shards
        call: WorkerCall = "mark" if phase == "marking" else "sweep"
        if merges:
            call = "nothing" if not self._removable else "mark_seen" if phase == "marking" else "sweep_seen"
        self._walk = Walk(applier, [call], bitmap_of(mask), entries, self._removable), phase, numbers

    def _end_walk(self, walk: Walk, phase: Phase, numbers: list[int]) -> list[int]:
        # A shard whose log was overrun during the sweep waits for the next mark.
        self._walk, numbers = None, [number for number in numbers if self._shards[number].phase == phase]
        for number in numbers:
            self._shards[number].phase = "copying" if phase == "marking" else "following"
        if phase == "marking":
            return []
        self.finished += len(numbers)
        for n in numbers:
            counts = {"shard": n, "bytes": self.copies[n].size, "deleted": walk.deleted * (n == numbers[0])}
            self._node.context.log.info(
                "full sync of a shard finished", upstream=self._remote.address, **counts
            )
        if not self._positions.is_copying:
            self.copies, self.last_error, self._removable, self._has_gap = {}, "", (), False
            self.puller.close()
            self._node.state.begin_history(Completeness.COMPLETE)
        return numbers
