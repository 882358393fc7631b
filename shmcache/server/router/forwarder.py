"""Writes that a replica's router forwards to the primary: what is sent, held back and given up. No I/O.

No request is ever sent twice from here. A reply is held until this replica has applied all that the primary
had logged when it replied, so the client reads its own write in whichever shards it took place.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple, Protocol

from ...limits import (
    CLIENT_RESEND_BYTES_PER_S,
    CLOCK_ASK_MS,
    FORWARD_DRAIN_MS_MAX,
    FORWARD_HOLD_MARGIN_MS,
    FORWARD_HOLD_MS_MAX,
    FORWARD_LOST_TIMEOUTS,
    FORWARD_PROBES_PER_TIMEOUT,
    ROUTER_BACKLOG_BYTES_MAX,
)
from ...protocol.shm.slot_table import SlotTable
from ...protocol.wire import codec, envelopes, frames
from .upstream_clock import UpstreamClock

Message = list[bytes]
Key = tuple[tuple[bytes, ...], int]
"""Route and request id. A replica behind this one forwards the requests of many clients."""

MAY_BE_EXECUTED: Final = "; the write may or may not have been executed"


@dataclass(frozen=True, slots=True)
class Primary:
    """Where writes go."""

    address: str
    """Empty while a cluster node knows of no primary."""
    term: bytes = b""
    """In a cluster: `envelopes.term_of` that primary."""
    failover_us: int = 0
    """In a cluster: its `failover_after`, which the timeouts here scale with."""


class Wire(Protocol):
    """One connection to a primary's router."""

    is_broken: bool

    def send(self, message: Message) -> bool:
        """False if nothing was sent."""

    def close(self) -> None:
        """Deliver the replies that have arrived, and discard what is not sent yet."""


class Replica(Protocol):
    """What this instance has of its primary."""

    @property
    def primary_table(self) -> SlotTable:
        """Without shards until the relay's handshake."""

    def has_applied(self, stamps: Sequence[int]) -> bool: ...


class _Sent(NamedTuple):
    header: frames.Header
    size_bytes: int


class _Held(NamedTuple):
    route: Message
    header: bytes
    payload: bytes
    stamps: tuple[int, ...]
    slot: int
    until_us: int


class _Connection:
    wire: Wire

    def __init__(self, primary: Primary, now: int) -> None:
        self.primary = primary
        probe_us = primary.failover_us // FORWARD_PROBES_PER_TIMEOUT
        self.clock = UpstreamClock(probe_us or CLOCK_ASK_MS * 1000)
        self.pending: dict[Key, _Sent] = {}
        self.pending_bytes = 0
        self.silent_since_us: int | None = now
        """When the first question was sent after which nothing has arrived."""
        self.arrive_by_us = 0
        """After this time the primary refuses every request that was sent so far."""
        self.retired_us = 0

    def silence_us(self, now: int) -> int:
        return 0 if self.silent_since_us is None else now - self.silent_since_us

    def is_silent(self, now: int) -> bool:
        """In a cluster: whether the answer to a question is two probe intervals late."""
        limit_us = 2 * self.primary.failover_us // FORWARD_PROBES_PER_TIMEOUT
        return 0 < limit_us < self.silence_us(now)

    def is_lost(self, now: int) -> bool:
        """In a cluster: whether to connect again. A request is given up only when it can no longer arrive."""
        if not 0 < self.primary.failover_us < self.silence_us(now):
            return False
        return not self.pending or now > self.arrive_by_us


class Forwarder:
    def __init__(
        self,
        connect: Callable[[Primary, Callable[[Message], None]], Wire | None],
        replica: Replica,
        finish: Callable[[Message, int, Message | None], None],
        clock: Callable[[], int],
    ) -> None:
        """`finish` is called once for each request that `send` took: route, request id, reply if any.

        `clock` is the monotonic clock in microseconds.
        """
        self._connect, self._replica, self._finish, self._clock = connect, replica, finish, clock
        self.primary: Primary | None = None
        self._current: _Connection | None = None
        self._retired: _Connection | None = None
        """To the former primary, while it still answers what it was sent."""
        self._opened_us = 0
        self._held: deque[_Held] = deque()
        self._held_keys: set[Key] = set()
        self._held_bytes = 0

    @property
    def is_active(self) -> bool:
        """Whether writes belong here. A cluster node's own workers would refuse them as READONLY."""
        return self._current is not None or (self.primary is not None and bool(self.primary.term))

    @property
    def is_ready(self) -> bool:
        """Whether to send now. A write that waits instead is known not to have been executed."""
        connection = self._current
        if connection is None or connection.wire.is_broken or not connection.clock.is_known:
            return False
        if not connection.primary.term:
            return True
        return self._replica.primary_table.shards > 0 and not connection.is_silent(self._clock())

    @property
    def is_holding(self) -> bool:
        return bool(self._held)

    def follow(self, primary: Primary | None) -> None:
        """Send later writes to another primary, or to none."""
        former, self._current, self.primary = self._current, None, primary
        # A role change takes several steps, and only the first leaves requests behind.
        if former is not None and former.pending:
            self._close_retired()
            self._retired, former.retired_us = former, self._clock()
        elif former is not None:
            former.wire.close()
        # Stamps of the former primary say nothing about the logs of the next.
        self._release_all()
        self._open()

    def close(self) -> None:
        self.follow(None)
        self._close_retired("the router stopped")

    def send(self, message: Message, header: frames.Header) -> bool:
        """False if the request was not sent. Only while `is_ready`."""
        connection, route = self._current, message[:-2]
        assert connection is not None
        key = (tuple(route), header.request_id)
        if key in self._held_keys:
            # The client has asked again, and its reply is here already.
            self._finish(route, header.request_id, None)
            return True
        envelope, size_bytes, arrive_by_us = envelopes.MARK, len(message[-1]), 0
        if connection.primary.term:
            transfer_us = (connection.pending_bytes + size_bytes) * 1_000_000 // CLIENT_RESEND_BYTES_PER_S
            arrive_by_us = (
                self._clock() + FORWARD_LOST_TIMEOUTS * connection.primary.failover_us + transfer_us
            )
            envelope = envelopes.for_request(connection.clock.there(arrive_by_us), connection.primary.term)
        translated = frames.pack_header(*connection.clock.translated(header))
        if not connection.wire.send([*route, envelope, translated, message[-1]]):
            return False
        connection.arrive_by_us = max(connection.arrive_by_us, arrive_by_us)
        if key in connection.pending:
            # The client has asked again, and the first reply counts.
            self._finish(route, header.request_id, None)
        else:
            connection.pending[key] = _Sent(header, size_bytes)
            connection.pending_bytes += size_bytes
        return True

    @property
    def is_idle(self) -> bool:
        """Whether `tick` has nothing to do."""
        return self.primary is None and self._current is None and self._retired is None and not self._held

    def tick(self) -> None:
        """Probe the primary, and act on timeouts. To be called often."""
        now = self._clock()
        if (retired := self._retired) is not None:
            is_late = now - retired.retired_us > FORWARD_DRAIN_MS_MAX * 1000
            if not retired.pending or retired.wire.is_broken or retired.is_silent(now) or is_late:
                self._close_retired()
            else:
                self._probe(retired, now)
        if (current := self._current) is not None:
            if current.wire.is_broken or current.is_lost(now):
                self._end(current, "the connection to the primary was lost")
                self._open()
            else:
                self._probe(current, now)
        elif self.primary is not None and 0 < self.primary.failover_us < now - self._opened_us:
            self._open()
        self.release()
        if any(held.until_us <= now for held in self._held):
            waiting, self._held = self._held, deque()
            for held in waiting:
                if held.until_us <= now:
                    self._release_early(held)
                else:
                    self._held.append(held)

    def release(self) -> None:
        """Send the replies whose writes can be read here now."""
        while self._held and self._replica.has_applied(self._held[0].stamps):
            self._release(self._held.popleft())

    def _open(self) -> None:
        self._current, self._opened_us = None, self._clock()
        if self.primary is None or not self.primary.address:
            return
        connection = _Connection(self.primary, self._clock())
        if (wire := self._connect(self.primary, partial(self._take, connection))) is not None:
            connection.wire, self._current = wire, connection

    def _probe(self, connection: _Connection, now: int) -> None:
        if (question := connection.clock.question(now)) is None:
            return
        if not connection.wire.send(question):
            connection.clock.ask_again()
        elif connection.primary.term:
            # A router drops replies when its queue is full.
            due_us = now - connection.primary.failover_us
            overdue = [
                key for key, sent in connection.pending.items() if 0 < sent.header.deadline_us < due_us
            ]
            self._give_up(connection, overdue, "the primary did not answer in time")
        if connection.silent_since_us is None:
            connection.silent_since_us = now

    def _close_retired(self, reason: str = "the primary has changed") -> None:
        if self._retired is not None:
            self._end(self._retired, reason)
            self._retired = None

    def _end(self, connection: _Connection, reason: str) -> None:
        connection.wire.close()
        self._give_up(connection, list(connection.pending), reason)

    def _give_up(self, connection: _Connection, keys: list[Key], reason: str) -> None:
        for route, request_id in keys:
            sent = connection.pending.pop((route, request_id))
            connection.pending_bytes -= sent.size_bytes
            header = frames.pack_header(frames.ERROR, sent.header.slot, 0, request_id)
            reply = [header, codec.encode_error("OUTCOMEUNKNOWN", reason + MAY_BE_EXECUTED)]
            # Clients of earlier releases do not know this error. After silence they repeat what they may.
            self._finish([*route], request_id, reply if connection.primary.term else None)

    def _take(self, connection: _Connection, message: Message) -> None:
        now, connection.silent_since_us = self._clock(), None
        if message[0] == connection.clock.route:
            return connection.clock.answer(message, now)
        if len(message) < 4:
            return None
        *route, envelope, header, payload = message
        key = (tuple(route), frames.request_id_of(header))
        if (sent := connection.pending.pop(key, None)) is None:
            return None
        connection.pending_bytes -= sent.size_bytes
        header, stamps = frames.as_forwarded(header), envelopes.read_reply(envelope)
        if not stamps:
            # An error, or an earlier release: then the client waits for the stamp in the header.
            return self._finish(route, key[1], [header, payload])
        held = _Held(route, header, payload, stamps, sent.header.slot, _hold_until(sent.header, now))
        self._held_keys.add(key)
        self._held_bytes += len(payload)
        if connection is not self._current:
            return self._release(held._replace(stamps=()))
        self._held.append(held)
        self.release()
        while self._held_bytes > ROUTER_BACKLOG_BYTES_MAX and len(self._held) > 1:
            self._release_early(self._held.popleft())
        return None

    def _release_all(self) -> None:
        while self._held:
            self._release(self._held.popleft()._replace(stamps=()))

    def _release_early(self, held: _Held) -> None:
        """The client waits for the rest of its time by itself, but only for the shard that it asked."""
        table = self._replica.primary_table._replace(shards=len(held.stamps))
        self._release(held, held.stamps[table.shard_of(held.slot)])

    def _release(self, held: _Held, stamp: int = 0) -> None:
        route, request_id = held.route, frames.request_id_of(held.header)
        self._held_keys.discard((tuple(route), request_id))
        self._held_bytes -= len(held.payload)
        if route[-1] == envelopes.MARK:
            # The replica behind this one waits for the same writes.
            route = [*route[:-1], envelopes.for_reply(held.stamps)]
        self._finish(route, request_id, [held.header[:16] + stamp.to_bytes(8, "little"), held.payload])


def _hold_until(request: frames.Header, now: int) -> int:
    """The write was executed, so its reply must reach the client before the client's deadline."""
    if not request.deadline_us:
        return now + FORWARD_HOLD_MS_MAX * 1000
    left_us = request.deadline_us - now
    return now + min(max(left_us // 2, left_us - FORWARD_HOLD_MARGIN_MS * 1000), FORWARD_HOLD_MS_MAX * 1000)
