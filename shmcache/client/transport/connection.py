"""A connection to a ZeroMQ server, and its requests. No I/O: the links and the clock are arguments.

    unsent ──▶ sent ──────────────────────────────▶ answered
                └─ the link breaks ─▶ in doubt ─▶ settled on the next link

Each request in `waiting` gets one reply: the server's, or an error that tells what is known of it. No
write is sent twice from here. See docs/internals/connections.md.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple, Protocol

from ..._engine import next_request_id
from ...errors import CacheTimeout, NotAuthorized, ReleaseMismatch, ShmcacheError
from ...limits import (
    CLIENT_DIAL_AGAIN_S,
    CLIENT_FIRST_CHECK_S,
    CLIENT_RETRY_DELAY_MAX_MS,
    OUTCOMES_IDS_MAX,
)
from ...protocol.releases import check_release
from ...protocol.wire import codec, control_messages, frames
from ..routing.endpoints import FORGOTTEN, REFUSED
from ..routing.exchange import refusal_of
from ..routing.policy import retry_delay, tries_again
from .dialing import Dialer, Link, Message, Peer, clock_in
from .liveness import Liveness

_NEVER_RAN: Final = "UNAVAILABLE", "the connection broke; not executed"
_MAY_HAVE_RUN: Final = "the write may or may not have been executed"
_UNKNOWN: Final = "OUTCOMEUNKNOWN", f"the connection broke before the reply arrived; {_MAY_HAVE_RUN}"
_FORGOTTEN: Final = FORGOTTEN, f"the connection broke, and the router has not kept the reply; {_MAY_HAVE_RUN}"
_ELSEWHERE: Final = FORGOTTEN, f"the connection broke, and now leads to another node; {_MAY_HAVE_RUN}"
_ERROR: Final = frames.ERROR


class Receiver(Protocol):
    def take(self, reply: Any, /) -> None:
        """Gets a `Message`. It must not call the connection."""


class _Session(NamedTuple):
    token: bytes
    router: bytes
    node: str
    epoch: int
    """As of the link's start."""
    silent_since: float

    def may_run_beside(self, peer: Peer[Any]) -> bool:
        """Whether the new link leads to another node, and no failover has followed the request."""
        return self.node != peer.node and (peer.epoch <= self.epoch or peer.epoch_at < self.silent_since)


def _call(link: Link, name: str, arguments: dict[str, Any]) -> int:
    """Send a control call. Returns its request id, or 0 if it was not sent."""
    number = next_request_id()
    return number if link.send(control_messages.request(name, arguments, number)) else 0


class Connection[L: Link]:
    """Its driver calls `advance` at `due_at`, and when a link signals. Only `advance` replaces links."""

    def __init__(
        self,
        open_link: Callable[[bytes, int], L],
        clock: Callable[[], float],
        *,
        is_probe: bool = False,
        is_local: bool = False,
        router: str = "",
    ) -> None:
        """`open_link`: as for `Dialer`. `is_probe`: see `endpoints.PROBE`. `is_local`: a Unix socket.

        `router`: the address, if it is a router's. Each new link then checks the server's release.
        """
        self._clock, self.is_probe, self._is_local, self._router = clock, is_probe, is_local, router
        self.dialer = Dialer(open_link, clock, greets=not is_probe)
        self.peer: Peer[L] | None = None
        self.waiting: dict[int, Receiver] = {}
        """By request id. A caller that gives up removes its entry."""
        self.due_at = math.inf
        self.liveness = Liveness()
        self.lost_at = math.inf
        """Since when the link was silent that was last replaced for that."""
        self._doubts: dict[int, _Session] = {}
        self._probes: dict[int, Message] = {}
        self._ping = 0, 0.0
        """The request id of the unanswered `clock` call, or 0, and when it was sent."""
        self._query: tuple[int, list[int]] = 0, []
        """The same of the `outcomes` call, and the requests that it asks about."""
        self._query_at, self._queries = 0.0, 0
        self._is_closing = False
        """The router has ended the session, and is refusing what was sent since."""
        self._wanted_until = -math.inf
        self._refusal, self._refused_until = ("", ""), -math.inf
        """The error for refused keys or too old a server, and until when requests get it at once."""

    @property
    def is_open(self) -> bool:
        return self.peer is not None and not (self._is_closing or self.peer.link.has_ended)

    @property
    def awaits_ping(self) -> bool:
        return bool(self._ping[0])

    # --- requests ------------------------------------------------------------------------------------
    def send(self, number: int, message: Message, receiver: Receiver, until: float) -> bool:
        """False: it stays unsent, and the caller may try again. The server starts it only before `until`."""
        now, peer = self._clock(), self.peer if self.is_open else None
        if peer is None and now < self._refused_until:
            self._refused_until = min(self._refused_until, now + retry_delay(1))
            receiver.take(refusal_of(number, *self._refusal))
            return True
        if peer is None or not self._transmit(peer, message, until, now):
            self._wanted_until, self.due_at = min(until, now + CLIENT_RETRY_DELAY_MAX_MS / 1000), now
            if not self.is_probe:
                return False
        if self.is_probe:
            self._probes[number] = message
        self.expect(number, receiver)
        return True

    def _transmit(self, peer: Peer[L], message: Message, until: float, now: float) -> bool:
        if (clock := peer.clock) is not None and until < math.inf:
            is_too_vague = clock.error_s(now) >= until - now
            if is_too_vague or now > clock.valid_until:
                self._send_ping(peer)
            if is_too_vague:
                return False
            *hops, header, payload = message
            message = *hops, frames.with_deadline(header, int(until * 1e6) + clock.ahead_us(now)), payload
        return peer.link.send(message)

    def expect(self, number: int, receiver: Receiver) -> None:
        """This request was sent on the present link."""
        self.waiting[number] = receiver
        if self.liveness.silent_since == math.inf:
            self.liveness.silent_since = now = self._clock()
            if self.due_at == math.inf and self.peer is not None:
                self.due_at = now + min(self.peer.link.poll_s, CLIENT_FIRST_CHECK_S)
        elif self.liveness.is_suspect:
            # The caller may give up before the next timer.
            now = self._clock()
            self._wanted_until = now + CLIENT_DIAL_AGAIN_S
            self.due_at = min(self.due_at, max(now, self.dialer.next_at))

    def take(self, replies: Sequence[Message]) -> None:
        """Replies from the present link: at least one."""
        waiting = self.waiting
        for reply in replies:
            header = reply[-2]
            receiver = waiting.pop(number := int.from_bytes(header[8:16], "little"), None)
            if header[1] & _ERROR:
                reply = self._take_refusal(number, reply)
            if receiver is not None:
                receiver.take(reply)
            elif number in (self._ping[0], self._query[0]) and number:
                self._take_own(number, control_messages.read_reply([*reply]))
        self.liveness.restart(self._clock() if waiting or self._ping[0] else math.inf)

    def _take_refusal(self, number: int, reply: Message) -> Message:
        peer = self.peer
        assert peer is not None
        error = codec.decode_error(reply[-1])
        if isinstance(error, CacheTimeout):
            # One of the hosts may have been suspended.
            self._send_ping(peer)
        if getattr(error, "code", "") != "NOSESSION":
            return reply
        if not self._is_closing:
            # The refusal of this ping follows those of all other requests, which are then not in doubt.
            self._is_closing, self._ping = True, (0, 0.0)
            self._send_ping(peer)
        elif number == self._ping[0]:
            peer.link.has_ended = True
        return refusal_of(number, *_NEVER_RAN)

    def _take_own(self, number: int, result: Any) -> None:
        self.due_at = now = self._clock()
        if number == self._query[0]:
            return self._settle(result, now)
        if self.peer and self.peer.clock and (theirs_us := clock_in(result)) is not None:
            self.peer.clock.learn(theirs_us, self._ping[1], now)
        self._ping = 0, 0.0

    def _send_ping(self, peer: Peer[L]) -> None:
        if not self._ping[0]:
            self.due_at = now = self._clock()
            self._ping = _call(peer.link, "clock", {}), now
            self.liveness.silent_since = min(self.liveness.silent_since, now)

    def _end(self, numbers: Iterable[int], code: str, text: str) -> None:
        for number in [*numbers]:
            self._answer(number, refusal_of(number, code, text))

    def _answer(self, number: int, reply: Message) -> None:
        self._doubts.pop(number, None)
        if (receiver := self.waiting.pop(number, None)) is not None:
            receiver.take(reply)

    # --- links ---------------------------------------------------------------------------------------
    def advance(self) -> None:
        self._read()
        now, peer, due = self._clock(), self.peer, [math.inf]
        self._probes = {number: one for number, one in self._probes.items() if number in self.waiting}
        # A router that has ended the session may drop replies, also on a Unix socket.
        is_watched = self._is_closing or not self._is_local
        if peer is not None and is_watched and (self.liveness.needs_ping(peer, now) or self._is_closing):
            self._send_ping(peer)
        if peer is None or self.liveness.is_suspect:
            due += self._dial(now)
        else:
            self.dialer.close()
        if (peer := self.peer) is not None:
            due.append(self._ask_outcomes(peer, now))
            if (silent_since := self.liveness.silent_since) < math.inf:
                due += [now + max(peer.link.poll_s, (now - silent_since) / 2)]
                due += [self.liveness.due_at(peer, now)] if is_watched else []
        self.due_at = min(due)
        # A ZeroMQ socket signals only after a read that has found nothing.
        self._read()

    def _read(self) -> None:
        if (peer := self.peer) is not None:
            if replies := peer.link.receive():
                self.take(replies)
            if peer.link.has_ended:
                self._drop(peer)

    def _dial(self, now: float) -> list[float]:
        """Returns the times at which it has more to do."""
        dialer = self.dialer
        is_wanted = bool(self.waiting) or now < self._wanted_until
        if self.peer is not None:
            # Calls with short timeouts have given up by now, and the next ones need a live link.
            is_wanted |= now < self.liveness.suspect_at + CLIENT_DIAL_AGAIN_S
        if (peer := dialer.advance(now, may_begin=is_wanted)) is not None:
            self._adopt(peer, now)
            return []
        if self.peer is None and isinstance(dialer.error, NotAuthorized):
            self._refuse(REFUSED, str(dialer.error), now)
            return []
        if self._is_local and isinstance(dialer.error, ConnectionRefusedError | FileNotFoundError):
            # Over TCP that could be a proxy, and the router might still know the outcomes.
            self._end(self._doubts, *_UNKNOWN)
        polls = [now + min(one.link.poll_s, CLIENT_DIAL_AGAIN_S) for one in dialer.attempts]
        return [*polls, dialer.next_at] if is_wanted else polls

    def _refuse(self, code: str, text: str, now: float) -> None:
        self._refusal, self._refused_until = (code, text), now + CLIENT_DIAL_AGAIN_S
        self._wanted_until = -math.inf
        self._end(self._probes, code, text)
        self._end(self._doubts, *_UNKNOWN)
        self.dialer.close()

    def _adopt(self, peer: Peer[L], now: float) -> None:
        if self.peer is not None:
            self.lost_at = self.liveness.silent_since
            self.liveness.back_off(self.peer, now)
            self._drop(self.peer)
        try:
            if self._router:
                check_release(peer.release, f"the server at {self._router}")
        except ReleaseMismatch as error:
            peer.link.close()
            return self._refuse("RELEASE", str(error), now)
        self.peer, self._refused_until = peer, -math.inf
        unknown = {number: one for number, one in self._doubts.items() if one.router != peer.router}
        self._end((number for number, one in unknown.items() if one.may_run_beside(peer)), *_ELSEWHERE)
        self._end(unknown, *_UNKNOWN)
        for message in self._probes.values():
            peer.link.send(message)
        self.liveness.restart(now if self.waiting else math.inf)

    def _drop(self, peer: Peer[L]) -> None:
        self.peer, self._is_closing = None, False
        self._ping, self.due_at = (0, 0.0), self._clock()
        self._forget_query()
        silent_since = self.liveness.silent_since
        self.liveness.restart(math.inf)
        peer.link.close()
        if peer.router is not None:
            session = _Session(peer.token, peer.router, peer.node, peer.epoch, silent_since)
            self._doubts = dict.fromkeys(self.waiting, session) | self._doubts
        elif not self.is_probe:
            self._end(self.waiting, *_UNKNOWN)

    def _forget_query(self) -> None:
        self._query, self._query_at, self._queries = (0, []), 0.0, 0

    # --- requests in doubt ---------------------------------------------------------------------------
    def _ask_outcomes(self, peer: Peer[L], now: float) -> float:
        """Returns when to call it again."""
        if is_due := not self._query[0] and now >= self._query_at:
            self._doubts = {number: one for number, one in self._doubts.items() if number in self.waiting}
        if is_due and self._doubts:
            session = next(iter(self._doubts.values()))
            own = (number for number, one in self._doubts.items() if one == session)
            numbers = [*islice(own, OUTCOMES_IDS_MAX)]
            self._query = _call(peer.link, "outcomes", {"token": session.token, "ids": numbers}), numbers
            self._queries += 1
            self._query_at = now + retry_delay(self._queries)
        return self._query_at if self._doubts and not self._query[0] else math.inf

    def _settle(self, outcomes: Any, now: float) -> None:
        (_, numbers), self._query = self._query, (0, [])
        if isinstance(outcomes, ShmcacheError) and tries_again(outcomes):
            return
        if not isinstance(outcomes, list) or len(outcomes) != len(numbers):
            outcomes = ["forgotten"] * len(numbers)
        for number, outcome in zip(numbers, outcomes, strict=True):
            if outcome == "pending":
                if number in self._doubts:
                    # The others have their turn first.
                    self._doubts[number] = self._doubts.pop(number)
                continue
            self._query_at, self._queries = now, 0
            if isinstance(outcome, list):
                self._answer(number, outcome)
            else:
                self._end([number], *(_NEVER_RAN if outcome == "never" else _FORGOTTEN))

    # --- the end -------------------------------------------------------------------------------------
    def rest(self) -> None:
        """Give up all requests. The link, an unfinished handshake and an unanswered ping stay."""
        self.waiting.clear()
        self._doubts, self._probes, self.lost_at = {}, {}, math.inf
        self._forget_query()
        if self.awaits_ping:
            return
        self.liveness.restart(math.inf)
        self.due_at = math.inf
        if self.peer is not None:
            self.dialer.close()

    def close(self) -> None:
        self.rest()
        self.dialer.close()
        if self.peer is not None:
            self._drop(self.peer)
