"""The relay of a cluster node: it takes its role from the agent's orders (docs/internals/cluster.md).

Orders are in the cluster region, so a restarted relay finds them, and repeating them is harmless.
"""

from dataclasses import dataclass
from functools import lru_cache
from math import inf

from shmcache.errors import ResponseError
from shmcache.limits import STANDBY_LAG_MS_MAX, SWITCHOVER_SIBLINGS_S
from shmcache.protocol.shm.cluster import ClusterRegion, Word
from shmcache.protocol.shm.replication import Completeness
from shmcache.protocol.shm.replication import Word as ReplicationWord
from shmcache.protocol.shown import shown
from shmcache.protocol.wire.membership import PARTIAL_STAMP, Orders, RelayReport, replica_id_of
from shmcache.protocol.wire.slot_owners import text_of

from .. import messages
from ..effects import Caller
from ..followers import Followers
from ..node import Node
from ..receiving.jobs import Batch
from ..roles import Roles
from ..slot_moves.move_durability import Disk
from ..slot_moves.moving import Mover
from .disk_watch import DiskWatch
from .memory_watch import MemoryWatch
from .whole_slots import WholeSlots


@dataclass(slots=True)
class _Progress:
    """Of one `Orders`. Each batch asks the workers where their logs end."""

    orders: Orders
    ends: Batch | None = None
    """Once all workers have the role. Later writes wait for the standbys of these orders."""
    siblings_until: float = inf
    drain: Batch | None = None
    """Once the standbys of a paused primary have every write."""


class Steering:
    def __init__(
        self, node: Node, roles: Roles, followers: Followers, region: ClusterRegion, disk: Disk
    ) -> None:
        self._node, self._roles, self._followers, self._region = node, roles, followers, region
        self.mover = Mover(node, disk)
        self._whole_slots = WholeSlots(node, region)
        self._disk_watch, self._memory_watch = DiskWatch(node.name), MemoryWatch(node.name)
        self._progress = _Progress(Orders(serial=-1))
        self._body = self._obeyed = self._stamp = -1
        self._stamps: Batch | None = None
        self._text_of = lru_cache(maxsize=1)(text_of)

    def read_orders(self) -> bool:
        """Returns whether the agent has stored anything new."""
        if (body := self._region.word(Word.BODY)) == self._body:
            return False
        self._body, self._node.memory = body, self._region.memory()
        before, orders = self._progress.orders, self._node.memory.orders
        if orders.serial != before.serial:
            self._progress = _Progress(orders)
            standbys = [replica_id_of(one) for one in orders.standbys]
            self._node.acks.require(standbys, len(orders.members))
            takes_over = (before.role, orders.role) == ("replica", "primary")
            if takes_over and self._node.memory.state.cause == "leave":
                self._node.acks.expect_no_standby(self._node.context.now)
            self._roles.obey(
                orders, reconnects=(before.primary, before.epoch) != (orders.primary, orders.epoch)
            )
        return True

    def tick(self, now: float) -> None:
        progress = self._progress
        if progress.ends is None and self._roles.is_settled:
            progress.ends = self._node.applier.everywhere("nothing")
        elif progress.ends and progress.ends.is_done and self._obeyed != progress.orders.serial:
            self._obeyed, progress.siblings_until = progress.orders.serial, now + SWITCHOVER_SIBLINGS_S
        self.mover.tick(now)
        self._whole_slots.tick(self._roles.stream, now)

    def on_call(self, caller: Caller, call: messages.Message) -> object:
        """See `Relay._on_call`."""
        match call:
            case messages.GetReport(wants_stamp):
                self.read_orders()
                self.tick(now := self._node.context.now)
                return self._report(now, wants_stamp=wants_stamp)
            case messages.GetBacklog() if self._node.backlog is not None:
                return self._node.backlog.answer(call.history, call.shard, call.start, call.end)
            case messages.GetServed():
                return self._whole_slots.answer()
            case messages.BeginMove() | messages.GetMoveSlice() | messages.ReportMove() | messages.SaveMove():
                return self.mover.answer(caller, call)
        raise ResponseError("PROTOCOL", f"unknown control call {call.CALL!r}")

    def _report(self, now: float, *, wants_stamp: bool) -> RelayReport:
        node, orders, heads = self._node, self._progress.orders, self._node.heads()
        lags, close = self._survey(orders, now)
        ends = self._progress.ends if self._obeyed == orders.serial else None
        needed, silence_ms = node.region.replicas_needed() or (0, 0)
        lacks_replicas = bool(silence_ms) and node.region.word(ReplicationWord.REPLICAS_GOOD) < needed
        return RelayReport(
            serial=self._obeyed,
            is_replica=not node.state.is_primary,
            epoch=node.state.epoch,
            is_syncing=node.state.is_syncing,
            needs_sync=node.needs_sync,
            is_following=self._roles.stream is not None and not node.state.is_syncing,
            link_error=shown(next((one.last_error for one in self._roles.links.values()), ""))[:500],
            disk_error=self._disk_watch.error(heads, now),
            lacks_memory=self._memory_watch.lacks_memory(heads, now),
            lacks_replicas=orders.role == "primary" and lacks_replicas,
            stamp=self._rank(is_wanted=wants_stamp),
            libraries=node.libraries.digest() or "",
            close=tuple(close),
            lags=tuple(lags),
            reached=tuple(one for one in orders.standbys if ends and self._has(one, ends.positions)),
            is_drained=ends is not None and orders.is_paused and self._is_drained(close, heads, now),
            whole_slots=self._text_of(self._whole_slots.report()),
        )

    def _survey(self, orders: Orders, now: float) -> tuple[list[tuple[str, int, int]], list[str]]:
        """`RelayReport.lags` and `RelayReport.close`."""
        nodes = (*orders.members, *orders.read_replicas) if orders.role == "primary" else ()
        members, lags, close = {replica_id_of(one): one for one in nodes}, [], []
        for row in sorted(self._followers.rows(now), key=lambda row: row["lag_bytes"]):
            if (member := members.get(row["replica"])) and row["connected"]:
                lags.append((member, row["lag_ms"], row["lag_bytes"]))
                # By time alone: under heavy writes, megabytes are a lag of milliseconds.
                if member in orders.members and not row["copying"] and row["lag_ms"] <= STANDBY_LAG_MS_MAX:
                    close.append(member)
            elif not member and not row["connected"]:
                # A node that restarts empty has a new id, and the table has few rows.
                self._node.acks.forget(row["replica"])
        return lags, close

    def _rank(self, *, is_wanted: bool) -> int:
        """`RelayReport.stamp`, from the workers' replies to the previous report's request."""
        if not is_wanted:
            self._stamp, self._stamps = -1, None
            self._roles.reload.forget_rank()
        elif self._stamps is None or self._stamps.is_done:
            self._stamp = 1 + self._stamps.stamp if self._stamps else -1
            self._stamps = self._node.applier.everywhere("nothing")
        # An empty node has 1. An unfinished sync that a promotion would delete has 0.
        if self._node.state.is_syncing and self._stamp >= 0:
            return self._roles.reload.rank(self._stamp)
        is_mixed = self._node.state.completeness is Completeness.MIXED
        return min(self._stamp, PARTIAL_STAMP) if is_mixed else self._stamp

    def _is_drained(self, close: list[str], heads: dict[int, int], now: float) -> bool:
        """Other close replicas get a moment, too: with every write they need no full sync afterwards."""
        progress, drain = self._progress, self._progress.drain
        awaited = *progress.orders.standbys, *(close if now < progress.siblings_until else ())
        if not all(self._has(one, heads) for one in awaited):
            return False
        if drain is None or (drain.is_done and any(reply.holds for reply in drain.replies.values())):
            drain = progress.drain = self._node.applier.everywhere("nothing")
        return drain.is_done

    def _has(self, node_id: str, ends: dict[int, int]) -> bool:
        follower = self._node.acks.followers.get(replica_id_of(node_id))
        return follower is not None and follower.has(ends)
