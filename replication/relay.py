"""The relay's core: `step(event, now) -> effects` (docs/internals/replication.md).

It reads this instance's shared memory, and stores acknowledged positions and stamps there. The clock, sockets
and threads are in `shmcache.server.relay`. Invariants, with lost or late messages, and any kill:

1. A step stores the identity before its other effects, so no sync changes the data before it is stored.
2. Stored and acknowledged positions are never ahead of the data.
3. A link connects only after every worker is a replica, and has applied what it was given.
4. A malformed or refused call changes no state.
"""

from math import inf
from typing import assert_never

from shmcache._engine import EngineError
from shmcache.errors import ConfigError, ResponseError, ShmcacheError
from shmcache.limits import (
    IDENTITY_SAVE_MS,
    MOVE_TAIL_MS,
    PACING_POLL_MS,
    PEER_WAIT_S,
    READY_PATIENCE_S,
    RELAY_IDLE_MS,
    REVIEW_MS,
)
from shmcache.protocol.shm.replication import Word

from . import events, messages
from .cluster_node.steering import Steering
from .effects import Answer, Caller, Effect, Notify, Peer, Ready, SaveLost, Store
from .followers import Followers
from .lineage import Lineage
from .node import Node
from .receiving.jobs import ApplyFailed
from .receiving.link import Link
from .receiving.stream import Stream
from .restarts import Restarts
from .roles import Roles
from .slot_moves.move_durability import Disk


class Relay:
    def __init__(self, node: Node, disk: Disk) -> None:
        self.node, self._context, self._state = node, node.context, node.state
        self.roles, self.followers = Roles(node, disk), Followers(node)
        self.restarts = Restarts(node)
        cluster = node.logs.cluster
        self.steering = Steering(node, self.roles, self.followers, cluster, disk) if cluster else None
        self._lineage = Lineage(node)
        self._stream: Stream | None = None
        """Of a replica, as of the last tick."""
        self._stored: Store | None = None
        self._has_news = False
        """Since the last tick, an event has concerned more than records and their acknowledgements."""
        self.due_at = self._review_at = self._save_at = 0.0
        self._ready_by: float | None = None
        """When a replica reports that it lacks its data. None once it has them."""
        node.region.store(Word.FORWARD_WRITES, int(node.settings.forward_writes))

    def step(self, event: events.Event, now: float) -> list[Effect]:
        """The first four events are the path of a write. In a steady state they need no tick."""
        self._context.now, pending = now, self._context.effects
        due_at = now if self.node.memory.move_orders.step else self._review_at
        if type(event) is events.Written:
            publisher = self.node.publisher
            publisher.ring()
            publisher.step(self._state.history, self._state.epoch, now)
            due_at = min(due_at, publisher.due_at)
        elif type(event) is events.Published:
            link = self._link(event.peer)
            due_at = due_at if link and link.on_frame(event.message) else now
        elif type(event) is events.WorkerReplied:
            due_at = self._on_worker(event.shard, event.message, now)
        elif type(event) is events.Acknowledged:
            self.followers.acknowledged(event.route, event.data, now)
        elif type(event) is events.Tick:
            self._tick(event, now)
            due_at = self.due_at = self._next_tick(now)
        else:
            self._has_news, due_at = True, now
            self._on_control(event)
            self._store_identity()
        if due_at < self.due_at:
            self.due_at = due_at
        effects = pending.copy()
        pending.clear()
        return effects

    @property
    def lacks_data(self) -> str:
        """Why a replica has neither its upstream's data nor any of its own; otherwise empty."""
        state = self._state
        if self.node.peers.is_catching_up:
            return "it is catching up with its peers"
        if state.is_primary or state.followed or (not state.is_syncing and any(self.node.logs.keys())):
            return ""
        if (link := self.roles.links.get(state.upstream)) and link.last_error:
            return link.last_error
        text = "a full sync from {} is in progress" if state.is_syncing else "{} has not answered yet"
        return text.format(state.upstream)

    def _store_identity(self) -> None:
        state = self._state
        store = Store(
            state.identity(),
            state.completeness,
            state.ancestry,
            state.upstream_history,
            state.contained_history,
        )
        if store != self._stored:
            self._stored, effects = store, self._context.effects
            # Only the former identity shows which writes were lost, so those are saved first.
            effects.insert(int(bool(effects) and isinstance(effects[0], SaveLost)), store)
        is_down = not state.is_primary and (state.is_syncing or self.roles.stream is None)
        self.node.region.store(Word.LINK_DOWN, is_down)
        self.node.role_file.update()

    def _link(self, peer: Peer) -> Link | None:
        link = self.roles.links.get(peer.address)
        return link if link is not None and link.remote.peer == peer else None

    # --- time ---------------------------------------------------------------------------------------
    def _tick(self, tick: events.Tick, now: float) -> None:
        node, steering, publisher = self.node, self.steering, self.node.publisher
        self._context.unix_lead_s = tick.unix_s - now
        has_orders = steering is not None and steering.read_orders()
        has_news, self._has_news = self._has_news or has_orders or now >= self._review_at, False
        for link in self.roles.links.values():
            link.tick(now, has_news)
        if has_news:
            self._advance(now)
        if steering is not None and (has_news or node.applier.is_held or node.memory.move_orders.step):
            steering.tick(now)
        if node.applier.paced:
            node.applier.resume_paced()
        if now >= publisher.due_at:
            publisher.step(self._state.history, self._state.epoch, now, tick.lease_age_us)
        if has_news:
            self._store_identity()

    def _next_tick(self, now: float) -> float:
        node, due_at = self.node, self._review_at
        streams = [link.stream for link in self.roles.links.values()]
        if node.applier.paced:
            due_at = now + PACING_POLL_MS / 1000
        elif self.steering is not None:
            due_at = now + MOVE_TAIL_MS / 1000 if self.steering.mover.is_importing else due_at
        elif node.applier.idle and self.roles.is_idle and self._ready_by is None:
            idle = [stream.idle_until if stream else 0.0 for stream in streams]
            due_at = max(due_at, min(idle, default=now + RELAY_IDLE_MS / 1000))
        return min(due_at, node.publisher.due_at, *(stream.fsyncs.due_at for stream in streams if stream))

    def _advance(self, now: float) -> None:
        node, stream = self.node, self.roles.stream
        self._stream = stream
        node.pool.advance(self._state.history)
        self._report_readiness(now)
        self.roles.tick(now)
        node.peers.tick(now)
        self._lineage.tick()
        self.restarts.tick([link.stream for link in self.roles.links.values() if link.stream], now)
        if now >= self._review_at:
            self._review_at = now + REVIEW_MS / 1000
            self.followers.review(now)
        if now >= self._save_at:
            self._save_at = now + IDENTITY_SAVE_MS / 1000
            self._state.note_positions()

    def _report_readiness(self, now: float) -> None:
        """A replica waits a moment for its data, unless its sync needs more than one slice of a shard."""
        if self._ready_by is None or not (self.steering or self.roles.is_settled):
            return
        reason, stream = self.lacks_data, self.roles.stream
        is_long = self._ready_by < inf and stream is not None and stream.sync.is_long
        # A peer that reaches no other one serves after its wait.
        wait_s = PEER_WAIT_S if self.node.peers.is_catching_up else 0
        if not reason or is_long or now >= self._ready_by + wait_s:
            self._ready_by = inf if reason else None
            self._context.emit(Ready(reason))

    # --- events -------------------------------------------------------------------------------------
    def _on_worker(self, shard: int, message: list[bytes], now: float) -> float:
        """Returns when a tick is due."""
        try:
            reply = self.node.applier.answer(shard, message)
        except ApplyFailed as failure:
            self._context.log.error("records cannot be applied", shard=shard, reason=failure.reason)
            self.node.applier.forget()
            for link in self.roles.links.values():
                link.fail(f"shard {shard} cannot apply records: {failure.reason}")
            if failure.code == "GAP":
                # The same records would fail again, so the next handshake begins a full sync.
                self._state.forget_positions()
            return now
        if reply is not None:
            self._has_news = True
            if reply.stamp:
                self.node.publisher.tell(shard, reply.position, reply.stamp)
        elif (stream := self._stream) is not None and stream.is_steady:
            stream.confirm(now)
            return stream.fsyncs.due_at
        return now

    def _on_control(self, event: events.ControlEvent) -> None:
        match event:
            case events.Called(caller, call):
                try:
                    result = self._on_call(caller, call)
                except (ShmcacheError, EngineError) as error:
                    result = error
                if result is not None:
                    self._context.emit(Answer(caller, result))
            case events.Replied() | events.Corrupted() | events.Unreachable():
                if link := self._link(event.peer):
                    link.on_event(event)
                elif self.steering is not None:
                    self.steering.mover.on_event(event)
            case events.Completed(future, outcome):
                future.resolve(outcome)
            case events.Notified(peer, call):
                if link := self._link(peer):
                    self._on_notice(link, call)
            case events.WorkersChanged(snapshot):
                self.node.applier.update(snapshot)
            case events.WorkerConnected(shard):
                self.node.applier.resend(shard)
            case events.Started():
                self._state.endpoints, self._ready_by = event, self._context.now + READY_PATIENCE_S
                self.roles.start()
            case events.Restarting():
                self.restarts.on_restart(event)
            case events.Stopping(is_drained):
                # With the links closed, the positions are exact once the workers have answered.
                self.roles.close_links()
                self._state.note_positions()
                self.node.peers.save()
                self.node.role_file.update(is_last=True)
                for follower in self.node.acks.followers.values() if self.steering and not is_drained else ():
                    # Otherwise it notices the next relay only when that refuses an acknowledgement.
                    self._context.emit(Notify(follower.route, messages.Goodbye()))
            case _:
                assert_never(event)

    def _on_notice(self, link: Link, call: messages.Message) -> None:
        if isinstance(call, messages.Goodbye) and self.steering:
            link.fail(f"the relay of {link.remote.address} is stopping")
        elif isinstance(call, messages.Promote) and not self.steering:
            self.roles.on_handover(call)

    def _on_call(self, caller: Caller, call: messages.Message) -> object:
        """The result, or None if the call is answered elsewhere. Raises ShmcacheError, EngineError."""
        node, roles, state = self.node, self.roles, self._state
        match call:
            case messages.Fetch(shard=shard) | messages.GetSlice(shard=shard) if shard >= node.logs.shards:
                raise ResponseError("PROTOCOL", f"there is no shard {shard}")
            case messages.Hello():
                for link in roles.links.values() if call.merge and state.merges else ():
                    link.retry_if_from(call.node)
                return self.followers.welcome(caller.route, call)
            case messages.Fetch(shard, position, most, start):
                return node.publisher.fetches.fetch(shard, position, most, start, state.history, state.epoch)
            case messages.GetSyncSlice():
                self.followers.request_slice(caller, call)
            case messages.GetArrivals():
                return node.arrivals.answer(node.heads(), state.history)
            case messages.GetLineage():
                upstream = roles.check.address if roles.check else state.upstream
                self._lineage.answer(caller, call, upstream, state.epoch)
            case messages.NeedReplicas(replicas, silence_ms):
                roles.admit()
                self.followers.require(replicas, silence_ms)
                node.tell_workers()
                roles.reply_when_told(caller)
            case messages.Forget(replica):
                if not node.acks.forget(replica):
                    raise ConfigError(f"no replica {replica!r} is known")
                self._context.emit(Answer(caller))
            case messages.Detach(replica, instance):
                node.acks.forget(replica)
                node.splits.add(instance, "replica")
                return {}
            case messages.Absence():
                return self.restarts.on_absence(caller, call)
            case _ if self.steering is not None:
                return self.steering.on_call(caller, call)
            case messages.Replicate(primary):
                roles.demote(caller, primary)
            case messages.Promote():
                roles.admit()
                roles.promote(caller, messages.Promote(call.needs_complete, detaches=call.detaches))
            case messages.SwitchTo(to):
                roles.switchovers.begin(caller, to)
            case messages.Confirm():
                return roles.switchovers.on_confirm(call)
            case messages.Promoted():
                roles.on_promoted(call)
            case messages.Announce():
                return roles.announcer.on_announce(call)
            case _:
                raise ResponseError("PROTOCOL", f"unknown control call {call.CALL!r}")
        return None
