"""Writes that a replica's router forwards to the primary: what is sent, held back and given up. No I/O.

No request is ever sent twice from here. A reply is held until this replica has applied all that the primary
had logged when it replied, so the client reads its own write in whichever shards it took place. During a sync
that could take minutes, so a client that can read from the primary instead gets its reply at once.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from ..._engine import SESSION_PREFIX
from ...client.routing.endpoints import FORGOTTEN
from ...errors import ReleaseMismatch
from ...limits import (
    FORWARD_DRAIN_MS_MAX,
    FORWARD_HOLD_MARGIN_MS,
    FORWARD_HOLD_MS_MAX,
    FORWARD_REPLICAS_MAX,
    ROUTER_BACKLOG_BYTES_MAX,
)
from ...protocol.releases import check_release
from ...protocol.shm.slot_table import SlotTable
from ...protocol.wire import codec, envelopes, frames
from .upstream_writes import Message as Message
from .upstream_writes import OpenLink, Sent, UpstreamWrites, outcome_unknown
from .upstream_writes import Primary as Primary


class Replica(Protocol):
    """What this instance has of its primary."""

    @property
    def primary_table(self) -> SlotTable:
        """Without shards until the relay's handshake."""

    @property
    def is_syncing(self) -> bool: ...

    def has_applied(self, stamps: Sequence[int]) -> bool: ...


class _Held(NamedTuple):
    route: Message
    header: bytes
    payload: bytes
    stamps: tuple[int, ...]
    slot: int
    until_us: int
    may_be_late: bool


class Forwarder:
    def __init__(
        self,
        connect: Callable[[Primary], OpenLink | None],
        replica: Replica,
        finish: Callable[[Message, int, Message], None],
        clock: Callable[[], int],
    ) -> None:
        """`finish` is called once for each request that `send` took: route, request id, reply.

        `clock` is the monotonic clock in microseconds.
        """
        self._connect, self._replica, self._finish, self._clock = connect, replica, finish, clock
        self.primary: Primary | None = None
        self._current: UpstreamWrites | None = None
        self._retired: UpstreamWrites | None = None
        """To the former primary, while it still answers what it was sent."""
        self._opened_us = self._retired_us = 0
        self._held: deque[_Held] = deque()
        self._held_bytes = 0

    @property
    def is_active(self) -> bool:
        """Whether writes belong here. A cluster node's own workers would refuse them as READONLY."""
        return self._current is not None or (self.primary is not None and bool(self.primary.term))

    @property
    def is_ready(self) -> bool:
        """Whether to send now. A write that waits instead is known not to have been executed."""
        current = self._current
        if current is None or not current.is_responsive:
            return False
        return not current.primary.term or self._replica.primary_table.shards > 0

    @property
    def is_holding(self) -> bool:
        return bool(self._held)

    def follow(self, primary: Primary | None) -> None:
        """Send later writes to another primary, or to none."""
        former, self._current, self.primary = self._current, None, primary
        # A role change takes several steps, and only the first leaves requests behind.
        if former is not None and former.pending:
            self._close_retired()
            self._retired, self._retired_us = former, self._clock()
        elif former is not None:
            former.close("the primary has changed")
        # Stamps of the former primary say nothing about the logs of the next.
        self._release_all()
        self._open()

    def close(self) -> None:
        self.follow(None)
        self._close_retired("the router stopped")

    def send(self, message: Message, header: frames.Header) -> bool:
        """False if the request was not sent. Only while `is_ready`."""
        assert self._current is not None
        route = message[:-2]
        if refusal := _refusal(self._current, len(message[-1])):
            reply = [
                frames.pack_header(frames.ERROR, request_id=header.request_id),
                codec.encode_error(*refusal),
            ]
            self._finish(route, header.request_id, reply)
            return True
        return len(route) <= 2 * FORWARD_REPLICAS_MAX and self._current.send(route, header, message[-1])

    @property
    def is_idle(self) -> bool:
        """Whether `tick` has nothing to do."""
        return self.primary is None and self._current is None and self._retired is None and not self._held

    def tick(self) -> None:
        """Probe the primary, and act on timeouts. To be called often."""
        now = self._clock()
        if (retired := self._retired) is not None:
            retired.tick()
            is_late = now - self._retired_us > FORWARD_DRAIN_MS_MAX * 1000
            if not retired.pending or not retired.is_responsive or is_late:
                self._close_retired()
        if self._current is not None:
            self._current.tick()
        elif self.primary is not None and 0 < self.primary.failover_us < now - self._opened_us:
            self._open()
        self.release()
        if self._held:
            waiting, self._held, is_syncing = self._held, deque(), self._replica.is_syncing
            for held in waiting:
                if held.until_us <= now or (held.may_be_late and is_syncing):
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
        if (open_link := self._connect(self.primary)) is not None:
            self._current = UpstreamWrites(self.primary, open_link, self._take, lambda: self._clock() / 1e6)
            self._current.tick()

    def _close_retired(self, reason: str = "the primary has changed") -> None:
        if self._retired is not None:
            self._retired.close(reason)
            self._retired = None

    def _take(self, writes: UpstreamWrites, sent: Sent, reply: Sequence[bytes]) -> None:
        (*hops, header, payload), route, request = reply, sent.route, sent.header
        # The upstream of a chained replica may be in a sync itself.
        is_late_upstream = header[1] & frames.FORWARDED and frames.stamp_of(header)
        header = frames.as_forwarded(frames.renumbered(header, request.request_id))
        is_plain_error = header[1] & frames.ERROR and not route[0].startswith(SESSION_PREFIX)
        if is_plain_error and getattr(codec.decode_error(payload), "code", "") == FORGOTTEN:
            payload = outcome_unknown("the connection to the primary was lost")
        if not hops or not (stamps := envelopes.read_reply(hops[-1])):
            # An error has no stamps.
            return self._finish(route, request.request_id, [header, payload])
        until_us, may_be_late = _hold_until(request, self._clock()), bool(request.flags & frames.MAY_BE_LATE)
        held = _Held(route, header, payload, stamps, request.slot, until_us, may_be_late)
        self._held_bytes += len(payload)
        if writes is not self._current:
            return self._release(held._replace(stamps=()))
        if may_be_late and (self._replica.is_syncing or is_late_upstream):
            return self._release_early(held)
        self._held.append(held)
        self.release()
        while self._held_bytes > ROUTER_BACKLOG_BYTES_MAX and len(self._held) > 1:
            self._release_early(self._held.popleft())
        return None

    def _release_all(self) -> None:
        while self._held:
            self._release(self._held.popleft()._replace(stamps=()))

    def _release_early(self, held: _Held) -> None:
        """The stamp tells the client that its write is late."""
        table = self._replica.primary_table._replace(shards=len(held.stamps))
        self._release(held, max(held.may_be_late, held.stamps[table.shard_of(held.slot)]))

    def _release(self, held: _Held, stamp: int = 0) -> None:
        route, request_id = held.route, frames.request_id_of(held.header)
        self._held_bytes -= len(held.payload)
        if route[-1] == envelopes.MARK:
            # The replica behind this one waits for the same writes.
            route = [*route[:-1], envelopes.for_reply(held.stamps)]
        self._finish(route, request_id, [held.header[:16] + stamp.to_bytes(8, "little"), held.payload])


def _refusal(writes: UpstreamWrites, size: int) -> tuple[str, str] | None:
    """The code and text for a request that this primary must not get."""
    try:
        check_release(writes.release, f"the primary {writes.primary.address}")
    except ReleaseMismatch as error:
        return "RELEASE", str(error)
    if 0 < (most := writes.message_bytes) < size:
        # It would end the link that all clients share.
        text = f"a request of {size} bytes is over the primary's limit of {most}"
        return "LIMIT", f"{text} (--message-size); not executed"
    return None


def _hold_until(request: frames.Header, now: int) -> int:
    """The write was executed, so its reply must reach the client before the client's deadline."""
    if not request.deadline_us:
        return now + FORWARD_HOLD_MS_MAX * 1000
    left_us = request.deadline_us - now
    return now + min(max(left_us // 2, left_us - FORWARD_HOLD_MARGIN_MS * 1000), FORWARD_HOLD_MS_MAX * 1000)
