"""A planned change of roles that loses no write: drain, store the grant, and then offer it."""

from dataclasses import dataclass, field, replace
from math import inf

from shmcache.errors import ConfigError, ResponseError
from shmcache.limits import FETCH_RETRY_MS, ROLE_CHANGE_WAIT_S, SWITCHOVER_S_MAX, SWITCHOVER_SIBLINGS_S

from .acks import Follower
from .effects import Answer, Caller, Notify
from .messages import Confirm, Confirmed, Promote
from .node import Node
from .succession.ancestry import Grant, usable

HAS_PEERS = "this instance has active-active peers, so it cannot also be a replica"


@dataclass(slots=True)
class Switchover:
    """One that is under way. `until`: monotonic seconds, when it is given up."""

    target: Follower
    until: float
    caller: Caller
    siblings: list[Follower] = field(default_factory=list)
    """Other close replicas. With all writes they can follow the new primary without a full sync."""
    siblings_until: float = inf
    stored_by: float = 0.0
    """Until then the grant waits for the disk."""
    stopped: bool = False
    """No worker takes writes any more."""
    asked_at: float | None = None
    """When the replica was last told to take the role: from the first time on only it knows who is the primary."""

    def ready_to_hand_over(self, heads: dict[int, int], now: float) -> bool:
        """Whether the replica has everything and is to be asked now, again if it has not answered: the first may have been lost."""
        if not self.stopped or (self.asked_at is not None and now - self.asked_at < FETCH_RETRY_MS / 1000):
            return False
        self.siblings_until = min(self.siblings_until, now + SWITCHOVER_SIBLINGS_S)
        awaited = [self.target, *(self.siblings if now < self.siblings_until else ())]
        return all(follower.has(heads) for follower in awaited)


class Switchovers:
    """The primary's side. Its pause is no role: it lasts through a tentative demotion, as the grant does."""

    def __init__(self, node: Node) -> None:
        self._node, self._state, self._context, self._log = node, node.state, node.context, node.context.log
        self.current: Switchover | None = None

    def begin(self, caller: Caller, to: str) -> None:
        """Hand the role over to a replica, given by its name, id or address. Raises ConfigError."""
        node, now = self._node, self._context.now
        if not self._state.is_primary:
            raise ConfigError("only a primary can start a switchover")
        if node.settings.peers:
            raise ConfigError(HAS_PEERS)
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
        if (grant := self._state.ancestry.grant) and grant.replica_id != found[0].replica_id:
            advice = "wait for it, or `shmcache promote` this instance first"
            raise ConfigError(f"the target of an earlier switchover may be the primary by now: {advice}")
        heads = node.heads()
        close = [one for one in connected if node.acks.is_close(one, heads)]
        self.end(ConfigError("another switchover has replaced this one"))
        self.current = Switchover(found[0], now + SWITCHOVER_S_MAX, caller, close)
        node.is_paused = True
        self._log.info("switchover started", to=found[0].name)
        node.tell_workers()

    def advance(self, switchover: Switchover, now: float) -> None:
        node, target = self._node, switchover.target
        switchover.stopped |= node.told.is_done
        if self._state.is_primary and switchover.ready_to_hand_over(node.heads(), now):
            if self._state.ancestry.grant is None:
                term = node.new_term("promotion", self._state.epoch + 1)
                term = replace(term, name=target.name[:40], address=usable(target.router), is_exact=True)
                self._state.ancestry = replace(self._state.ancestry, grant=Grant(term, target.replica_id))
                switchover.stored_by = now + ROLE_CHANGE_WAIT_S
            # From here on, a reboot makes this instance a replica of the target.
            if node.role_file.is_settled or now >= switchover.stored_by:
                call = Promote(epoch=self._state.epoch + 1)
                self._context.emit(Notify(target.route, call))
                switchover.asked_at = now
        if now > switchover.until and self._state.ancestry.grant is None:
            text = "the replica did not catch up in time"
            self._log.warning(f"switchover aborted: {text}", to=target.name)
            self.end(ResponseError("TIMEOUT", f"{text}; nothing has changed"))
            self.resume()
        elif now > switchover.until:
            # The replica may have taken the role, so writes stay paused until it says so.
            text = "the replica has not answered"
            refused = "writes are refused until its role is known"
            self._log.error(f"{text} the switchover request; {refused}", to=target.name)
            advice = "repeat the switchover, or `shmcache promote` makes this instance the primary again"
            self.end(ResponseError("UNAVAILABLE", f"{text}; {advice}"))

    def on_confirm(self, call: Confirm) -> Confirmed:
        """At most one replica gets the role, and only with every write."""
        state, followed, grant = self._state, call.followed, self._state.ancestry.grant
        has_all = followed and (followed.history, followed.positions) == (state.history, self._node.heads())
        if grant and has_all and state.is_primary and (call.replica, call.epoch) == (grant.replica_id, grant.term.epoch):
            return Confirmed(is_valid=True, term=grant.term, replica=state.replica_id)
        return Confirmed(is_valid=False)

    def end(self, result: object) -> None:
        if self.current is not None:
            self._context.emit(Answer(self.current.caller, result))
        self.current = None

    def resume(self) -> None:
        if self._node.is_paused:
            self._node.is_paused = False
            self.end(ConfigError("another role change has cancelled the switchover"))
            self._node.tell_workers()
