"""A node's view, its region and its registration: the agent's steps between events and decisions."""

import copy
import secrets
import time
from dataclasses import replace
from typing import Any

from ...cluster.move_events import move_events
from ...cluster.moves import Mover, Swap
from ...cluster.other_sets import OtherSets
from ...cluster.registry import Registry, own_keys
from ...cluster.roles import Decision, Put, decide
from ...cluster.view import View
from ...errors import ConfigError, ShmcacheError
from ...limits import CLUSTER_EVENTS_MAX, ETCD_POLL_MS, ETCD_RETRY_MS, ETCD_RETRY_NODES, ETCD_SILENCE_S
from ...protocol.shm.cluster import ClusterRegion, Word, boot_us
from ...protocol.wire.membership import NodeRecord, SetState, name_of
from ...protocol.wire.slot_owners import bitmap_of
from .etcd_thread import EtcdThread


class Node:
    def __init__(self, region: ClusterRegion, etcd: EtcdThread, failover_ms: int, log: Any) -> None:
        self._region, self._etcd, self._log = region, etcd, log
        self._stored = region.memory()
        self.view = View(region.memory(), region.word(Word.PROMISE_UNTIL_US), failover_ms, boot_us())
        self.view.memory.failover_ms = failover_ms
        self.view.resume_lease(region.word(Word.LEASE_UNTIL_US))
        self.mover = Mover(self.view)
        self._put: Put | None = None
        self._registry: Registry | None = None
        """The latest read, until the node has checked its registration against it."""
        self._read_at_us = self._answered_us = self._backoff_us = 0
        self._other_sets = OtherSets()
        self.refusal: ConfigError | None = None
        """Why the cluster in etcd does not admit this node, which has never registered."""

    @property
    def is_registered(self) -> bool:
        memory = self.view.memory
        return memory.nodes.get(memory.node.name) == memory.node

    @property
    def read_at_us(self) -> int:
        """When etcd is read next."""
        if not self.view.reaches_etcd:
            return self._read_at_us if self.needs_etcd() else self._read_at_us + self._backoff_us
        return min(self._read_at_us, self._answered_us + self.mover.poll_us(self.view.ran_us))

    def needs_etcd(self) -> bool:
        view = self.view
        has_lease = self._region.word(Word.LEASE_UNTIL_US) > view.ran_us and view.memory.state.has_standby
        is_settled = (
            has_lease if view.is_primary else view.ran_us - view.primary_heard_us < view.timing.silence
        )
        return not is_settled or bool(view.candidate or view.memory.pending or self.mover.is_involved)

    def change_record(self, **changes: Any) -> None:
        self.view.memory.node = replace(self.view.memory.node, **changes)
        self.read_soon()

    def read_soon(self) -> None:
        self._read_at_us = min(self._read_at_us, boot_us() + ETCD_RETRY_MS * 1000)

    def read_now(self) -> None:
        self._read_at_us = 0

    def step(self, *, is_report_latest: bool = False) -> Decision:
        """Decide, store the decision, and start what it needs of etcd."""
        view, now_us = self.view, boot_us()
        if 0 < self._etcd.busy_since_us < now_us - ETCD_SILENCE_S * 1e6:
            view.reaches_etcd = False
        decision = decide(view, now_us)
        if decision.reads and not self._etcd.busy_since_us:
            self.read_now()
        self._put = decision.put or (self._put if view.memory.pending else None)
        registration = self._registration()
        can_send = not (self._etcd.busy_since_us or registration or self._put)
        swap = self.mover.decide(now_us, has_lease=decision.lease_until_us > now_us, can_send=can_send)
        self._note_loss()
        self._store(decision.lease_until_us, is_report_latest=is_report_latest)
        self._region.store(Word.AGENT_RAN_US, now_us)
        if not self._etcd.busy_since_us:
            self._ask_etcd(registration or swap, now_us, is_urgent=decision.reads)
        return decision

    def _store(self, lease_until_us: int, *, is_report_latest: bool) -> None:
        """A kill at any point leaves a lease and served slots that the stored memory allows."""
        region, view = self._region, self.view
        epoch, served_before = view.memory.state.epoch, region.served().mask
        served = self.mover.served(served_before, is_report_latest=is_report_latest)
        region.store(Word.PROMISE_UNTIL_US, view.promise_us)
        region.store(Word.PRIMARY_CONTACT_US, view.primary_heard_us or region.word(Word.PRIMARY_CONTACT_US))
        if view.memory != self._stored:
            before_us = region.word(Word.LEASE_UNTIL_US) if region.word(Word.LEASE_EPOCH) == epoch else 0
            region.store_lease(epoch, min(lease_until_us, before_us))
            self._serve(served & served_before)
            self._note_changes(self._stored.state)
            region.store_memory(view.memory)
            self._stored = copy.copy(view.memory)
        self._serve(served)
        region.store_lease(epoch, lease_until_us)

    def _serve(self, mask: int) -> None:
        region, memory = self._region, self.view.memory
        if not memory.is_sharded:
            return
        is_cutover = mask != memory.owners.mask(memory.set) or self.mover.may_gain
        serial = region.word(Word.SERVED_SERIAL)
        is_stored = (mask, is_cutover) == (region.served().mask, bool(region.word(Word.CUTOVER)))
        if not is_stored or not serial or serial % 2:
            region.store_served_slots(bitmap_of(mask), is_cutover=is_cutover)

    def _note_changes(self, old: SetState) -> None:
        memory = self.view.memory
        state = memory.state
        if state.epoch != old.epoch:
            details = {
                "primary": name_of(state.primary),
                "former": name_of(old.primary),
                "epoch": state.epoch,
            }
            reason = {"planned": state.is_planned, "cause": state.cause} if old.version else {}
            self._note("failover" if old.version else "joined", **details, **reason)
        if state.standby != old.standby and (state.has_standby or old.has_standby):
            self._note("standby" if state.has_standby else "no_standby", standby=name_of(state.standby))
        if bool(memory.etcd_error) != bool(self._stored.etcd_error):
            self._note("etcd_lost" if memory.etcd_error else "etcd_back", reason=memory.etcd_error)
        if memory.is_superseded and not self._stored.is_superseded:
            self._note("superseded", node=memory.node.name)
        for kind, details in move_events(self._stored, memory):
            self._note(kind, **details)

    def _note_loss(self) -> None:
        """The relay's own count ends with its process."""
        memory, relay = self.view.memory, self.view.relay
        if relay is None or relay.loss_ms in (0, memory.latest.get("writes_lost", {}).get("loss_ms")):
            return
        memory.lost_writes += relay.loss_writes
        details = {"writes": relay.loss_writes, "is_partial": relay.loss_is_partial, "file": relay.loss_file}
        self._note("writes_lost", **details, loss_ms=relay.loss_ms)

    def _note(self, kind: str, **details: Any) -> None:
        events = self.view.memory.events
        event = {"number": events[-1]["number"] + 1 if events else 1, "at": time.time(), "kind": kind}
        self.view.memory.events = [*events, event | details][-CLUSTER_EVENTS_MAX:]
        self.view.memory.latest = self.view.memory.latest | {kind: event | details}
        is_trouble = kind in ("failover", "no_standby", "etcd_lost", "superseded", "move_failed")
        (self._log.warning if is_trouble else self._log.info)(f"cluster: {kind.replace('_', ' ')}", **details)

    def _registration(self) -> Swap | None:
        """What the latest read lacks. A node registers only with a cluster that it has checked."""
        registry, self._registry = self._registry, None
        if registry is None or not (missing := registry.registration(self.view.memory, secrets.token_hex(8))):
            return None
        return Swap({key: registry.values.get(key, "") for key in (*missing, "cluster", "slots")}, missing)

    def _ask_etcd(self, swap: Swap | None, now_us: int, *, is_urgent: bool) -> None:
        memory = self.view.memory
        if swap is not None:
            self._etcd.start(swap.old, swap.new, own_keys(memory))
        elif self._put is not None:
            put, self._put = self._put, None
            self.view.note_put_sent(put.new)
            self._etcd.start({f"set/{memory.set}": put.old}, {f"set/{memory.set}": put.new}, own_keys(memory))
        elif now_us >= self.read_at_us:
            # A probe is a write to etcd's log, which must not delay a change of roles.
            probes = memory.role in ("primary", "standby") and not (is_urgent or self.needs_etcd())
            self._etcd.start({}, {}, own_keys(memory), probes=probes)

    def hear_etcd(self) -> None:
        result, view, now_us = self._etcd.take(), self.view, boot_us()
        memory, outcome, self.refusal = view.memory, result.outcome, None
        view.note_put_void(result.void.get(f"set/{memory.set}", ""))
        try:
            if isinstance(outcome, ShmcacheError):
                raise outcome
            outcome.check(memory)
        except ShmcacheError as error:
            view.reaches_etcd = False
            is_lasting = isinstance(error, ConfigError)
            if isinstance(error, ConfigError) and error is not outcome and not memory.node.incarnation:
                self.refusal = error
            retry_at_us = now_us + (ETCD_POLL_MS if is_lasting else ETCD_RETRY_MS) * 1000
            # A put that is refused again and again must not postpone the reads.
            self._read_at_us = min(retry_at_us, self._read_at_us) if result.void else retry_at_us
            memory.etcd_error = memory.etcd_error or result.refusal[:500]
            backoff_ms = min(ETCD_POLL_MS, len(memory.nodes) // ETCD_RETRY_NODES * ETCD_RETRY_MS)
            self._backoff_us = 0 if is_lasting else backoff_ms * 1000
            if is_lasting or now_us - self._region.word(Word.ETCD_CONTACT_US) > ETCD_SILENCE_S * 1e6:
                memory.etcd_error = memory.etcd_error or str(error)[:500]
            return
        self.mover.see_etcd(outcome, self._region.word(Word.ETCD_CONTACT_US), now_us)
        self._region.store(Word.ETCD_CONTACT_US, now_us)
        self._answered_us, self._read_at_us = now_us, now_us + ETCD_POLL_MS * 1000
        memory.etcd_error, memory.cluster_id = result.refusal[:500], outcome.cluster_id or memory.cluster_id
        view.see_etcd(outcome.state_of(memory.set), result.asked_us, now_us)
        view.reaches_etcd = not result.refusal
        if (other_sets := self._other_sets.newest(memory, outcome, now_us)) != memory.other_sets:
            memory.other_sets = other_sets
        self._adopt_nodes(outcome)
        self._registry = None if memory.is_superseded or result.refusal else outcome

    def _adopt_nodes(self, registry: Registry) -> None:
        view, memory = self.view, self.view.memory
        states = memory.states()
        old = {name for name, state in states.items() if registry.state_of(name).version < state.version}
        # If etcd has lost data, the nodes that the lease and the clients depend on must stay reachable.
        needed = {node_id for state in states.values() for node_id in (state.primary, state.standby)}
        others = (node for node in memory.nodes.values() if node.name != memory.node.name)
        known = (node for node in others if node.set in old or node.id in needed)
        view.see_nodes(registry.nodes | {node.name: node for node in known if _is_newer(node, registry)})
        memory.is_superseded |= registry.supersedes(memory.node)
        own = registry.nodes.get(memory.node.name)
        if own is not None and own.id == memory.node.id:
            memory.node = replace(memory.node, incarnation=own.incarnation, ended=own.ended)


def _is_newer(node: NodeRecord, registry: Registry) -> bool:
    return node.name not in registry.nodes or registry.nodes[node.name].incarnation < node.incarnation
