"""Role changes, by an operator or on an agent's orders. A new request replaces the change in progress.

A switchover is not a role: its pause must outlast a tentative demotion, because the replica that it asked may
be a primary by then.
"""

from math import inf
from typing import NamedTuple
from zlib import crc32

from shmcache.errors import ConfigError, LimitExceeded, ResponseError
from shmcache.limits import (
    DETACH_TIMEOUT_MS,
    FENCE_RETRY_S,
    PEERS_MAX,
    ROLE_CHANGE_WAIT_S,
    ROLE_CHANGES_MAX,
    SWITCHOVER_S_MAX,
)
from shmcache.protocol.shm.full_syncs import INCOMPLETE, NEVER_SYNCED
from shmcache.protocol.shm.names import check_address
from shmcache.protocol.shm.replication import Completeness
from shmcache.protocol.wire.membership import Orders

from . import lineage
from .effects import Answer, Caller, Future, Notify, Ready
from .fencing import Fencing
from .messages import Ancestors, Confirm, Confirmed, Detach, Fence, Fenced, LibraryData, Promote, Promoted
from .node import Node
from .receiving.applying import Batch
from .receiving.link import Link
from .receiving.stream import Stream
from .receiving.walks import Walk
from .state import Primary, Promotion, Replica
from .switchover import Switchover

_HAS_PEERS = "this instance has active-active peers, so it cannot also be a replica"


def _word_of(replica_id: str) -> int:
    """As in `Word.SUCCESSOR`."""
    return 1 + crc32(replica_id.encode())


class CycleCheck(NamedTuple):
    """Whether the new upstream follows this instance."""

    address: str
    ancestors: Future[Ancestors]
    origin: Caller | tuple[Primary | Replica, str]
    """An operator, or at a start the role and the `--replica-of` to return to."""


class Roles:
    def __init__(self, node: Node) -> None:
        self._node, self._state, self._context, self._log = node, node.state, node.context, node.context.log
        self.links: dict[str, Link] = {}
        self.check: CycleCheck | None = None
        self._replies: list[tuple[Caller | str, Batch, float]] = []
        """They wait for the workers, but only until then: one stuck worker must not prevent a change."""
        self._switchover: Switchover | None = None
        self._handover: tuple[int, Future[LibraryData], Future[Confirmed]] | None = None
        self._fencing = Fencing(node)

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
        return self.is_settled and not self._switchover

    def start(self) -> None:
        state, settings = self._state, self._node.settings
        role, address = state.settled_role, settings.replica_of
        if settings.in_cluster:
            # Until the agent's orders arrive, the workers keep their role.
            state.fences = []
            state.role, state.configured = Primary() if state.is_primary else role, ""
            return
        if address != state.configured:
            if address:
                self._check_cycle(address, (role, state.configured))
            role, state.configured = Replica(address) if address else Primary(), address
            state.fences = []
        elif address and state.is_primary:
            text = "ignoring --replica-of: this instance was promoted and stays the primary"
            self._log.warning(text, replica_of=address, epoch=state.epoch)
        if isinstance(role, Replica):
            return self._follow(role)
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
        while self._replies and (self._replies[0][1].is_done or now >= self._replies[0][2]):
            self._reply(self._replies.pop(0)[0])
        match role := self._state.role:
            case Promotion(detach=Future(is_done=False)):
                pass
            case Promotion() if self._node.told.is_done or now >= role.until:
                self._continue_promotion(role)
            case Replica() if role.upstream in self.links:
                self._watch_link(role, self.links[role.upstream])
        if self._state.fences and not self._replies and (self._state.is_primary or self.stream):
            self._fencing.tick(now)
        if self._switchover is not None:
            self._continue_switchover(self._switchover, now)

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
        self._fencing.due_at = self._context.now + FENCE_RETRY_S

    def close_links(self) -> None:
        for link in self.links.values():
            link.close()

    def _drop_links(self) -> None:
        self.close_links()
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
            raise ConfigError(_HAS_PEERS)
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
            epoch = result.epoch if isinstance(result, Ancestors) and state.is_primary else None
            if not error and epoch is not None and epoch < state.epoch:
                error = (
                    f"{check.address} has epoch {epoch}, which is older than this primary's {state.epoch}; "
                    "to discard the data here, restart with --cold and --replica-of"
                )
            if error:
                return self._context.emit(Answer(check.origin, ConfigError(error)))
            if check.address != state.upstream:
                # The new upstream may have nothing to do with the former primaries.
                state.fences = []
            self._replicate(Replica(check.address, is_tentative=state.is_primary))
            self.reply_when_told(check.origin)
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
        self._state.become_replica(role)
        told = self._node.tell_workers()
        # A successor that announces no address cannot be followed.
        if role.upstream:
            self.links = {role.upstream: Link(self._node, role.upstream, told)}

    def _watch_link(self, role: Replica, link: Link) -> None:
        if link.latest is not None:
            self._state.role = Replica(role.upstream)
            self._resume()
        elif role.is_tentative and link.has_met_cycle:
            text = "staying the primary: the requested upstream is a replica of this instance"
            self._log.error(text, upstream=role.upstream)
            self._drop_links()
            self._state.become_primary()
            self._node.tell_workers()

    def on_fence(self, call: Fence) -> Fenced:
        """Another instance claims to have replaced this one. Raises ConfigError."""
        router = call.router and check_address(call.router)
        if isinstance(self._state.role, Promotion):
            return Fenced(understood=False)
        if not self._state.is_primary:
            return self._fencing.forward(call)
        if self._state.merges:
            self._log.warning("a replica of this peer was promoted, and is now independent", replica=router)
            return Fenced(understood=True)
        if call.epoch > self._state.epoch:
            self._log.warning("replaced by another primary", primary=router, epoch=call.epoch)
            self._yield_to(router, call.epoch)
        elif call.epoch < self._state.epoch and self._state.successor == _word_of(call.replica):
            self._state.add_fence(router)
        return Fenced(not self._state.is_primary)

    def on_promoted(self, call: Promoted) -> None:
        target = self._switchover.target if self._switchover else None
        if target is not None and target.replica_id == call.replica and call.epoch > self._state.epoch:
            self._yield_to(target.router, call.epoch)

    def _yield_to(self, router: str, epoch: int) -> None:
        role = Replica(router, has_handed_over=self._state.may_be_replaced)
        self._node.is_paused, self._state.offered_epoch, self._state.successor = False, 0, 0
        self._replicate(role)
        if self._switchover is not None and self._switchover.target.router == router:
            self._end_switchover({"primary": router, "epoch": epoch})
        self._end_switchover(ConfigError(f"{router} became the primary during the switchover"))

    # --- becoming the primary -----------------------------------------------------------------------
    def promote(self, caller: Caller | str, call: Promote) -> None:
        """Outside a cluster. Raises ConfigError."""
        state = self._state
        if call.needs_complete:
            self._check_complete()
        if self.check and isinstance(self.check.origin, Caller):
            self._context.emit(Answer(self.check.origin, ConfigError("the instance was promoted meanwhile")))
            self.check = None
        if state.is_primary and state.may_be_replaced and state.successor:
            # The target may take the offered epoch at any time, and must then yield.
            state.epoch = state.offered_epoch + 1
            for follower in self._node.acks.followers.values():
                state.add_fence(follower.router if _word_of(follower.replica_id) == state.successor else "")
        self._resume()
        match role := state.role:
            case Primary():
                self._node.tell_workers()
                self.reply_when_told(caller)
            case Promotion():
                role.callers.append(caller)
                role.detach = role.detach if call.detaches else None
            case Replica():
                until = self._context.now + ROLE_CHANGE_WAIT_S
                promotion = Promotion(role, call.epoch or state.epoch + 1, until, [caller])
                self._begin_promotion(promotion)
                if call.detaches and role.upstream:
                    name = self._node.settings.announce or self._node.name
                    detach = Detach(state.replica_id, name, DETACH_TIMEOUT_MS)
                    promotion.detach = self._context.ask(role.upstream, detach, object)
        if isinstance(caller, Caller) and state.successor == _word_of(state.replica_id):
            self._outrank_former_primary()

    def _check_complete(self) -> None:
        """A cache without a data directory must recover without an operator. Raises ConfigError."""
        advice = "promote another replica, or add --accept-loss"
        if self._state.is_syncing:
            raise ConfigError(f"{INCOMPLETE}, and they would replace the former primary's: {advice}")
        if self._node.has_never_synced and self._node.persistence() is not None:
            raise ConfigError(f"{NEVER_SYNCED}: start the primary, {advice}")

    def _outrank_former_primary(self) -> None:
        """It may have overruled its switchover to this instance, and died. This promotion must last."""
        state, self._state.successor = self._state, 0
        if isinstance(state.role, Promotion):
            state.role.epoch += 2
        elif state.fences:
            state.epoch += 2
            self._node.tell_workers()

    def on_handover(self, call: Promote) -> None:
        """The primary's request in a switchover, which it repeats. Its function libraries come first."""
        if (stream := self.stream) is not None:
            libraries = self._node.libraries.request(stream.remote)
            self._state.successor = _word_of(self._state.replica_id)
            confirm = Confirm(self._state.replica_id, call.epoch, stream.positions.followed())
            self._handover = call.epoch, libraries, stream.remote.request(confirm, Confirmed)

    def _continue_handover(
        self, epoch: int, libraries: Future[LibraryData], reply: Future[Confirmed]
    ) -> None:
        # An earlier release denies a call that it does not know.
        is_valid = reply.result == Confirmed(is_valid=True) or getattr(reply.result, "code", "") == "DENIED"
        if is_valid and libraries.is_done:
            self.promote(self._state.upstream, Promote(epoch=epoch))

    def _begin_promotion(self, promotion: Promotion) -> None:
        self.close_links()
        self._state.role, self._handover = promotion, None
        self._node.tell_workers()

    def _continue_promotion(self, promotion: Promotion) -> None:
        node, state, in_cluster = self._node, self._state, self._node.settings.in_cluster
        if state.is_syncing and in_cluster and not self._empty(promotion):
            return
        if state.is_syncing:
            self._log.warning("promoted in the middle of a full sync: the data are a mixture of old and new")
        # In a cluster the lease has fenced the former primary.
        fence = "" if in_cluster or promotion.is_split else state.upstream
        if promotion.is_split:
            # With an unchanged epoch, either side can follow the other again.
            promotion.epoch, state.fences = state.epoch, []
            node.splits.add(state.upstream, "primary")
        elif fence and node.has_never_synced:
            self._log.warning(NEVER_SYNCED)
        self._drop_links()
        if state.is_primary:
            state.forget_positions()
        else:
            self._log.info("promoted", epoch=promotion.epoch)
        state.take_over(promotion.epoch, node.heads(), fence)
        self._fencing.restart()
        node.tell_workers()
        for caller in promotion.callers:
            self.reply_when_told(caller)

    def _empty(self, promotion: Promotion) -> bool:
        """By a sync that confirms no entry. Returns whether that has ended."""
        if promotion.emptying is None:
            self._log.warning("promoted during a full sync: the incomplete data are deleted")
            promotion.emptying = Walk(self._node.applier, ["mark", "sweep"], None)
        if promotion.emptying.advance():
            self._state.forget_positions()
            self._state.begin_history(Completeness.COMPLETE)
        return not self._state.is_syncing

    # --- switchover ---------------------------------------------------------------------------------
    def switch_to(self, caller: Caller, to: str) -> None:
        """Hand the role over to a replica, given by its name, id or address. Raises ConfigError."""
        node, now = self._node, self._context.now
        if not self._state.is_primary:
            raise ConfigError("only a primary can start a switchover")
        if node.settings.peers:
            raise ConfigError(_HAS_PEERS)
        connected = [one for one in node.acks.followers.values() if one.is_connected(now)]
        found = [one for one in connected if to in (one.replica_id, one.name, one.router)]
        # After a cold start, a replica's former id counts as connected for a moment.
        found = list({one.router: one for one in sorted(found, key=lambda one: one.heard_at)}.values())
        if len(found) != 1:
            raise ConfigError(
                f"{len(found)} connected replicas are named {to!r}; a switchover needs exactly one"
            )
        if not found[0].router:
            raise ConfigError(f"{to!r} does not announce an address: start it with --listen or --announce")
        if not self._state.may_be_replaced:
            self._state.successor = 0
        elif self._state.successor not in (0, _word_of(found[0].replica_id)):
            advice = "wait for it, or `shmcache promote` this instance first"
            raise ConfigError(f"the target of an earlier switchover may be the primary by now: {advice}")
        heads = node.heads()
        close = [one for one in connected if node.acks.is_close(one, heads)]
        self._end_switchover(ConfigError("another switchover has replaced this one"))
        self._switchover = Switchover(found[0], now + SWITCHOVER_S_MAX, caller, close)
        node.is_paused = True
        self._log.info("switchover started", to=found[0].name)
        node.tell_workers()

    def _continue_switchover(self, switchover: Switchover, now: float) -> None:
        node, target = self._node, switchover.target
        switchover.stopped |= node.told.is_done
        if self._state.is_primary and switchover.ready_to_hand_over(node.heads(), now):
            call = Promote(epoch=self._state.epoch + 1, libraries=node.libraries.digest())
            self._context.emit(Notify(target.route, call))
            switchover.asked_at, self._state.offered_epoch = now, call.epoch
        if now > switchover.until and not self._state.may_be_replaced:
            text = "the replica did not catch up in time"
            self._log.warning(f"switchover aborted: {text}", to=target.name)
            self._end_switchover(ResponseError("TIMEOUT", f"{text}; nothing has changed"))
            self._resume()
        elif now > switchover.until:
            # The replica may have taken the role, so writes stay paused until it says so.
            text = "the replica has not answered"
            refused = "writes are refused until its role is known"
            self._log.error(f"{text} the switchover request; {refused}", to=target.name)
            advice = "repeat the switchover, or `shmcache promote` makes this instance the primary again"
            self._end_switchover(ResponseError("UNAVAILABLE", f"{text}; {advice}"))

    def on_confirm(self, call: Confirm) -> Confirmed:
        """At most one replica gets the role, and only with every write."""
        state, followed, switchover = self._state, call.followed, self._switchover
        is_offered = state.is_primary and state.may_be_replaced and call.epoch == state.offered_epoch
        has_all = followed and (followed.history, followed.positions) == (state.history, self._node.heads())
        caller = _word_of(call.replica)
        is_target = switchover is None or switchover.target.replica_id == call.replica
        is_chosen = state.successor == caller if state.successor else is_target
        if is_valid := bool(is_offered and has_all and is_chosen):
            state.successor = caller
        return Confirmed(is_valid)

    def _end_switchover(self, result: object) -> None:
        if self._switchover is not None:
            self._context.emit(Answer(self._switchover.caller, result))
        self._switchover = None

    def _resume(self) -> None:
        if self._node.is_paused:
            self._node.is_paused, self._state.offered_epoch = False, 0
            self._end_switchover(ConfigError("another role change has cancelled the switchover"))
            self._node.tell_workers()
