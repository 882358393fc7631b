"""A promoted primary announces its terms while it leads, because a former one may return at any time."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from shmcache.errors import ConfigError
from shmcache.limits import ANNOUNCE_PAUSE_S_MAX, ANNOUNCEMENTS_MAX, FENCE_RETRY_S, FORMER_PRIMARIES_MAX
from shmcache.protocol.shm.replication import Word

from ..effects import Future
from ..messages import Announce, Announced
from ..node import Node
from ..state import Promotion
from . import rules

_DEMOTE: Final = "run `shmcache demote ADDRESS` at the one whose data should go, with the other's address"
_REASONS: Final = {
    "rival": f"it is a primary too, and neither has succeeded the other: {_DEMOTE}",
    "restored": f"it is a primary too, and the data here were restored or moved: {_DEMOTE}",
    "unrelated": "it is a primary with other data, in the place of a former one: run `shmcache demote` "
    "there to make it a replica, or `shmcache promote` here to leave it independent",
}
_CLAIMS: Final = (
    "it was a replica of this address, and was promoted without its data: run `shmcache demote` at the one "
    "whose data should go, or `shmcache promote` there to leave both independent"
)
_STRAYS: Final = f"it follows another primary, which does not yield to this one: {_DEMOTE}"
REFUSES: Final = (
    "it refuses this primary's announcement, and may still take writes. If its release is older than the "
    "previous one, stop it, upgrade it and start it again; otherwise check its --operator-keys"
)
_NO_REPLY: Final = Announced("", 0, ())


@dataclass(slots=True)
class _Contact:
    due_at: float = 0.0
    pause_s: float = FENCE_RETRY_S
    reply: Future[Any] | None = None
    last: Announced = _NO_REPLY
    strays: int = 0
    """Consecutive replies before which it had heard from another primary."""


class Announcer:
    def __init__(self, node: Node, step_down: Callable[[str, int], None]) -> None:
        """`step_down` gets the address and the epoch of this primary's successor."""
        self._node, self._state, self._context, self._step_down = node, node.state, node.context, step_down
        self._contacts: dict[str, _Contact] = {}
        self._term_id, self._due_at = 0, 0.0

    def tick(self, now: float) -> None:
        """Only at a primary outside a cluster."""
        if self._term_id != (term := self._state.terms[-1]).id:
            self._term_id, self._contacts = term.id, {}
            # An announcement would compete with the reply that ends a switchover.
            self._due_at = now + FENCE_RETRY_S / 10 * term.is_granted
        for address, contact in self._contacts.items():
            if contact.reply is not None and contact.reply.is_done and self._state.is_primary:
                reply, contact.reply = contact.reply.result, None
                self._on_reply(address, contact, reply)
        if now >= self._due_at and self._state.is_primary:
            self._due_at = now + FENCE_RETRY_S / 4
            if rules.announces(self._state.terms) and not self._state.merges:
                self._announce(now)

    def _announce(self, now: float) -> None:
        state, own = self._state, self._node.settings.announce
        former = [*dict.fromkeys(one.address for one in state.terms[::-1] if one.address not in ("", own))]
        addresses = [one for one in (*former, *state.ancestry.members) if one not in ("", own)]
        self._contacts = {one: self._contacts.get(one) or _Contact() for one in addresses}
        connected = {
            id_: one.router for id_, one in self._node.acks.followers.items() if one.is_connected(now)
        }
        # A replica may announce no address, or spell it differently.
        following = {address for address, one in self._contacts.items() if one.last.replica in connected}
        following.update(connected.values())
        following.difference_update(rules.unnotified(state.terms))
        free = ANNOUNCEMENTS_MAX - sum(one.reply is not None for one in self._contacts.values())
        # Containers leave many dead addresses. Together they get about one announcement a second.
        pause_s_max = max(ANNOUNCE_PAUSE_S_MAX, len(self._contacts.keys() - following) * FENCE_RETRY_S)
        for address, contact in self._contacts.items():
            if address in following:
                contact.pause_s = FENCE_RETRY_S
            elif contact.reply is None and now >= contact.due_at and (free := free - 1) >= 0:
                call = Announce(state.replica_id, own, address, state.terms)
                contact.reply = self._context.ask(address, call, Announced)
                contact.due_at = now + contact.pause_s
                # A former primary takes writes until it hears of this one.
                is_urgent = (
                    address in former[:FORMER_PRIMARIES_MAX] and contact.last.replica != state.replica_id
                )
                contact.pause_s = FENCE_RETRY_S if is_urgent else min(2 * contact.pause_s, pause_s_max)

    def _on_reply(self, address: str, contact: _Contact, reply: object) -> None:
        state = self._state
        if getattr(reply, "code", "") == "DENIED":
            self._report(address, contact, REFUSES)
        if not isinstance(reply, Announced):
            return
        if (former := rules.predecessor(state.terms, address)) and not former.has_ended:
            name = former.name or ("" if reply.meeting == "unrelated" else reply.name)
            state.ancestry = state.ancestry.at(address, has_ended=True, name=name)
        # An address that was forgotten here must not return with each reply.
        news = (one for one in reply.members if one not in contact.last.members)
        state.ancestry = state.ancestry.with_members(*news)
        contact.strays = contact.strays + 1 if reply.other_ms > contact.last.other_ms else 0
        contact.last = reply
        # The first two replies may be from before that primary stepped down.
        if reason := _STRAYS if contact.strays > 2 else _REASONS.get(reply.meeting or ""):
            self._report(address, contact, reason)
        else:
            self._node.conflicts.remove(address)
        if reply.meeting == "leads":
            self._step_down(address, reply.epoch)
        elif reply.meeting == "independent":
            state.ancestry = state.ancestry.without(address)

    def _report(self, address: str, contact: _Contact, reason: str) -> None:
        """A conflict expires unless the next reply confirms it."""
        contact.due_at, contact.pause_s = self._context.now + FENCE_RETRY_S, FENCE_RETRY_S
        self._node.conflicts.add(address, reason)

    def release_unrelated(self) -> None:
        """An operator has confirmed this primary."""
        for address, contact in self._contacts.items():
            if contact.last.meeting == "unrelated":
                self._state.ancestry, contact.reply = self._state.ancestry.without(address), None
                self._node.conflicts.remove(address)

    def on_announce(self, call: Announce) -> Announced:
        """Raises ConfigError."""
        node, state = self._node, self._state
        if isinstance(state.role, Promotion):
            raise ConfigError("this instance is being promoted")
        meeting: rules.Meeting | None = None
        if state.merges:
            meeting = "independent"
            self._context.log.warning(
                "a replica of this peer was promoted, and is now independent", replica=call.router
            )
        elif state.is_primary and call.replica != state.replica_id:
            meeting = rules.meet(state.terms, call.terms, call.address, is_empty=not any(node.logs.keys()))
        tails, former = rules.diverge(state.terms, call.terms), rules.predecessor(call.terms, call.address)
        if meeting == "yields" and not (call.router or tails) and former and former.has_ended:
            # With nothing to follow, it would wait for an operator after each reboot.
            meeting = "unrelated"
        if meeting == "yields":
            self._step_down(call.router, call.terms[-1].epoch)
        elif meeting == "rival":
            node.conflicts.add(call.router or call.terms[-1].name, _REASONS[meeting])
        elif meeting == "unrelated" and former and not former.name:
            node.conflicts.add(call.router or call.terms[-1].name, _CLAIMS)
        # A rival would bring back the addresses that an operator has released at the sender.
        members, other_ms = state.ancestry.members if tails and not state.is_primary else (), 0
        if tails and not meeting and "promotion" in rules.kinds(tails[1]):
            node.outdated_term, other_ms = state.terms[-1].id, node.region.word(Word.CURRENT_AS_OF_MS)
        return Announced(node.name, state.epoch, members, meeting, state.replica_id, other_ms)
