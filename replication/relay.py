"""The relay: everything that one instance has to do with others. Decides; `shmcache.server.relay` has the sockets.

A replica follows one upstream by a `Link`, a primary follows none, and active-active peers are primaries with a link to each other.
Every relay publishes its own logs, whatever its role, so replicas can be chained. Roles change in roles.py.
"""

import time
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Any, Final, Protocol

from shmcache._engine import RECORDS_VERSION, EngineError, unpack_acks
from shmcache.errors import ResponseError
from shmcache.limits import (
    CLUSTER_LINK_RETRY_MS,
    IDENTITY_SAVE_MS,
    LINK_RETRY_MS,
    PEERS_MAX,
    READY_PATIENCE_S,
    RELAY_IDLE_MS,
    REVIEW_MS,
)
from shmcache.protocol.shm.directory import DirectorySnapshot
from shmcache.protocol.shm.replication import INDIRECT, Fork, Identity, ReplicationRegion, Word, new_identity
from shmcache.protocol.shm.slots import slot_ranges

from .acks import Acknowledgements, Follower
from .backlog import Backlog
from .copying import Copies, CopyPool, Reply, Request
from .greeting import Welcome, fork_for, lost_writes
from .libraries import Libraries, Store
from .lineage import Lineage
from .lost import Loss, save_lost
from .receiving.applying import Applier, Batch
from .receiving.arrivals import Arrivals
from .receiving.fsyncs import Fsyncs
from .receiving.link import Link
from .roles import Roles, nothing
from .settings import RelayOptions
from .shipping import OwnLogs, Publisher
from .siblings import CatchUp, PartialSync
from .timeline import Timeline
from .wires import Wires

HISTORY_CHANGED: Final = "the replication history has changed: repeat the handshake"


class Host(Protocol):
    """What the relay needs of its process."""

    def wires(self, address: str) -> Wires: ...
    def ask(self, address: str, call: str, arguments: dict[str, Any], take: Callable[[Any], None]) -> None:
        """Ask the relay of an instance, by its router's address (`fencing.Ask`)."""

    def request(self, route: list[bytes], call: str, arguments: dict[str, Any]) -> None:
        """Ask a follower something, over the connection that it made."""

    def drop_wires(self) -> None:
        """Close every link's sockets."""


class Relay:
    """State and decisions of one instance's relay."""

    def __init__(
        self,
        snapshot: DirectorySnapshot,
        region: ReplicationRegion,
        logs: OwnLogs,
        publisher: Publisher,
        applier: Applier,
        host: Host,
        libraries: Store,
        settings: RelayOptions,
        pool: CopyPool,
        log: Any,
    ) -> None:
        self.snapshot, self.region, self.logs, self.publisher, self.applier = snapshot, region, logs, publisher, applier
        self._host, self._settings, self._log = host, settings, log
        identity = region.identity()
        assert identity is not None, "the region was taken"
        self.identity: Identity = identity
        self.acks = Acknowledgements(region, logs.shards, settings.replicas, settings.lag_bytes_max)
        self.links: dict[str, Link] = {}
        self.libraries = Libraries(libraries, lambda: self.identity.replica_id, log)
        self.lineage = Lineage(identity.replica_id, lambda: self.identity.upstream if self.identity.role == "replica" else "", host.ask)
        self.arrivals = Arrivals(region, self.heads)
        self.fsyncs = Fsyncs(snapshot.instance, self.heads)
        self.backlog = Backlog() if settings.in_cluster else None
        self.copies = Copies(logs, pool)
        self.roles = Roles(self, settings, host.ask, host.request, log)
        self._save_at = self._review_at = 0.0
        self.source: Link | None = None
        """Of a replica: the link that its data came by. It may be closed."""
        self.lost_writes = 0
        self.loss = Loss()
        self._ready: Callable[[str], None] | None = None
        """To be called until there are data."""
        self._say_by = 0.0
        self._timelines = [Timeline() for _ in range(logs.shards)]
        self._noted_heads: dict[int, int] = {}
        self.objection: Callable[[Welcome, bool], str] = lambda _welcome, _is_full_sync: ""
        """See `Link`. A cluster node's `Steering` sets it."""
        self.is_read_replica = False
        """The handshake says so, because the primary may not have read this node's record yet."""
        region.store(Word.FORWARD_WRITES, int(settings.forward_writes))
        self._note_needed(settings.min_replicas, settings.min_replicas_silence_ms)

    # --- identity -----------------------------------------------------------------------------------
    def update_identity(self, **changes: Any) -> None:
        """Note who this instance is now; in the region before anything follows from it."""
        self.identity = replace(self.identity, **changes)
        self.region.store_identity(self.identity)
        if (syncs := self.region.word(Word.FULL_SYNCS)) % 2 != self.identity.syncing:
            self.region.store(Word.FULL_SYNCS, syncs + 1)
        self.region.store(Word.EPOCH, self.identity.epoch)
        self.region.store(Word.IS_REPLICA, int(self.identity.role == "replica"))

    def begin(self, endpoints: tuple[str, str], ready: Callable[[str], None], refused: Callable[[str], None]) -> None:
        """Take up the role; `ready` is called when all workers have it, `refused` if the configured one is impossible.

        What `ready` is given says why a replica has no data yet, after a moment in which a small copy is over. Then it is called again when the data are there.
        """

        def done() -> None:
            self._ready, self._say_by = ready, time.monotonic() + READY_PATIENCE_S

        configured = self._settings.replica_of
        self.update_identity(relay_endpoint=endpoints[0], log_endpoint=endpoints[1])
        if self._settings.in_cluster:
            # The role comes from the agent's orders. Until then the workers keep theirs.
            self.update_identity(configured="", fence="")
            return done()
        if configured != self.identity.configured:
            before = self.identity
            self.update_identity(configured=configured, role="replica" if configured else "primary", upstream=configured)
            if configured:
                told = done

                def found(error: Exception | None) -> None:
                    if error is None:
                        return self.roles.tell_workers(told)
                    self.update_identity(configured=before.configured, role=before.role, upstream=before.upstream)
                    refused(str(error))

                self.lineage.look_into(configured, found)
                done = nothing
        elif configured and self.identity.role == "primary":
            self._log.warning("ignoring --replica-of: this instance was promoted and stays the primary", replica_of=configured, epoch=self.identity.epoch)
        if self.identity.role == "primary" and self.identity.syncing and not self._settings.peers:
            # An earlier release allowed that start. The keeper saves nothing while the sync counts as running.
            self.region.store(Word.STALE_MARKS, 1)
            self.update_identity(syncing=False)
        if self.identity.role == "replica":
            self.follow(self.identity.upstream)
        elif self.identity.followed and not self._settings.peers:
            # A former replica that takes writes cannot resume from its old positions.
            self.update_identity(followed={})
        for address in self._settings.peers[:PEERS_MAX]:
            self._add_link(address, merge=True)
        self.roles.start_fencing()
        self.roles.tell_workers(done)

    @property
    def lacks_data(self) -> str:
        """Why a replica has never had all data of whom it follows, nor any of its own; empty if it has, and for a primary."""
        identity = self.identity
        if identity.role != "replica" or identity.followed or (not identity.syncing and any(self.logs.keys())):
            return ""
        link = self.links.get(identity.upstream)
        if link is not None and link.last_error:
            return link.last_error
        return f"a full sync from {identity.upstream} is in progress" if identity.syncing else f"{identity.upstream} has not answered yet"

    def _say_ready(self, now: float) -> None:
        ready = self._ready
        if ready is None:
            return
        reason = self.lacks_data
        if not reason:
            self._ready = None
            ready("")
        elif now >= self._say_by or (self._say_by < inf and any(link.copies_much for link in self.links.values())):
            self._say_by = inf
            ready(reason)

    def _note_needed(self, replicas: int, silence_ms: int) -> None:
        self.acks.silence_ms_max = silence_ms
        self.region.store(Word.REPLICAS_SILENCE_MS, silence_ms)
        self.region.store(Word.REPLICAS_NEEDED, replicas + 1)

    def need_replicas(self, replicas: int, silence_ms: int, done: Callable[[], None]) -> None:
        """Have writes refused while fewer replicas are good, which no good one is after such a silence. `done` is called when all workers know it."""
        self._note_needed(replicas, silence_ms)
        self.acks.review(self.heads(), time.monotonic())
        self.roles.tell_workers(done)

    # --- links --------------------------------------------------------------------------------------
    def _add_link(self, address: str, *, merge: bool) -> Link:
        hello = {"name": self.snapshot.instance, "router": self._settings.announce, "node": self._settings.node}
        # A peer may have another value than the one that a string changed from, of a time when only one of them took writes.
        hello["log"] = 1 if merge else RECORDS_VERSION
        link = Link(
            address,
            self._host.wires(address),
            self.applier,
            lambda: self.identity,
            lambda name, fields: self._on_link(link, name, fields),
            hello | {"read_replica": self.is_read_replica},
            self.heads,
            lineage=self.lineage,
            merge=merge,
            objection=lambda *upstream: self.objection(*upstream),
            backlog=self.backlog,
            retry_ms=CLUSTER_LINK_RETRY_MS if self._settings.in_cluster else LINK_RETRY_MS,
            links=len(self._settings.peers) if merge else 1,
        )
        self.links[address] = link
        return link

    def heads(self) -> dict[int, int]:
        """The ends of the own logs."""
        return self.publisher.log_ends()

    def followers(self, now: float) -> list[dict[str, Any]]:
        """One row per follower, with what it lacks."""
        rows = self.acks.table(self._note_logs(now), now, lambda shard, position: self._timelines[shard].behind(position, now))
        syncing = {follower.replica_id: self._sync_permille(follower) for follower in self.acks.followers.values() if follower.syncing}
        copying = syncing.keys() | self.copies.unfinished()
        return [row | {"copying": row["replica"] in copying, "sync_permille": syncing.get(row["replica"])} for row in rows]

    def _sync_permille(self, follower: Follower) -> int:
        """Over the shards whose log it does not follow yet."""
        waiting = set(range(self.logs.shards)) - follower.positions.keys()
        begun = sum(self.copies.permille(follower.replica_id, shard) for shard in follower.syncing)
        return begun // len(follower.syncing | waiting)

    def _note_logs(self, now: float) -> dict[int, int]:
        """Add the ends of the logs to their timelines, and return them."""
        heads = self.heads()
        if heads != self._noted_heads:
            self._noted_heads, seqs = heads, self.publisher.log_seqs()
            for shard, end in heads.items():
                self._timelines[shard].note(end, seqs[shard], now)
        return heads

    def follow(self, address: str, done: Callable[[], None] = nothing) -> None:
        """Connect once every worker is a replica and has applied what it was given. Only then do the positions describe the data."""
        self.drop_links()
        link = self._add_link(address, merge=False)
        link.is_held = True
        if self.region.word(Word.STALE_MARKS):
            self.update_identity(syncing=True)

        def told() -> None:
            link.is_held = False
            done()

        self.roles.tell_workers(told)

    def drop_links(self) -> None:
        for link in self.links.values():
            link.close()
        self.links.clear()
        self._host.drop_wires()

    def _on_link(self, link: Link, name: str, fields: dict[str, Any]) -> None:
        if self.links.get(link.address) is not link:
            # Given up, but a worker still had something of it.
            return
        match name:
            case "circle":
                self.roles.on_circle(link.address)
            case "greeting":
                self.save()
            case "welcome":
                self.roles.on_welcome()
                welcome = fields["welcome"]
                self._log.info(
                    "following", upstream=link.address, upstream_name=welcome.instance, epoch=welcome.epoch, copying=fields["copying"]
                )
                if not link.merge:
                    self.source = link
                    self.arrivals.follow(link)
                    if welcome.fork is not None and not self._follows(welcome.history):
                        self._count_lost(link, welcome.fork)
                    followed = link.followed()
                    if followed is not None:
                        # Before anything is applied: from then on the own logs go on past the fork.
                        self.update_identity(followed={link.address: followed})
                    if welcome.epoch != self.identity.epoch:
                        self.update_identity(epoch=welcome.epoch)
                        self.roles.tell_workers()
            case "missed":
                self._apply_missed(fields["catch_up"], fields["done"])
            case "copy" if not link.merge:
                if fields.get("slots"):
                    self._log.info("partial sync started", upstream=link.address, **fields)
                else:
                    self._log.info("full sync started", upstream=link.address, shards=fields["shards"], reason=fields.get("reason", "handshake"))
                # Whoever follows this instance must not take this in-between for a state of anything.
                self.update_identity(syncing=True, followed={}, history=new_identity().history, fork=None)
            case "copied":
                self._log.info("full sync of a shard finished", upstream=link.address, **fields)
                if not link.is_copying:
                    self._copied(link)
            case "current":
                self.fsyncs.wake()
                if not link.merge:
                    self.arrivals.advance(link, fields["shards"])
            case "heartbeat" if not link.merge:
                self.arrivals.note_age(link)
            case "refused" | "down":
                if not link.merge:
                    self.arrivals.forget()
                self._log.warning(f"link {name}", upstream=link.address, **fields)
            case _:
                pass

    def _apply_missed(self, catch_up: CatchUp, done: Callable[[], None]) -> None:
        """Apply a sibling's backlog. Meanwhile the stored positions are only a lower bound, in case this process is killed."""
        address = next(address for address in self.identity.followed if address != INDIRECT)
        meanwhile = {address: replace(self.identity.followed[address], exact=False)}
        self.source = None
        self.update_identity(followed=meanwhile)
        applied: list[Batch] = []

        def finished() -> None:
            if len(applied) == len(catch_up.records) and self.identity.followed is meanwhile:
                self.update_identity(followed={address: catch_up.after})
                self._log.info("caught up from the new primary's backlog", bytes=catch_up.size)
            done()

        try:
            for records in catch_up.records:
                self.applier.records(records, Batch(applied.append))
        except EngineError as error:
            self._log.error("the new primary's backlog is corrupt", reason=str(error))
        self.applier.everywhere("nothing", {}, finished)

    def _copied(self, link: Link) -> None:
        followed = link.followed()
        assert followed is not None
        if link.merge:
            self.update_identity(followed=self.identity.followed | {link.address: followed})
            return
        self.region.store(Word.STALE_MARKS, 0)
        # What the own logs hold no longer leads from their beginning to these data: another lineage.
        self.update_identity(syncing=False, followed={link.address: followed}, history=new_identity().history, fork=None)

    def _follows(self, history: int) -> bool:
        """Whether it has had data of that history already: then what its own logs hold behind the fork is not its own."""
        return any(followed.history == history for followed in self.identity.followed.values())

    def _count_lost(self, link: Link, fork: Fork) -> None:
        """This instance was the primary before: what its successor never got is given up now, not in silence."""
        lost = lost_writes(fork, self.identity, self.heads())
        if not lost:
            return
        count, missed_bytes, path = save_lost(self.logs, lost, self._settings.lost_writes_folder, self.snapshot.instance)
        self.lost_writes += count
        self.loss = Loss(time.time_ns() // 1_000_000, count, missed_bytes > 0, str(path or ""))
        self._log.warning(
            "writes that were never replicated are dropped",
            upstream=link.address, records=count, beyond_ring_bytes=missed_bytes, saved_to=str(path) if path else "",
        )  # fmt: skip

    # --- what others ask ----------------------------------------------------------------------------
    def hello(self, route: list[bytes], arguments: dict[str, Any], now: float) -> dict[str, Any]:
        """Answer to a follower that connects. Raises ResponseError."""
        if not arguments["merge"] and int(arguments["epoch"]) > self.identity.epoch:
            self._log.error("a replica has seen a newer primary than this instance", epoch=arguments["epoch"])
            raise ResponseError("FENCED", f"a newer primary exists, with epoch {arguments['epoch']}; this instance has epoch {self.identity.epoch}")
        log, is_read_replica = int(arguments.get("log", 1)), bool(arguments.get("read_replica"))
        if not self.acks.hello(arguments["replica"], arguments["name"], arguments["router"], route, now, log, is_read_replica=is_read_replica):
            raise ResponseError("LIMIT", "the maximum number of replicas is reached")
        self.logs.whole = any(follower.log < RECORDS_VERSION for follower in self.acks.followers.values())
        # A replica that repeats the handshake begins its copies again.
        self.copies.forget(arguments["replica"])
        fork = self.identity.fork
        self.publisher.attend(True)
        self.applier.everywhere("nothing", {}, lambda: None, lambda told: self.publisher.tell(told["shard"], told["position"], told["stamp"]))
        ends, oldest = self.publisher.log_ends(), self.publisher.oldest()
        return {
            "instance": self.snapshot.instance,
            "replica_id": self.identity.replica_id,
            "history": self.identity.history,
            "epoch": self.identity.epoch,
            "role": self.identity.role,
            "syncing": self.identity.syncing,
            "shards": self.logs.shards,
            "slots": slot_ranges(self.logs.snapshot.slots),
            "heads": {str(k): v for k, v in ends.items()},
            "oldest": {str(k): v for k, v in oldest.items()},
            "entries": self.logs.entries(),
            "fork": fork_for(fork, arguments),
            "router": self._settings.announce,
            "node": self._settings.node,
            "backlog": self.backlog is not None,
            "coordinates": all(record.reaches and record.sweeps for record in self.snapshot.shards),
        }

    def acknowledged(self, route: list[bytes], data: bytes, now: float) -> list[int]:
        """A follower says what it has applied; returns the own shards in which that is news. Raises ResponseError."""
        if (acks := unpack_acks(data)) is None:
            # Damaged: it will say so again.
            return []
        follower = self.acks.followers.get(acks[0])
        if follower is None:
            # This relay is a new process: who follows its logs has not noticed, and would never count.
            raise ResponseError("STRANGER", "unknown replica: repeat the handshake")
        # Its connection may be another one than that of its greeting.
        follower.route = route
        return self.acks.ack(follower, acks[1], now)

    def fetch(self, shard: int, position: int, most: int, start: int | None = None) -> dict[str, Any]:
        return self.publisher.fetches.fetch(shard, position, most, start, self.identity.history, self.identity.epoch)

    def slice(self, replica: str, shard: int, token: int, request: Request, reply: Reply, flushes: bool, partial: PartialSync | None) -> None:
        """A slice of a full sync (`Copies.request`). Raises ResponseError."""
        history = self.identity.history

        def answered(result: Any) -> None:
            # This instance may have begun a full sync of its own while a thread read the slice.
            reply(result if history == self.identity.history else ResponseError("STRANGER", HISTORY_CHANGED))

        is_new = self.copies.request(replica, shard, token, request, answered, flushes=flushes, partial=partial)
        if is_new and replica in self.acks.followers:
            self.acks.followers[replica].syncing.add(shard)

    def _is_awaited(self, now: float) -> bool:
        """Whether a follower applies what is published: one that copies all shards does not."""
        copying = Counter(self.copies.unfinished())
        followers = self.acks.followers.values()
        return any(copying[follower.replica_id] < self.logs.shards for follower in followers if follower.is_connected(now))

    # --- time ---------------------------------------------------------------------------------------
    def idle_ms(self, now: float) -> float:
        """For how long only a message needs `tick`. Not positive while records are applied or the role changes."""
        if not self.applier.idle or self.roles.needs_ticks or self._ready:
            return 0.0
        return min(((link.idle_until - now) * 1000 for link in self.links.values()), default=RELAY_IDLE_MS)

    def tick(self, now: float) -> None:
        """What is due. To be called after anything that came: a link may lack something then."""
        for link in list(self.links.values()):
            if now >= link.calm_until:
                link.tick(now)
            if link.follows_replica:
                self.arrivals.tick(link, now)
        if now >= self.fsyncs.due_at:
            self.fsyncs.step(self.links.values(), now)
        if now >= self._review_at:
            self._review_at = now + REVIEW_MS / 1000
            self._review(now)

    def _review(self, now: float) -> None:
        self.libraries.tick(self.links.values(), now)
        self.roles.tick(now)
        self._say_ready(now)
        self.publisher.fetches.review(now)
        self.acks.review(self._note_logs(now) if self.acks.followers else {}, now)
        self.publisher.attend(self.acks.anyone(now), awaited=self._is_awaited(now))
        self.copies.review(now)
        if now >= self._save_at:
            self._save_at = now + IDENTITY_SAVE_MS / 1000
            self.save()

    def save(self) -> None:
        """Note how far the links have come."""
        for link in self.links.values():
            if not link.merge:
                self.arrivals.note_age(link)
        known = self.identity.followed
        if self.source is None:
            known = known | {link.address: followed for link in self.links.values() if (followed := link.followed()) is not None}
        elif (followed := self.source.followed()) is not None:
            known = {self.source.address: followed} | ({INDIRECT: self.source.indirect} if self.source.indirect else {})
        if known != self.identity.followed:
            self.update_identity(followed=known)

    def stop(self) -> None:
        """The process ends. With the links closed, the positions are exact unless a worker is still applying records."""
        for link in self.links.values():
            link.close()
        self.save()
