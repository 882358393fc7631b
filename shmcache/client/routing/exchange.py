"""Requests out, replies in: what is sent, sent again and given up, without any waiting of its own.

`exchange` is a generator. It yields steps, and whoever drives it (`channels` with threads, `loop` with
asyncio) carries them out: that is all in which the sync and the async client differ. (Most calls are
one native call, and hand over to an exchange when anything but plain results comes: `calls`.)
"""

import math
import time
from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, Self, final, runtime_checkable

from ...errors import (
    REPLICA,
    CacheTimeout,
    LimitExceeded,
    OutcomeUnknown,
    ProtocolError,
    ReadOnly,
    ResponseError,
    ShmcacheError,
    StalePlan,
    Unavailable,
    WrongSet,
)
from ...limits import (
    ARRIVAL_POLL_MS,
    CLIENT_OVERDUE_MS,
    CLIENT_PARKED_POLL_MS,
    CLIENT_POLL_MS,
    CLIENT_RESEND_BYTES_PER_S,
    CLIENT_RESEND_MS,
    OPTIONS_BYTES_MAX,
    REQUEST_BYTES_SOFT_MAX,
)
from ...protocol.commands import READ_ONLY, Args
from ...protocol.repeats import are_repeatable
from ...protocol.waits import wait_ms, with_wait
from ...protocol.wire import frames
from ...protocol.wire.clocks import RemoteClock
from ...protocol.wire.codec import (
    decode_error,
    decode_results,
    encode_commands,
    encode_control,
    encode_error,
    encode_options,
)
from ...protocol.wire.plans import with_epoch
from .explanation import explanation
from .policy import Next, Silence, after_silence, refusal_error, retry_delay, silence_error, tries_again

if TYPE_CHECKING:
    from .nodes import Node

POLL_S = CLIENT_POLL_MS / 1000
_CLOCK_SKEW_S_MIN = 0.1
"""A local server that refuses a request so long before its deadline has another clock."""
_OTHER_TIME_NAMESPACE = (
    "the server's monotonic clock is probably ahead of this process's. Run both in one time namespace, "
    "or upgrade the server and let both read /proc/self/timens_offsets"
)
_OVERDUE_S = CLIENT_OVERDUE_MS / 1000
INQUIRY = encode_commands([])
"""The payload of an inquiry, and of its reply."""
next_request_id = count(1).__next__
_clock = time.monotonic


@final
class Send(NamedTuple):
    """Send one message. Answered by True, or False if the queue to that endpoint is full."""

    endpoint: str
    request_id: int
    header: bytes
    payload: bytes
    until: float = math.inf
    """The call's deadline."""


@final
class Receive(NamedTuple):
    """Wait for a reply until a moment of the monotonic clock. Answered by a `Reply` or None, which may come sooner.

    While a line that owes a reply has ended, the wait takes CLIENT_POLL_MS at most.
    """

    until: float
    catches: bool = False
    """An interrupt or a cancellation of the wait is its answer, too. The steps raise it when they have cleaned up."""


class Reply(NamedTuple):
    header: bytes
    payload: bytes


Step = Send | Receive
Steps = Generator[Step, Any, Any]


class Target(NamedTuple):
    """Where a shard is reached now. It compares equal as long as the same worker is there."""

    endpoint: str
    worker: tuple[int, int]
    """Its pid and generation; zeros behind a router."""
    epoch: int | None = None
    """Of the replica set, for a router in a cluster. Requests are executed only in this epoch."""
    node: "Node | None" = None
    """The cluster node that a tcp client has chosen."""


class Probes(Protocol):
    """A call's search for the primary, as `search.Search` implements it."""

    def ask(self, *, is_urgent: bool, also: "Node | None" = None) -> Generator[Step, Any, float]: ...
    def take(self, reply: Reply | None) -> bool: ...
    def departure(self) -> ShmcacheError | None: ...
    def has_moved(self) -> bool: ...
    def close(self) -> None: ...


class Route(Protocol):
    """Knows where the shards are."""

    where: str
    """For messages to people."""
    epoch: int
    clock: RemoteClock
    """Of the host there, or of the server's time namespace on this host."""
    sees_workers: bool
    """Whether a change of `target` tells that a worker was replaced."""

    message_bytes: int
    """The largest request that is taken there."""

    @property
    def set_epoch(self) -> int | None:
        """The epoch of the replica set; None outside a cluster."""

    def search(self) -> Probes | None:
        """How a call that waits learns of a failover; None if it needs no probes for that."""

    def target(self, slot: int, flags: int = 0) -> Target | None:
        """Where a request with these flags for the slot goes now; None while nobody is there."""

    def replaced(self, target: Target, slot: int, flags: int = 0) -> bool:
        """Whether what was sent there will not be answered any more. A worker that ends in order still answers."""

    def revive(self, deadline: "Deadline") -> Iterable[Step]:
        """A request could not be sent: start the server if it is gone and this client may. Raises StartFailed."""

    def arrived(self, slot: int, stamp: int) -> bool:
        """Whether reads here see the write with this stamp."""

    def forget(self) -> None:
        """A server said MOVED: look again."""

    def fits(self, plan: int, flags: int) -> bool:
        """False if it is known here that a request with this plan tag was split by an outdated slot map."""

    def wrote(self, *, forwarded: bool) -> None:
        """A write was answered: by the instance itself, or by the primary that it forwards to."""


@runtime_checkable
class Arbiter(Protocol):
    """A route that ends some requests which would otherwise be sent again."""

    def final_error(self, request: "Request", refusal: ShmcacheError) -> ShmcacheError | None:
        """The error that a refused request ends with; None: the usual rules apply."""


class Inquiry(Enum):
    """A late reply need not be lost, and a second SET could undo another client's write. So the client asks first.

    An inquiry is an empty batch with the request's id. The router drops it, or answers it after the request. Only
    if its reply comes first is the request lost.
    """

    SENT = auto()
    ANSWERED = auto()
    REPEATED = auto()
    """The request itself was sent again."""


@dataclass(slots=True, eq=False)
class Request:
    """One message to one shard, and where it stands."""

    shard: int
    slot: int
    flags: int
    payload: bytes
    commands: Sequence[Args] = ()
    """What the payload packs; empty for a control call."""
    number: int = 0
    """Request id; a message that is sent again through a router keeps it, so that either reply counts."""
    attempts: int = 0
    sent_to: Target | None = None
    sent_at: float = 0.0
    not_before: float = 0.0
    waits_until: float = 0.0
    """The end of its WAIT, once it has been sent again."""
    refusal: ShmcacheError | None = None
    may_have_happened: bool = False
    """It writes, and was sent before without an answer: a refusal now does not say that nothing was executed."""
    stamp: int = 0
    """Of the shard after the request, as the reply says."""
    forwarded: bool = False
    """It was executed at the primary of the instance that was asked."""
    outcome: bytes | ShmcacheError | None = None
    """The reply's payload, or why there is none."""
    plan: int = 0
    """The tag of the slot map that it depends on (protocol/wire/plans.py); 0: it is right with any map."""
    inquiry: Inquiry | None = None
    is_repeated: bool = False
    """More than an inquiry has followed its first message."""

    @property
    def repeatable(self) -> bool:
        """Whether sending it twice does no harm. Asked only when a reply does not come."""
        return are_repeatable(self.commands)

    def header(self, route: "Route", at: float, endpoint: str) -> bytes:
        """Of the message, which keeps its number when it is sent once more. `at`: its deadline, monotonic clock."""
        number = self.number = self.number or next_request_id()
        flag, deadline_us = frames.deadline_at(at, endpoint, route.clock)
        return frames.pack_header(self.flags | flag, self.slot, self.plan or route.epoch, number, deadline_us)

    def header_for(self, route: "Route", at: float, target: Target) -> bytes:
        """As `header`; in a cluster with the target's epoch and clock."""
        if target.epoch is None:
            return self.header(route, at, target.endpoint)
        number = self.number = self.number or next_request_id()
        clock = target.node.clock if target.node else route.clock if route.sees_workers else None
        flag, deadline_us = frames.deadline_at(at, target.endpoint, clock)
        return frames.pack_header(self.flags | flag, self.slot, with_epoch(self.plan, target.epoch), number, deadline_us)

    def shorten_wait(self, now: float) -> None:
        """Before it is sent again: a command with WAIT asks only for the rest of its time."""
        if asked_ms := wait_ms(self.commands):
            self.waits_until = self.waits_until or self.sent_at + asked_ms / 1000
            options = self.payload.removesuffix(encode_commands(self.commands)) if self.flags & frames.OPTIONS else b""
            left_ms = max(1, math.ceil((self.waits_until - now) * 1000))
            self.commands = [with_wait(self.commands[0], left_ms)]
            self.payload = options + encode_commands(self.commands)

    def is_sent(self, target: Target, now: float) -> None:
        """Note that it went out. `now` on the monotonic clock."""
        self.attempts += 1
        self.sent_to, self.sent_at = target, now


class Deadline:
    """`at` on the monotonic clock, `timeout` in seconds for messages."""

    __slots__ = ("at", "has_doubt", "timeout")

    def __init__(self, at: float, timeout: float) -> None:
        self.at, self.timeout = at, timeout
        self.has_doubt = False
        """An unanswered write of this call is being repeated. The flag outlasts requests that are planned again."""

    @classmethod
    def after(cls, timeout: float) -> Self:
        return cls(_clock() + timeout, timeout)

    def branch(self) -> Self:
        """A copy for one replica set's part of the call. Doubt about a write concerns that part only."""
        copy = type(self)(self.at, self.timeout)
        copy.has_doubt = self.has_doubt
        return copy

    def of_message(self, target: Target) -> float:
        """When a message to it is too late to be executed."""
        return self.at

    def is_renewed(self, target: Target) -> bool:
        """The worker is there; whether it is given more time."""
        return False


@final
class Patience(Deadline):
    """That of somebody who waits as long as the worker lives, however busy it is: only time without one counts."""

    __slots__ = ()

    def of_message(self, target: Target) -> float:
        """Never, unless what becomes of it is not seen from here."""
        return self.at if target.worker == (0, 0) else math.inf

    def is_renewed(self, target: Target) -> bool:
        if target.worker == (0, 0):
            return False
        self.at = _clock() + self.timeout
        return True


def refuse_too_large(route: Route, request: Request) -> bool:
    """Whether a request is larger than the server takes. Then that is its outcome: it would end the connection."""
    size, most = len(request.payload), route.message_bytes
    if size > most:
        request.outcome = LimitExceeded(f"a request of {size} bytes is over the limit of {most} (--message-size); not executed")
    return size > most


def batch_bytes(route: Route) -> int:
    """So large requests may become that could be several."""
    # What stands before a batch counts, too.
    return min(REQUEST_BYTES_SOFT_MAX, max(route.message_bytes - OPTIONS_BYTES_MAX - 64, route.message_bytes // 2))


def calling(call: str, **arguments: Any) -> Request:
    """A control call."""
    return Request(0, 0, frames.CONTROL, encode_control(call, arguments))


def sole(request: Request) -> Any:
    """The one result of a request. Raises what it failed with."""
    return all_of(request)[0]


def all_of(request: Request) -> list[Any]:
    """The results of a request. Raises its failure, or the first error among them."""
    outcome = request.outcome
    if not isinstance(outcome, bytes):
        assert outcome is not None
        raise outcome
    results = decode_results(outcome)
    if not results:
        raise ProtocolError("the reply contains no result")
    for result in results:
        if isinstance(result, ResponseError):
            raise result
    return results


def refusal_of(number: int, code: str, text: str) -> Reply:
    """An error reply that a channel makes itself."""
    return Reply(frames.pack_header(frames.ERROR, request_id=number), encode_error(code, text))


def met_a_replica(route: Route, request: Request, reply: Reply) -> bool:
    """Whether a cluster node refused all writes of the request because its role was changing."""
    if request.flags & (frames.READ_ONLY | frames.CONTROL) or b"READONLY" not in reply.payload or route.set_epoch is None:
        return False
    results = zip(request.commands, decode_results(reply.payload), strict=False)
    writes = [result for command, result in results if command[0] not in READ_ONLY]
    return bool(writes) and all(isinstance(result, ReadOnly) and result.reason == REPLICA for result in writes)


def exchange(
    route: Route, requests: Sequence[Request], deadline: Deadline, reply: Reply | None = None, *, until_first: bool = False
) -> Generator[Step, Any, None]:
    """Fill in every request's `outcome`. Some may be out already, and a `reply` to one of them have come.

    With `until_first` it returns at the first outcome; another exchange can continue the other requests.
    """
    waiting = {request.number: request for request in requests if request.sent_to is not None}
    idle = [request for request in requests if request.sent_to is None]
    pause = POLL_S
    search = route.search()
    try:
        while idle or waiting:
            if idle:
                idle = yield from _send_all(route, idle, waiting, deadline)
            if not idle and not waiting:
                break
            if reply is None:
                until = min([deadline.at, _clock() + pause if waiting else math.inf, *(request.not_before for request in idle)])
                if search is not None:
                    until = min(until, (yield from _watch_nodes(route, search, idle, waiting)))
                reply = yield Receive(until)
            while search is not None and search.take(reply):
                # A node counts as silent only when no reply is left unread.
                reply = yield Receive(_clock())
            if reply is None:
                _review(route, waiting, idle, deadline)
                if search is not None and (error := search.departure()):
                    _abandon(error, waiting, idle, deadline)
            elif (request := waiting.get(frames.request_id_of(reply.header))) is not None:
                if request.inquiry is None or reply.payload != INQUIRY:
                    _take(route, waiting.pop(request.number), reply, idle, deadline)
                elif request.inquiry is Inquiry.SENT:
                    request.inquiry = Inquiry.ANSWERED
                    request.attempts -= 1
                    idle += [] if request in idle else [request]
            if until_first and any(request.outcome is not None for request in requests):
                break
            if search is not None and idle and search.has_moved():
                for request in idle:
                    request.not_before, request.attempts = 0.0, 0
            pause = POLL_S if reply is not None or idle else _pause(route, waiting)
            reply = None
    finally:
        if search is not None:
            search.close()
    yield from _see_own_writes(route, requests, deadline)


def _watch_nodes(route: Route, search: Probes, idle: list[Request], waiting: dict[int, Request]) -> Generator[Step, Any, float]:
    """Probe the nodes if a request was not accepted or its reply is overdue. Returns when to look again."""
    now, due_at, former = _clock(), math.inf, None
    for request in waiting.values():
        assert request.sent_to is not None
        overdue_at = request.sent_at + _OVERDUE_S
        if overdue_at <= now and not request.waits_until and wait_ms(request.commands):
            overdue_at = request.sent_at + CLIENT_RESEND_MS / 1000
        due_at = min(due_at, overdue_at)
        if request.sent_to.epoch != route.set_epoch:
            former = request.sent_to.node
    if not idle and now < due_at:
        return due_at
    return (yield from search.ask(is_urgent=bool(idle), also=former))


def _abandon(error: ShmcacheError, waiting: dict[int, Request], idle: list[Request], deadline: Deadline) -> None:
    """End the requests that another replica set may execute instead."""
    for request in [*idle, *(one for one in waiting.values() if one.repeatable)]:
        if waiting.pop(request.number, None) and not request.flags & (frames.READ_ONLY | frames.CONTROL):
            deadline.has_doubt = True
        request.outcome = error
    idle.clear()


def _pause(route: Route, waiting: dict[int, Request]) -> float:
    """Seconds until the next review. A request that the worker has parked (WAIT) sleeps until it is due to be sent again."""
    if not waiting or not all(wait_ms(request.commands) for request in waiting.values()):
        return POLL_S
    left = min(_resend_at(route, request) or math.inf for request in waiting.values()) - _clock()
    return max(POLL_S, min(left, CLIENT_PARKED_POLL_MS / 1000))


def _resend_at(route: Route, request: Request) -> float | None:
    """When a request without a reply is sent again. None where the directory tells that its worker was replaced."""
    assert request.sent_to is not None
    # A replica's directory tells nothing of the primary's workers.
    if route.sees_workers and not (request.sent_to.worker == (0, 0) and wait_ms(request.commands)):
        return None
    # A waiter's silence is no sign of overload, and only its next copy finds a new worker.
    pauses = min(request.attempts, 2) if request.waits_until else request.attempts
    return request.sent_at + CLIENT_RESEND_MS * pauses / 1000 + len(request.payload) / CLIENT_RESEND_BYTES_PER_S


def _see_own_writes(route: Route, requests: Sequence[Request], deadline: Deadline) -> Generator[Step, Any, None]:
    """Wait until what was written elsewhere (a replica that forwards) can be read here, or the time is over."""
    probes = []
    for request in requests:
        if request.flags & (frames.READ_ONLY | frames.CONTROL) or not request.stamp:
            continue
        if request.forwarded and not route.sees_workers:
            # Nothing to look at from another host: a batch without commands is refused until the write is there.
            payload = encode_options({"after_stamp": request.stamp}) + encode_commands([])
            probes.append(Request(request.shard, request.slot, frames.READ_ONLY | frames.OPTIONS, payload))
        while not route.arrived(request.slot, request.stamp) and _clock() < deadline.at:
            yield Receive(min(deadline.at, _clock() + ARRIVAL_POLL_MS / 1000))
    if probes:
        yield from exchange(route, probes, deadline)


def _send_all(
    route: Route, idle: list[Request], waiting: dict[int, Request], deadline: Deadline
) -> Generator[Step, Any, list[Request]]:
    """Send what may be sent now; returns the requests that are still to be sent."""
    left = []
    for request in idle:
        if request.outcome is not None or refuse_too_large(route, request):
            continue
        now = _clock()
        if now >= deadline.at:
            waiting.pop(request.number, None)
            refusal = request.refusal or Unavailable(_unreachable(route, request, deadline))
            request.outcome = _final(route, request, refusal, deadline)
            continue
        if now < request.not_before:
            left.append(request)
            continue
        target = route.target(request.slot, request.flags)
        if target is not None and target.node is not None and request.number in waiting:
            target = _target_of_copy(request, target, waiting)
        if target is not None and request.plan and not route.fits(request.plan, request.flags):
            waiting.pop(request.number, None)
            request.outcome = _final(route, request, StalePlan(StalePlan.default_code, "the slot map has changed; not executed"), deadline)
            continue
        if target is not None:
            if request.sent_to is not None:
                request.shorten_wait(now)
            inquires = request.number in waiting and request.inquiry is not Inquiry.ANSWERED
            # A worker recognises the copy of a request with WAIT.
            inquires = inquires and bool(request.commands) and not request.waits_until
            message = replace(request, flags=request.flags & frames.READ_ONLY, payload=INQUIRY) if inquires else request
            header = message.header_for(route, deadline.of_message(target), target)
            sent = yield Send(target.endpoint, request.number, header, message.payload, deadline.at)
            if sent:
                request.is_repeated |= request.sent_to is not None and not inquires
                request.inquiry = Inquiry.SENT if inquires else request.inquiry and Inquiry.REPEATED
                request.is_sent(target, now)
                waiting[request.number] = request
                continue
        if not waiting:
            # Its pauses would drop the replies to requests that are out.
            yield from route.revive(deadline)
        # If an earlier copy is still awaited, the reply to the next one has to end that wait.
        _postpone(request, left, keeps_number=request.number in waiting)
    return left


def _target_of_copy(request: Request, target: Target, waiting: dict[int, Request]) -> Target:
    """Where an unanswered request is repeated, now that the client uses `target`."""
    former = request.sent_to
    assert former is not None
    if former == target:
        return target
    if former.epoch == target.epoch and not request.flags & (frames.READ_ONLY | frames.CONTROL):
        # The first copy can still be executed. On another connection it might arrive after later writes.
        return former
    del waiting[request.number]
    request.number = 0
    return target


def _final(route: Route, request: Request, refusal: ShmcacheError, deadline: Deadline) -> ShmcacheError:
    """The outcome of a refused request. In a cluster, a repeated write is planned again like any other."""
    if route.set_epoch is None:
        return refusal_error(refusal, may_have_happened=request.may_have_happened)
    if type(refusal) in (StalePlan, WrongSet):
        return refusal
    may_have_happened = request.may_have_happened or (deadline.has_doubt and isinstance(refusal, Unavailable))
    return refusal_error(refusal, may_have_happened=may_have_happened)


def _unreachable(route: Route, request: Request, deadline: Deadline) -> str:
    text = f"shard {request.shard} of {route.where} could not be reached within {deadline.timeout:g} s"
    target = route.target(request.slot, request.flags)
    if target is None and not route.sees_workers and route.set_epoch is not None:
        return f"{text}: its node is silent, and no other node has taken over"
    why = "its worker is not running" if target is None else explanation(target.endpoint)
    return f"{text}: {why}" if why else text


def _postpone(request: Request, idle: list[Request], *, keeps_number: bool = False) -> None:
    request.attempts += 1
    if not keeps_number:
        request.number = 0
    request.not_before = _clock() + retry_delay(request.attempts)
    if request not in idle:
        idle.append(request)


def _take(route: Route, request: Request, reply: Reply, idle: list[Request], deadline: Deadline) -> None:
    node = request.sent_to and request.sent_to.node
    if node:
        node.heard()
    if not reply.header[1] & frames.ERROR and met_a_replica(route, request, reply):
        reply = refusal_of(request.number, "UNAVAILABLE", "the node is changing its role; not executed")
    if not reply.header[1] & frames.ERROR:
        request.stamp = frames.stamp_of(reply.header)
        request.forwarded = bool(reply.header[1] & frames.FORWARDED)
        if not request.flags & (frames.READ_ONLY | frames.CONTROL):
            route.wrote(forwarded=request.forwarded)
        if request.inquiry is not None and not request.is_repeated:
            request.may_have_happened = False
        request.outcome = reply.payload
        return
    refusal = decode_error(reply.payload)
    if isinstance(route, Arbiter) and (error := route.final_error(request, refusal)) is not None:
        request.outcome = _final(route, request, error, deadline)
        return
    clock = node.clock if node else route.clock
    if isinstance(refusal, CacheTimeout) and route.sees_workers:
        if (early_s := deadline.at - _clock()) > _CLOCK_SKEW_S_MIN:
            refusal = CacheTimeout(f"{refusal}, {early_s:.1f} s early: {_OTHER_TIME_NAMESPACE}")
    elif isinstance(refusal, CacheTimeout) and _clock() < deadline.at:
        # Too late by a clock that is not the one there any more: another host answers at that address, or it has started anew.
        clock.forget()
        return _postpone(request, idle)
    if isinstance(refusal, OutcomeUnknown) and request.repeatable:
        request.may_have_happened = deadline.has_doubt = True
    elif not tries_again(refusal):
        request.outcome = _final(route, request, refusal, deadline)
        return
    request.refusal = refusal
    if not isinstance(refusal, LimitExceeded):
        route.forget()
    _postpone(request, idle)


def _review(route: Route, waiting: dict[int, Request], idle: list[Request], deadline: Deadline) -> None:
    """Nothing came: decide about every request that is out."""
    now = _clock()
    for number, request in list(waiting.items()):
        sent_to = request.sent_to
        assert sent_to is not None
        is_replaced = (route.sees_workers or sent_to.epoch is not None) and route.replaced(sent_to, request.slot, request.flags)
        # After a failover the former primary may still reply, but it can no longer execute the request.
        is_void = sent_to.node is not None and sent_to.epoch != route.set_epoch and now - request.sent_at >= _OVERDUE_S and request.repeatable
        if not is_replaced and deadline.is_renewed(sent_to):
            continue
        resend = _resend_at(route, request)
        step = after_silence(
            Silence(
                now,
                deadline.at,
                request.repeatable,
                worker_replaced=is_replaced or is_void,
                resend_at=resend,
            )
        )
        if step is Next.WAIT:
            continue
        if step is Next.SEND_AGAIN and not request.flags & (frames.READ_ONLY | frames.CONTROL):
            request.may_have_happened = deadline.has_doubt = True
        if step is Next.SEND_AGAIN and resend is not None and not is_void:
            if request not in idle:
                idle.append(request)
            continue
        del waiting[number]
        if step is Next.SEND_AGAIN:
            request.number, request.not_before = 0, 0.0
            if request not in idle:
                idle.append(request)
        else:
            request.outcome = silence_error(step, request.shard, route.where, deadline.timeout)
