"""Role changes, by an operator or on an agent's orders. A new request replaces the change in progress."""

from dataclasses import replace
from math import inf
from typing import NamedTuple

from shmcache.errors import CacheTimeout, ConfigError, LimitExceeded
from shmcache.limits import (
    DETACH_TIMEOUT_MS,
    PEERS_MAX,
    ROLE_CHANGE_WAIT_S,
    ROLE_CHANGES_MAX,
)
from shmcache.protocol.shm.full_syncs import INCOMPLETE, NEVER_SYNCED
from shmcache.protocol.shm.names import check_address
from shmcache.protocol.shm.replication import Completeness, Word
from shmcache.protocol.wire.membership import Orders

from . import lineage
from .cluster_node.reloading import HasFiles, Reload
from .effects import Answer, Caller, Future, Ready
from .greeting import Cycle, TooOld, Vacancy
from .messages import Ancestors, Confirm, Confirmed, Detach, Promote, Promoted
from .node import Node
from .receiving.jobs import Batch
from .receiving.link import Link
from .receiving.stream import Stream
from .state import Primary, Promotion, Replica
from .succession import rules
from .succession.ancestry import Ancestry, Term, usable
from .succession.announcing import REFUSES, Announcer
from .succession.unknown import unknown_term
from .switchover import HAS_PEERS, Switchovers


class CycleCheck(NamedTuple):
    """Whether the new upstream follows this instance."""

    address: str
    ancestors: Future[Ancestors]
    origin: Caller | tuple[Primary | Replica, str]
    """An operator, or at a start the role and the `--replica-of` to return to."""


class Roles:
    def __init__(self, node: Node, disk: HasFiles) -> None:
        self._node, self._state, self._context, self._log = node, node.state, node.context, node.context.log
        self.links: dict[str, Link] = {}
        self.check: CycleCheck | None = None
        self._replies: list[tuple[Caller | str, Batch, float]] = []
        """They wait for the workers and the disk, but only until then: neither may prevent a change."""
        self.switchovers, self.reload = Switchovers(node), Reload(node, disk)
        self._handover: tuple[int, Future[Confirmed]] | None = None
        self.announcer = Announcer(node, self._yield_to)

    @property
    def stream(self) -> Stream | None:
        """Of a replica, while it follows its upstream."""
        link = self.links.get(self._state.upstream)
        return link.stream if link is not None else None

    @property
    def is_settled(self) -> bool:
        """Whether all workers have the role that was requested last."""
        return not self.check and not isinstance(self._state.role, Promotion) and self._node.told.is_done

    @property
    def is_idle(self) -> bool:
        return self.is_settled and not self.switchovers.current

    def start(self) -> None:
        state, settings = self._state, self._node.settings
        role, address = state.settled_role, settings.replica_of
        self._node.peers.start(settings.peers[:PEERS_MAX])
        if settings.in_cluster:
            # Until the agent's orders arrive, the workers keep their role.
            state.role, state.configured = Primary() if state.is_primary else role, ""
            return
        if address != state.configured or settings.peers:
            if address:
                self._check_cycle(address, (role, state.configured))
                state.ancestry = replace(state.ancestry, is_forced=True, is_tentative=False)
            elif not state.is_primary:
                state.epoch += 1
                self._split(state.epoch)
            role, state.configured = Replica(address) if address else Primary(), address
        elif address and state.is_primary:
            text = "ignoring --replica-of: this instance was promoted and stays the primary"
            self._log.warning(text, replica_of=address, epoch=state.epoch)
        if isinstance(role, Replica):
            return self._follow(role)
        state.ancestry = state.ancestry.with_last(name=self._node.name, address=usable(settings.announce))
        if settings.peers:
            state.role = role
            self.links = {peer: Link(self._node, peer, Batch()) for peer in settings.peers[:PEERS_MAX]}
        else:
            state.become_primary()
        self._node.tell_workers()

    def tick(self, now: float) -> None:
        if (check := self.check) and check.ancestors.is_done:
            self.check = None
            self._end_check(check)
        if self._handover is not None:
            self._continue_handover(*self._handover)
        while self._replies and (
            (self._replies[0][1].is_done and self._node.role_file.is_settled) or now >= self._replies[0][2]
        ):
            self._reply(self._replies.pop(0)[0])
        match role := self._state.role:
            case Promotion() if (
                role.detach and not self._is_split(role) and not all(one.is_done for one in role.detach)
            ):
                pass
            case Promotion() if self._node.told.is_done or now >= role.until:
                self._continue_promotion(role)
            case Replica() if role.upstream in self.links:
                self._watch_link(role, self.links[role.upstream])
            case Replica("") if self._state.terms:
                advice = "run `shmcache replicate ADDRESS` here, and give it --announce"
                self._node.conflicts.add("its successor", f"it announces no address to follow: {advice}")
            case Primary() if self._state.terms and not self._replies:
                self.announcer.tick(now)
        if self.switchovers.current is not None:
            self.switchovers.advance(self.switchovers.current, now)

    def admit(self) -> None:
        """Before a request that waits for the workers. Raises LimitExceeded."""
        callers = role.callers if isinstance(role := self._state.role, Promotion) else ()
        if len(self._replies) + len(callers) >= ROLE_CHANGES_MAX:
            text = "role changes are already waiting for the workers (ROLE_CHANGES_MAX)"
            raise LimitExceeded(f"{ROLE_CHANGES_MAX} {text}")

    def reply_when_told(self, caller: Caller | str) -> None:
        self._replies.append((caller, self._node.told, self._context.now + ROLE_CHANGE_WAIT_S))

    def _reply(self, caller: Caller | str) -> None:
        if isinstance(caller, Caller):
            return self._context.emit(Answer(caller))
        self._context.ask(caller, Promoted(self._state.replica_id, self._state.epoch), object)

    def close_links(self) -> None:
        for link in self.links.values():
            link.close()

    def _drop_links(self) -> None:
        self.close_links()
        self.reload.cancel()
        self.links, self._handover = {}, None

    def obey(self, orders: Orders, *, reconnects: bool) -> None:
        """In a cluster."""
        node, state = self._node, self._state
        if orders.role == "primary":
            node.is_paused, node.stamp_floor, node.needs_sync = orders.is_paused, orders.stamp, False
            promotion = Promotion(state.settled_role, orders.epoch, inf)
            if state.is_primary and not state.is_syncing:
                return self._continue_promotion(promotion)
            self._begin_promotion(promotion)
        elif orders.role == "replica":
            node.is_paused = False
            if state.epoch > orders.epoch:
                # etcd decides. An epoch from before it lost its data would fence the primary.
                text = "following a primary with a lower epoch than this node's data"
                self._log.warning(text, epoch=orders.epoch, own=state.epoch)
                state.epoch = orders.epoch
            self._replicate(Replica(orders.upstream), reconnects=reconnects or node.needs_sync)
        else:
            # There is no primary to follow. The workers keep their role, and have no lease.
            state.role = state.settled_role
            self._drop_links()
            node.tell_workers()

    # --- becoming a replica -------------------------------------------------------------------------
    def demote(self, caller: Caller, address: str) -> None:
        """Raises ShmcacheError."""
        if not address:
            raise ConfigError("a replica needs a primary to follow")
        check_address(address)
        if self._node.settings.peers:
            raise ConfigError(HAS_PEERS)
        if self.check:
            raise ConfigError(f"this instance is already becoming a replica of {self.check.address}")
        self.admit()
        self._check_cycle(address, caller)

    def _check_cycle(self, address: str, origin: Caller | tuple[Primary | Replica, str]) -> None:
        ancestors = self._context.ask(address, lineage.question(self._state.replica_id), Ancestors)
        self.check = CycleCheck(address, ancestors, origin)

    def _end_check(self, check: CycleCheck) -> None:
        """An upstream that does not answer may be followed."""
        state, result = self._state, check.ancestors.result
        error = lineage.objection(state.replica_id, check.address, result)
        error = str(result) if isinstance(result, ConfigError) else error
        if isinstance(check.origin, Caller):
            if error:
                return self._context.emit(Answer(check.origin, ConfigError(error)))
            if is_new := check.address != state.upstream or self.stream is None:
                is_tentative = state.is_primary or state.ancestry.is_tentative
                state.ancestry = replace(state.ancestry, is_forced=True, is_tentative=is_tentative)
            self._replicate(Replica(check.address), reconnects=is_new)
            self.reply_when_told(check.origin)
        elif isinstance(result, Ancestors) and result.has_heir:
            self._log.warning("this instance has lost its role as the primary: a replica takes over")
        elif error and (link := self.links.get(check.address)) and link.latest is None:
            self._drop_links()
            state.role, state.configured = check.origin
            self._context.emit(Ready(error=f"replica_of: {error}"))

    def _replicate(self, role: Replica, *, reconnects: bool = False) -> None:
        node, former = self._node, self._state.role
        if isinstance(former, Replica) and role.upstream in self.links and not reconnects:
            node.tell_workers()
            return
        error = ConfigError(f"the instance became a replica of {role.upstream} during its promotion")
        for caller in former.callers if isinstance(former, Promotion) else ():
            if isinstance(caller, Caller):
                self._context.emit(Answer(caller, error))
        self._log.info("becoming a replica", upstream=role.upstream)
        node.arrivals.leave()
        self._follow(role)

    def _follow(self, role: Replica) -> None:
        self._drop_links()
        self._node.conflicts.clear()
        self._state.become_replica(role)
        self._assume_ancestry(role.upstream)
        told = self._node.tell_workers()
        # A successor that announces no address cannot be followed.
        if role.upstream:
            self.links = {role.upstream: Link(self._node, role.upstream, told)}

    def _assume_ancestry(self, upstream: str) -> None:
        """Until a replica without an ancestry reaches its upstream, its data count as that one's."""
        node, state = self._node, self._state
        if node.is_blank:
            history = next((one.history for one in state.followed.values()), state.history)
            term = unknown_term(history, state.epoch, "", upstream, node.created_ms)
            state.ancestry = replace(state.ancestry, terms=(term,))

    def _watch_link(self, role: Replica, link: Link) -> None:
        ancestry = self._state.ancestry
        if link.failure is Vacancy and not ancestry.is_tentative:
            self._log.warning("taking over: the primary has restarted as a replica of this instance")
            self._begin_promotion(Promotion(role, self._state.epoch + 1, inf))
        elif link.latest is not None:
            self._state.role = Replica(role.upstream)
            self.switchovers.resume()
        elif ancestry.is_tentative and issubclass(link.failure, Cycle):
            text = "staying the primary: the requested upstream is a replica of this instance"
            self._log.error(text, upstream=role.upstream)
            self._drop_links()
            self._state.become_primary()
            if ancestry.grant and ancestry.grant.term.address == role.upstream:
                self._state.epoch = self._begin_term()
                self.switchovers.resume()
            self._node.tell_workers()

    def on_promoted(self, call: Promoted) -> None:
        grant = self._state.ancestry.grant
        if (
            grant
            and self._state.is_primary
            and (call.replica, call.epoch) == (grant.replica_id, grant.term.epoch)
        ):
            self._yield_to(grant.term.address, call.epoch)

    def _yield_to(self, router: str, epoch: int) -> None:
        grant = self._state.ancestry.grant
        role = Replica(router, has_handed_over=grant is not None and grant.term.address == router)
        if not role.has_handed_over:
            self._log.warning("replaced by another primary", primary=router, epoch=epoch)
        # The announcement may be late, and its sender a replica of this instance by now.
        self._state.ancestry = replace(self._state.ancestry, grant=None, is_tentative=True)
        self._node.is_paused = False
        self._replicate(role)
        if role.has_handed_over:
            self.switchovers.end({"primary": router, "epoch": epoch})
        self.switchovers.end(ConfigError(f"{router} became the primary during the switchover"))

    # --- becoming the primary -----------------------------------------------------------------------
    def promote(self, caller: Caller | str, call: Promote, term: Term | None = None) -> None:
        """Outside a cluster. Raises ConfigError."""
        state = self._state
        if call.needs_complete:
            self._check_complete()
        if self.check and isinstance(self.check.origin, Caller):
            self._context.emit(Answer(self.check.origin, ConfigError("the instance was promoted meanwhile")))
            self.check = None
        if state.role == Primary():
            if state.ancestry.grant or self._may_be_overruled:
                state.epoch = self._begin_term()
            self.announcer.release_unrelated()
        self.switchovers.resume()
        match role := state.role:
            case Primary():
                self._node.tell_workers()
                self.reply_when_told(caller)
            case Promotion():
                role.callers.append(caller)
                role.detach = role.detach if call.detaches else []
            case Replica():
                until = self._context.now + ROLE_CHANGE_WAIT_S
                promotion = Promotion(role, call.epoch or state.epoch + 1, until, [caller], term=term)
                self._begin_promotion(promotion)
                self._node.acks.forget_absent(self._context.now)
                if call.detaches and role.upstream:
                    name = self._node.settings.announce or self._node.name
                    detach = Detach(state.replica_id, name, DETACH_TIMEOUT_MS)
                    # In a chain, the primary may run although the upstream does not.
                    for address in dict.fromkeys(filter(None, (role.upstream, state.terms[-1].address))):
                        if address != self._node.settings.announce or address == role.upstream:
                            promotion.detach.append(self._context.ask(address, detach, object))

    def _check_complete(self) -> None:
        """A cache without a data directory must recover without an operator. Raises ConfigError."""
        advice = "promote another replica, or add --accept-loss"
        if self._state.is_syncing:
            raise ConfigError(f"{INCOMPLETE}, and they would replace the former primary's: {advice}")
        if self._node.has_never_synced and self._node.persistence() is not None:
            raise ConfigError(f"{NEVER_SYNCED}: start the primary, {advice}")

    @property
    def _may_be_overruled(self) -> bool:
        """Whether this primary has its term from a switchover, and has not reached the former one since."""
        *former, term = self._state.terms
        return term.is_granted and not all(one.has_ended for one in former[-1:])

    def _begin_term(self, granted: Term | None = None) -> int:
        """Returns its epoch."""
        node, state = self._node, self._state
        term = node.new_term("promotion", state.epoch + 1)
        term = replace(granted, began_ms=term.began_ms) if granted else term
        seen_ms = 0 if state.is_primary else node.region.word(Word.CURRENT_AS_OF_MS)
        if not (seen_ms or granted or state.is_primary):
            term = rules.of_unknown_age(term, state.terms)
        state.ancestry = rules.after_promotion(state.ancestry, term, seen_ms).with_members(state.upstream)
        return state.terms[-1].epoch

    def _is_split(self, promotion: Promotion) -> bool:
        """Whether the upstream keeps its role. A tentative replica has none of its data to take over with."""
        answers = any(one.is_done and not isinstance(one.result, CacheTimeout) for one in promotion.detach)
        return answers or (bool(promotion.detach) and self._state.ancestry.is_tentative)

    def _split(self, epoch: int) -> None:
        """The new epoch makes the own replicas repeat their handshake, and so adopt the new ancestry."""
        node, state = self._node, self._state
        state.ancestry = Ancestry((node.new_term("split", epoch),), splits=state.ancestry.splits)
        node.is_paused = False
        node.splits.add(state.upstream, "primary")

    def on_handover(self, call: Promote) -> None:
        """The primary's request in a switchover, which it repeats."""
        if (stream := self.stream) is not None:
            confirm = Confirm(self._state.replica_id, call.epoch, stream.positions.followed())
            self._handover = call.epoch, stream.remote.request(confirm, Confirmed)

    def _continue_handover(self, epoch: int, reply: Future[Confirmed]) -> None:
        if isinstance(result := reply.result, Confirmed) and result.is_valid:
            self.promote(self._state.upstream, Promote(epoch=epoch), result.term)
            name = self._state.terms[-1].name
            self._node.acks.expect(result.replica, name, self._state.upstream, self._context.now)

    def _begin_promotion(self, promotion: Promotion) -> None:
        self.close_links()
        self._state.role, self._handover = promotion, None
        self._node.tell_workers()

    def _continue_promotion(self, promotion: Promotion) -> None:
        node, state, in_cluster = self._node, self._state, self._node.settings.in_cluster
        # Only an operator can accept incomplete data.
        if state.is_syncing and not promotion.callers:
            if not self.reload.advance():
                return
            state.forget_positions()
            state.begin_history(Completeness.COMPLETE)
        if state.is_syncing:
            self._log.warning("promoted in the middle of a full sync: the data are a mixture of old and new")
        if self._is_split(promotion):
            self._split(promotion.epoch)
        elif not in_cluster:
            if node.has_never_synced:
                self._log.warning(NEVER_SYNCED)
            promotion.epoch = self._begin_term(promotion.term)
        too_old = [address for address, link in self.links.items() if link.failure is TooOld]
        self._drop_links()
        if state.is_primary:
            state.forget_positions()
        else:
            self._log.info("promoted", epoch=promotion.epoch)
        state.take_over(promotion.epoch, node.heads())
        node.conflicts.clear()
        for address in too_old:
            # Here, so that the reply to the operator has it. The announcements confirm it.
            node.conflicts.add(address, REFUSES)
        node.tell_workers()
        for caller in promotion.callers:
            self.reply_when_told(caller)
