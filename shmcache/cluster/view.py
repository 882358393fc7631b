"""What one node knows of its set, and how each event changes that. No I/O, clock or randomness.

Times are microseconds of the node's own clock. `roles.decide` acts on a view.
"""

import json
from dataclasses import dataclass, field, replace

from ..limits import REPLICAS_STOP_SILENCE_MS_MAX
from ..protocol.shm.cluster import Memory
from ..protocol.wire.membership import (
    NodeRecord,
    RelayReport,
    Report,
    SetState,
    canonical,
    name_of,
    replica_id_of,
)
from ..protocol.wire.slot_owners import SlotOwners
from .copies import election_stamp
from .timing import Timing


@dataclass(slots=True)
class Peer:
    """Another node of the set."""

    report: Report = field(default_factory=Report)
    heard_us: int = 0
    renewed_us: int = 0
    """When the latest renewal of this epoch was sent that it answered with a promise."""
    steady_since_us: int = 0


@dataclass(frozen=True, slots=True)
class Handover:
    """A planned failover."""

    target: str
    """A node's id; empty: the standby."""
    until_us: int


@dataclass(slots=True)
class View:
    memory: Memory
    """Stored before any action that depends on it, as is `promise_us`."""
    promise_us: int
    failover_ms: int
    ran_us: int
    """When `decide` last ran; at first when the agent started."""
    timing: Timing = field(init=False)
    woke_us: int = field(init=False)
    """The end of the agent's latest pause. Silence before that is not the other nodes' fault."""
    changed_us: int = field(init=False)
    """When it learned the current state."""
    owners_changed_us: int = 0
    abandoned_us: int = 0
    """When it learned that the primary and the standby of that state are both gone."""
    heard_us: int = 0
    """When any node but a read replica last answered."""
    primary_heard_us: int = 0
    primary_stamp: int = 0
    """No stamp that the primary gives under this node's promise is larger."""
    peers: dict[str, Peer] = field(default_factory=dict)
    relay: RelayReport | None = None
    """None while the relay does not answer."""
    reaches_etcd: bool = False
    """The latest request succeeded, and etcd is not known to refuse this node's writes."""
    etcd_asked_us: int = 0
    """When the latest successful read began."""
    etcd_back_us: int = 0
    """When `reaches_etcd` last became true."""
    open_puts: int = field(init=False)
    """How many of the requests that carried the pending put may have taken effect, or still may."""
    stored: SetState | None = None
    """What etcd had at the latest read, which `memory.nodes` is from, too."""
    is_etcd_behind: bool = False
    """etcd has an older state than this node: it was restored or emptied."""
    candidate: str = ""
    """The replica that is becoming the standby."""
    standby_fit_us: int = 0
    disk_good_us: int = 0
    """When the relay last reported no disk error."""
    handover: Handover | None = None
    is_leaving: bool = False
    records_stop: bool = False
    """The node has an AOF, is shutting down, and no longer waits for a handover."""
    renew_at_us: int = 0
    put_at_us: int = 0
    _others: tuple[object, list[NodeRecord]] = field(init=False, default_factory=lambda: (None, []))

    def __post_init__(self) -> None:
        self.timing = Timing.of(self.failover_ms)
        self.woke_us = self.changed_us = self.disk_good_us = self.ran_us
        # The previous agent's requests are not known.
        self.open_puts = int(self.memory.pending is not None)

    @property
    def id(self) -> str:
        return self.memory.node.id

    @property
    def is_primary(self) -> bool:
        return self.memory.state.primary == self.id and not self.memory.is_superseded

    def others(self) -> list[NodeRecord]:
        """The other members. Every decision asks, so they are kept until `memory.nodes` is replaced."""
        memory = self.memory
        if self._others[0] is not memory.nodes:
            self._others = memory.nodes, [node for node in memory.members() if node.name != memory.node.name]
        return self._others[1]

    def eligible_others(self) -> list[NodeRecord]:
        """Without read replicas, which no decision depends on."""
        return [node for node in self.others() if not node.is_read_replica]

    def peer(self, node_id: str) -> Peer:
        return self.peers.get(node_id) or Peer()

    def resume_lease(self, until_us: int) -> None:
        """A restarted agent continues the lease in the region. All its standbys have renewed that one."""
        pending = self.memory.pending
        for state in (self.memory.state, *([pending.state] if pending else [])):
            if state.has_standby and self.timing.lease < until_us <= self.ran_us + self.timing.lease:
                self.peers[state.standby] = Peer(renewed_us=until_us - self.timing.lease)

    def see(self, state: SetState, now_us: int) -> None:
        """Learn a state, from etcd or from another node."""
        memory, old = self.memory, self.memory.state
        if state.version <= old.version or state.epoch < old.epoch:
            return
        if state.epoch > old.epoch:
            self._begin_epoch(state, now_us)
        if state.standby != old.standby:
            self.standby_fit_us = now_us
            if state.standby == self.id:
                # The primary gets time to reach its new standby.
                self.promise_us = max(self.promise_us, now_us + self.timing.promise)
        if memory.pending is not None and state.version >= memory.pending.state.version:
            if state.put_id == memory.pending.state.put_id:
                memory.heartbeat_us = memory.pending.sent_us
            memory.pending = None
        memory.state, self.changed_us, self.is_etcd_behind = state, now_us, False
        self.abandoned_us = 0
        if self.is_primary or old.primary == self.id:
            # The others learn it at once.
            self.renew_at_us = 0

    def see_owners(self, owners: SlotOwners, now_us: int) -> None:
        """Before the state that came with them: a new primary must not serve under older ones."""
        if owners.version > self.memory.owners.version:
            self.memory.owners, self.owners_changed_us = owners, now_us
            if self.is_primary:
                self.renew_at_us = 0

    def with_owners(self, report: Report, known_version: int) -> Report:
        """For receivers that know this version of the slots. Every node starts with at least the first."""
        owners = self.memory.owners
        is_known = max(known_version, 1) >= owners.version
        return report if is_known else replace(report, owners=canonical(owners.to_json()))

    def _begin_epoch(self, state: SetState, now_us: int) -> None:
        if self.memory.state.version:
            self.memory.failovers += 1
            self.memory.planned_failovers += state.is_planned
        self.memory.heartbeat_us, self.candidate, self.handover = 0, "", None
        self.heard_us = self.standby_fit_us = now_us
        for peer in self.peers.values():
            peer.renewed_us = 0
        if state.primary != self.id:
            self.promise_us = max(self.promise_us, now_us + self.timing.promise)
        elif state.version == 1 or not state.put_id.startswith(f"{self.id}/"):
            # There was no primary, or it had stopped writing before it handed its role over.
            self.promise_us = self.primary_stamp = 0

    def see_etcd(self, stored: SetState, asked_us: int, now_us: int) -> None:
        """The result of a linearizable read that began at `asked_us`."""
        if not self.reaches_etcd:
            self.etcd_back_us = now_us
        self.reaches_etcd, self.stored, self.etcd_asked_us = True, stored, asked_us
        self.see(stored, now_us)
        pending = self.memory.pending
        is_absent = pending is not None and stored.text == self.memory.state.text
        # After a longer gap, the put may have had its consequences in an etcd that was then restored.
        if pending and is_absent and pending.sent_us < asked_us and not self._may_lead(asked_us):
            # Other nodes count the heartbeat timeout from the put's effect, which can only be later.
            self.memory.pending = replace(pending, sent_us=asked_us)
        self.is_etcd_behind = stored.version < self.memory.state.version and asked_us > self.changed_us

    def see_nodes(self, nodes: dict[str, NodeRecord]) -> None:
        """Adopt the registrations, and forget the nodes that are gone."""
        memory = self.memory
        if nodes != memory.nodes:
            # Each step compares the memory with the stored one, which is quick for the same objects.
            memory.nodes = nodes
        # A standby's promise outlives it, and the lease rests on that promise until it is replaced.
        standbys = memory.state.standby, memory.pending and memory.pending.state.standby
        self.peers = {
            key: peer for key, peer in self.peers.items() if memory.record_of(key) or key in standbys
        }

    def note_put_sent(self, text: str) -> None:
        """Before each request that carries a put of this value."""
        self.open_puts += self._is_pending(text)

    def note_put_void(self, text: str) -> None:
        """Such a request has had no effect, and never will. If that holds for all, the put is dropped."""
        if self._is_pending(text):
            self.open_puts -= 1
            if not self.open_puts:
                self.memory.pending = self.handover = None

    def _is_pending(self, text: str) -> bool:
        return self.memory.pending is not None and self.memory.pending.state.text == text

    def is_deaf(self, now_us: int) -> bool:
        """Whether no node has answered for as long as a lease lasts."""
        return now_us - max(self.heard_us, self.woke_us) >= self.timing.lease

    def report(self) -> Report:
        relay, memory = self.relay, self.memory
        is_able = relay is not None and not self.is_leaving and not memory.is_superseded
        is_able = is_able and not memory.node.is_read_replica
        if relay is None:
            relay = RelayReport()
        rivals = (
            one.report for one in self.peers.values() if self.ran_us - one.heard_us <= self.timing.silence
        )
        return Report(
            id=self.id,
            state=memory.state.text,
            owners_version=memory.owners.version,
            stamp=election_stamp(memory, relay.stamp, self._rank(), rivals)
            if is_able and self.reaches_etcd
            else -1,
            rank=self._rank(),
            libraries=relay.libraries,
            can_stand_by=is_able and not (relay.is_syncing or relay.needs_sync or relay.disk_error),
            lacks_etcd=bool(memory.etcd_error),
            # A primary of an earlier release ignores a restore. Its put ends the record, which would
            # otherwise depose it at its upgrade.
            has_doubt=memory.pending is not None or memory.state.is_deposed,
            is_leaving=self.is_leaving,
        )

    def has_staying_replica(self, now_us: int) -> bool:
        """Whether this is a primary whose role another node could take, at least after a full sync."""
        peers = (self.peer(node.id) for node in self.eligible_others())
        stays = any(
            now_us - one.heard_us < self.timing.silence and not one.report.is_leaving for one in peers
        )
        return self.is_primary and stays

    def has_connected_replica(self, now_us: int) -> bool:
        """Like `has_staying_replica`, but it may be paused. Only a stopping relay knows that one is dead."""
        connected = self.relay.connected if self.relay and self.relay.is_stopping else None
        ids = (node.id for node in self.eligible_others())
        peers = (self.peer(one) for one in ids if connected is None or replica_id_of(one) in connected)
        since_us = max(0, now_us - REPLICAS_STOP_SILENCE_MS_MAX * 1000)
        return self.is_primary and any(one.heard_us > since_us and not one.report.is_leaving for one in peers)

    def _rank(self) -> int:
        """A copy can have the newest write of one shard, and still lack older writes of another."""
        state, name = self.memory.state, self.memory.node.name
        return 2 if name_of(state.primary) == name else int(name_of(state.standby) == name)

    def answer(self, call: Report, now_us: int) -> Report:
        """Handle a `renew`. The promise must be stored before the answer is sent. Raises ValueError."""
        state = self._hear(call, now_us)
        memory, promise_ms = self.memory, 0
        is_current = call.id == memory.state.primary != self.id and state.epoch == memory.state.epoch
        # A primary that has only read replicas hears no answer that counts, and so requests no promise.
        asked_ms = call.promise_ms or (state.failover_ms if memory.node.is_read_replica else 0)
        if is_current and asked_ms > 0 and not memory.is_superseded and not self._may_lead(now_us):
            promise_ms = asked_ms
            self.promise_us = max(self.promise_us, now_us + promise_ms * 1000)
            self.primary_heard_us = now_us
            self.primary_stamp = max(self.primary_stamp, call.stamp + (promise_ms << 16))
        answer = replace(self.report(), number=call.number, promise_ms=promise_ms)
        return self.with_owners(answer, call.owners_version)

    def _may_lead(self, now_us: int) -> bool:
        """If its put has succeeded unseen, this node is a primary that sends no heartbeats."""
        pending = self.memory.pending
        return pending is not None and now_us - pending.sent_us > self.timing.solo_lease - self.timing.promise

    def note_answer(self, answer: Report, now_us: int) -> None:
        """Handle the answer to a `renew`. Raises ValueError."""
        state = self._hear(answer, now_us)
        sender = self.memory.record_of(answer.id)
        if sender is not None and sender.is_read_replica and sender.id != self.memory.state.standby:
            # It must not keep a deaf primary from yielding. If it is the standby, its record is outdated.
            return
        if self.is_primary and self.is_deaf(now_us):
            # Its latest renewals requested no promise.
            self.renew_at_us = 0
        self.heard_us = now_us
        is_current = self.is_primary and state.epoch == self.memory.state.epoch
        peer = self.peers.get(answer.id)
        if peer and is_current and answer.promise_ms >= self.failover_ms and answer.number <= now_us:
            if answer.number - peer.renewed_us > self.timing.silence:
                peer.steady_since_us = answer.number
            peer.renewed_us = max(peer.renewed_us, answer.number)

    def _hear(self, report: Report, now_us: int) -> SetState:
        state = self.memory.state if report.state == self.memory.state.text else SetState.parse(report.state)
        if report.owners and report.owners_version > self.memory.owners.version:
            self.see_owners(SlotOwners.from_json(json.loads(report.owners)), now_us)
        if report.owners_version <= self.memory.owners.version:
            self.see(state, now_us)
        if self.memory.record_of(report.id) is not None:
            peer = self.peers.setdefault(report.id, Peer())
            peer.report, peer.heard_us = report, now_us
        return state
