"""The relay of a cluster node: it takes its role from the agent's orders (docs/internals/cluster.md)."""

import time
from collections.abc import Callable
from functools import lru_cache, partial
from math import inf
from typing import Any

from shmcache.limits import STANDBY_LAG_MS_MAX, SWITCHOVER_SIBLINGS_S
from shmcache.protocol.shm.cluster import ClusterRegion, Memory, Word
from shmcache.protocol.shm.replication import Word as ReplicationWord
from shmcache.protocol.shown import shown
from shmcache.protocol.wire.membership import Orders, RelayReport, name_of, replica_id_of
from shmcache.protocol.wire.slot_owners import text_of

from ..greeting import Welcome
from ..relay import Relay
from ..slot_moves.moving import MoveHost, Mover
from ..wires import Request
from .disk_watch import DiskWatch
from .library_acks import LibraryAcks
from .memory_watch import MemoryWatch
from .whole_slots import WholeSlots


class Steering:
    """Orders are in the cluster region, so a restarted relay finds them, and repeating them is harmless."""

    def __init__(self, relay: Relay, region: ClusterRegion, request: Request, moves: MoveHost) -> None:
        self._relay, self._region = relay, region
        self._body, self._latest = -1, Memory()
        self.mover = Mover(relay, self._memory, moves)
        self.whole_slots = WholeSlots(relay, region)
        self.library_acks = LibraryAcks(relay.libraries, relay.acks, relay.region, request)
        self._disk = DiskWatch(relay.snapshot.instance)
        self._memory_watch = MemoryWatch(relay.snapshot.instance)
        self._orders = Orders(serial=-1)
        self._obeyed = -1
        """The serial of the orders that all workers have."""
        self._ends: dict[int, int] = {}
        """Where the logs ended then. Later writes wait for the standbys of these orders."""
        self._siblings_until = inf
        self._holds_replies = True
        self._stamp = -1
        self._is_asking = False
        self._needs_sync = False
        """The link waits with a full sync, because this node is the standby."""
        self._whole_slots_text = lru_cache(maxsize=1)(text_of)
        relay.objection = self._objection
        relay.is_read_replica = self._memory().node.is_read_replica
        relay.publisher.age_us = region.lease_age_us

    def _memory(self) -> Memory:
        if (body := self._region.word(Word.BODY)) != self._body:
            self._body, self._latest = body, self._region.memory()
        return self._latest

    def follow(self) -> None:
        """Act on new orders, and go on with a slot move."""
        memory, now = self._memory(), time.monotonic()
        if self._orders.role == "primary":
            self.library_acks.announce(now)
        if memory.orders.serial != self._orders.serial:
            self._obey(memory.orders)
        self.mover.tick(now)
        self.whole_slots.tick(memory, now)

    def _obey(self, orders: Orders) -> None:
        relay, before, self._orders = self._relay, self._orders, orders
        self._siblings_until, self._holds_replies = inf, True
        standbys = [replica_id_of(one) for one in orders.standbys]
        self.library_acks.require(standbys, is_new_epoch=before.epoch != orders.epoch)
        relay.acks.require(standbys, len(orders.members))
        done = partial(self._ask_workers, partial(self._note_obeyed, orders.serial))
        if orders.role == "primary":
            self._needs_sync = False
            relay.roles.lead(orders.epoch, orders.stamp, done, is_paused=orders.is_paused)
        elif not orders.role:
            relay.roles.stand_aside(done)
        else:
            is_other = (before.primary, before.epoch) != (orders.primary, orders.epoch)
            relay.roles.paused = False
            relay.roles.lower_epoch(orders.epoch)
            relay.roles.replicate(orders.upstream, done, reconnect=is_other or self._needs_sync)

    def _ask_workers(self, take: Callable[[list[dict[str, Any]]], None]) -> None:
        answers: list[dict[str, Any]] = []
        self._relay.applier.everywhere("nothing", {}, lambda: take(answers), answers.append)

    def _note_obeyed(self, serial: int, answers: list[dict[str, Any]]) -> None:
        if serial == self._orders.serial:
            self._obeyed, self._ends = serial, {one["shard"]: one["position"] for one in answers}
            self._siblings_until = time.monotonic() + SWITCHOVER_SIBLINGS_S

    def _objection(self, welcome: Welcome, is_full_sync: bool) -> str:
        """Why the link must not follow this upstream now; empty if it may."""
        orders = self._orders
        if welcome.replica_id != replica_id_of(orders.primary):
            return f"node {name_of(orders.primary)} has lost the data that it had as the primary"
        if (welcome.role, welcome.epoch) != ("primary", orders.epoch):
            return f"node {name_of(orders.primary)} is not the primary of epoch {orders.epoch} yet"
        if is_full_sync and orders.is_standby:
            self._needs_sync = True
            return "the standby needs a full sync, and waits until it is replaced"
        self._needs_sync = False
        return ""

    def report(self, *, wants_stamp: bool) -> RelayReport:
        self.follow()
        relay, orders, now = self._relay, self._orders, time.monotonic()
        members = {replica_id_of(one): one for one in (*orders.members, *orders.read_replicas)}
        rows = relay.followers(now)
        for row in rows:
            # A node that restarts empty has a new id, and the table has few rows. A former primary's
            # replicas follow its successor.
            if not row["connected"] and (row["replica"] not in members or orders.role != "primary"):
                relay.acks.forget(row["replica"])
        rows = sorted(rows if orders.role == "primary" else (), key=lambda row: row["lag_bytes"])
        close = [members[row["replica"]] for row in rows if row["replica"] in members and _is_close(row)]
        close = [one for one in close if one in orders.members]
        connected = [row for row in rows if row["replica"] in members and row["connected"]]
        is_obeyed = self._obeyed == orders.serial
        is_caught_up = is_obeyed and orders.is_paused and self._is_caught_up(close, now)
        is_drained = is_caught_up and not self._holds_replies
        if not wants_stamp:
            self._stamp = -1
        if not self._is_asking and (wants_stamp or (is_caught_up and self._holds_replies)):
            self._is_asking = True
            self._ask_workers(partial(self._note_answers, orders.serial, is_caught_up, wants_stamp))
        heads = relay.heads()
        return RelayReport(
            serial=self._obeyed,
            is_replica=relay.identity.role == "replica",
            epoch=relay.identity.epoch,
            is_syncing=relay.identity.syncing,
            needs_sync=self._needs_sync,
            link_error=shown(next((one.last_error for one in relay.links.values()), ""))[:500],
            disk_error=self._disk.error(heads, now),
            lacks_memory=self._memory_watch.lacks_memory(heads, now),
            lacks_replicas=orders.role == "primary" and self._lacks_replicas(),
            stamp=self._stamp,
            libraries=relay.libraries.digest() or "",
            close=tuple(close),
            lags=tuple((members[row["replica"]], row["lag_ms"], row["lag_bytes"]) for row in connected),
            reached=tuple(one for one in orders.standbys if is_obeyed and self._has(one, self._ends)),
            is_drained=is_drained,
            whole_slots=self._whole_slots_text(self.whole_slots.report()),
            lost_writes=relay.lost_writes,
            loss_ms=relay.loss.at_ms,
            loss_writes=relay.loss.writes,
            loss_is_partial=relay.loss.is_partial,
            loss_file=shown(relay.loss.file),
        )

    def _lacks_replicas(self) -> bool:
        needed, silence_ms = self._relay.region.replicas_needed() or (0, 0)
        return bool(silence_ms) and self._relay.region.word(ReplicationWord.REPLICAS_GOOD) < needed

    def _note_answers(
        self, serial: int, is_caught_up: bool, wants_stamp: bool, answers: list[dict[str, Any]]
    ) -> None:
        self._is_asking = False
        if is_caught_up and serial == self._orders.serial:
            self._holds_replies = any(one["holds"] for one in answers)
        if wants_stamp:
            # An interrupted full sync is worth less than no data: a promotion empties it.
            self._stamp = 0 if self._relay.identity.syncing else 1 + max(one["stamp"] for one in answers)
            if self._relay.region.word(ReplicationWord.STALE_MARKS):
                # A part of the data ranks above an empty node, and below every complete copy.
                self._stamp = min(self._stamp, 2)

    def _is_caught_up(self, close: list[str], now: float) -> bool:
        """Other close replicas get a moment, too: with every write they need no full sync afterwards."""
        awaited, heads = (
            [*self._orders.standbys, *(close if now < self._siblings_until else ())],
            self._relay.heads(),
        )
        return all(self._has(one, heads) for one in awaited)

    def _has(self, node_id: str, ends: dict[int, int]) -> bool:
        follower = self._relay.acks.followers.get(replica_id_of(node_id))
        if follower is None or not self.library_acks.is_current(follower.replica_id):
            return False
        return all(follower.positions.get(n, 0) >= end for n, end in ends.items())


def _is_close(row: dict[str, Any]) -> bool:
    """By time alone: under heavy writes, megabytes are a lag of milliseconds."""
    return bool(row["connected"] and not row["copying"] and row["lag_ms"] <= STANDBY_LAG_MS_MAX)
