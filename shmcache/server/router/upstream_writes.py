"""The writes that a replica has sent to one primary, whose client it is. No I/O.

Each gets exactly one reply, and none is sent twice. The client's `Connection` settles a broken link.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from ..._engine import next_request_id
from ...client.transport.connection import Connection
from ...client.transport.dialing import Link, clock_in
from ...limits import (
    CLIENT_RESEND_BYTES_PER_S,
    FORWARD_DOUBT_S_MAX,
    FORWARD_LOST_TIMEOUTS,
    FORWARD_PROBE_S,
    FORWARD_PROBES_PER_TIMEOUT,
)
from ...protocol.wire import codec, control, envelopes, frames

Message = list[bytes]
OpenLink = Callable[[bytes, int, Callable[[], None]], Link]
"""As for `Dialer`. The link calls the last argument when it has news."""


@dataclass(frozen=True, slots=True)
class Primary:
    """Where writes go."""

    address: str
    """Empty while a cluster node knows of no primary."""
    term: bytes = b""
    """In a cluster: `envelopes.term_of` that primary."""
    failover_us: int = 0
    """In a cluster: its `failover_after`, which the timeouts here scale with."""


@dataclass(slots=True)
class Sent:
    route: Message
    header: frames.Header
    """As the client has sent it."""
    size_bytes: int


class UpstreamWrites:
    """Times are seconds of `clock`."""

    def __init__(
        self,
        primary: Primary,
        open_link: OpenLink,
        answer: Callable[["UpstreamWrites", Sent, Sequence[bytes]], None],
        clock: Callable[[], float],
    ) -> None:
        self.primary, self._answer, self._clock = primary, answer, clock
        self._failover_s = primary.failover_us / 1e6
        self._probe_s = self._failover_s / FORWARD_PROBES_PER_TIMEOUT or FORWARD_PROBE_S
        self._connection = Connection(lambda token, attempt: open_link(token, attempt, self._drain), clock)
        self.pending: dict[int, Sent] = {}
        """By an id of this process: those of a session must rise, and the clients' own ones collide."""
        self._pending_bytes = 0
        self._arrive_by = 0.0
        """In a cluster: after this time the primary refuses every request that was sent so far."""
        self._open_at = self._review_at = clock()
        self._probe, self._probed_at = 0, math.inf
        """The id of the latest probe, and since when one is unanswered."""

    @property
    def is_responsive(self) -> bool:
        """It has a link. In a cluster, no probe's answer is two intervals late."""
        peer = self._connection.peer
        if peer is None or peer.clock is None or not self._connection.is_open:
            return False
        return not self._failover_s or self._silence_s(self._clock()) <= 2 * self._probe_s

    @property
    def message_bytes(self) -> int:
        return self._connection.peer.message_bytes if self._connection.peer else 0

    @property
    def release(self) -> int:
        """Of the primary. Only while `is_responsive`."""
        peer = self._connection.peer
        assert peer is not None
        return peer.release

    def _silence_s(self, now: float) -> float:
        if not self._connection.is_open:
            return now - self._open_at
        return now - max(self._probed_at, self._connection.liveness.silent_since)

    def send(self, route: Message, header: frames.Header, payload: bytes) -> bool:
        """False if it was not sent. Only while `is_responsive`."""
        peer, number, envelope = self._connection.peer, next_request_id(), envelopes.MARK
        assert peer is not None
        assert peer.clock is not None
        if self.primary.term:
            now, transfer_s = self._clock(), (self._pending_bytes + len(payload)) / CLIENT_RESEND_BYTES_PER_S
            arrive_by = now + FORWARD_LOST_TIMEOUTS * self._failover_s + transfer_s
            self._arrive_by = max(self._arrive_by, arrive_by)
            there_us = max(1, int(arrive_by * 1e6) + peer.clock.ahead_us(now))
            envelope = envelopes.for_request(there_us, self.primary.term)
        flags = header.flags & ~frames.CAUGHT_UP
        if not self.pending:
            flags |= frames.CAUGHT_UP
        message = *route, envelope, frames.pack_header(flags, header.slot, header.epoch, number), payload
        if not self._connection.send(number, message, self, header.deadline_us / 1e6 or math.inf):
            return False
        self.pending[number] = Sent(route, header, len(payload))
        self._pending_bytes += len(payload)
        return True

    def take(self, reply: Sequence[bytes], /) -> None:
        number, peer = frames.request_id_of(reply[-2]), self._connection.peer
        if number == self._probe:
            if peer and peer.clock and (theirs_us := clock_in(control.read_reply([*reply]))) is not None:
                peer.clock.learn(theirs_us, self._probed_at, self._clock())
            self._probed_at = math.inf
        else:
            self._end(number, reply)

    def tick(self) -> None:
        """Probe the primary, and act on timeouts. To be called often."""
        now, connection = self._clock(), self._connection
        if connection.is_open:
            self._open_at = now
        # Without a link, the attempt to send makes the connection dial.
        if (now >= self._review_at or not connection.is_open) and self._probe not in connection.waiting:
            self._probe = next_request_id()
            if connection.send(self._probe, control.request("clock", {}, self._probe), self, math.inf):
                self._probed_at = min(self._probed_at, now)
        if self._clock() >= connection.due_at:
            connection.advance()
        if now >= self._review_at:
            self._review_at = now + self._probe_s
            self._give_up_expired(now)
        if self._is_lost(now):
            self.close("the connection to the primary was lost")

    def _is_lost(self, now: float) -> bool:
        if not self._failover_s:
            return not self._connection.is_open and self._silence_s(now) > FORWARD_DOUBT_S_MAX
        # A request is given up only when it can no longer arrive.
        return self._silence_s(now) > self._failover_s and (not self.pending or now > self._arrive_by)

    def _give_up_expired(self, now: float) -> None:
        """Only a live session is sure to answer."""
        if self._connection.peer is None or self._connection.liveness.is_suspect:
            due_us = (now - (self._failover_s or FORWARD_PROBE_S)) * 1e6
            expired = (
                number for number, sent in self.pending.items() if 0 < sent.header.deadline_us < due_us
            )
            self._give_up(expired, "the primary did not answer in time")

    def _drain(self) -> None:
        """A link has news. Mere replies need no `advance`, which makes several system calls."""
        connection = self._connection
        if (peer := connection.peer) is None or connection.dialer.attempts:
            return connection.advance()
        if replies := peer.link.receive():
            connection.take(replies)
        if peer.link.has_ended or self._clock() >= connection.due_at:
            connection.advance()

    def close(self, reason: str) -> None:
        """Deliver the replies that have arrived, and give up the others. A later `tick` connects again."""
        self._connection.advance()
        self._connection.close()
        self._open_at, self._probed_at = self._clock(), math.inf
        self._give_up(self.pending, reason)

    def _give_up(self, numbers: Iterable[int], reason: str) -> None:
        for number in [*numbers]:
            self._connection.waiting.pop(number, None)
            self._end(number, [frames.pack_header(frames.ERROR), outcome_unknown(reason)])

    def _end(self, number: int, reply: Sequence[bytes]) -> None:
        sent = self.pending.pop(number)
        self._pending_bytes -= sent.size_bytes
        self._answer(self, sent, reply)


def outcome_unknown(reason: str) -> bytes:
    return codec.encode_error("OUTCOMEUNKNOWN", f"{reason}; the write may or may not have been executed")
