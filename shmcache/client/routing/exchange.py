"""Requests out, replies in: what is sent, sent again and given up, without any waiting of its own.

`exchange` is a generator. It yields steps, and whoever drives it (`channels` with threads, `loop` with
asyncio) carries them out: that is all in which the sync and the async client differ. (Most calls are
one native call, and hand over to an exchange when anything but plain results comes: `calls`.)
"""

import math
import time
from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, Self, final, runtime_checkable

from ..._engine import are_repeatable
from ..._engine import next_request_id as next_request_id
from ...errors import (
    REPLICA,
    CacheTimeout,
    LimitExceeded,
    Loading,
    NotAuthorized,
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
    CLIENT_OVERDUE_MS,
    CLIENT_PARKED_POLL_MS,
    CLIENT_POLL_MS,
    CLIENT_RESEND_MS,
    MESSAGE_BYTES_MAX,
    OPTIONS_BYTES_MAX,
    REQUEST_BYTES_SOFT_MAX,
)
from ...protocol.commands import READ_ONLY, Args
from ...protocol.waits import wait_ms, with_wait
from ...protocol.wire import frames
from ...protocol.wire.codec import (
    decode_error,
    decode_results,
    encode_commands,
    encode_control,
    encode_error,
)
from ...protocol.wire.plans import with_epoch
from .endpoints import FORGOTTEN, LOST, REFUSED
from .explanation import explanation
from .policy import refusal_error, retry_delay, silence_error, tries_again

if TYPE_CHECKING:
    from .nodes import Node

CLOSED = "the client was closed during the call"
POLL_S = CLIENT_POLL_MS / 1000
_CLOCK_SKEW_S_MIN = 0.1
"""A local server that refuses a request so long before its deadline has another clock."""
_OTHER_TIME_NAMESPACE = (
    "the server's monotonic clock is probably ahead of this process's. Run both in one time namespace, "
    "or upgrade the server and let both read /proc/self/timens_offsets"
)
_OVERDUE_S = CLIENT_OVERDUE_MS / 1000
_clock = time.monotonic


@final
class Send(NamedTuple):
    """Send one message. Answered by True, and later by one reply; or by False if it cannot be sent now."""

    endpoint: str
    request_id: int
    header: bytes
    payload: bytes
    until: float = math.inf
    """The call's deadline."""


@final
class Receive(NamedTuple):
    """Wait for a reply until a moment of the monotonic clock. Answered by a `Reply` or None, which may come sooner."""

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
    def has_lost(self, node: "Node") -> bool: ...
    def avoid(self, node: "Node") -> bool: ...
    def close(self) -> None: ...


class Route(Protocol):
    """Knows where the shards are."""

    where: str
    """For messages to people."""
    epoch: int
    sees_workers: bool
    """Whether the instance is on this host."""

    message_bytes: int
    """The largest request that is taken there."""

    @property
    def ahead_us(self) -> int:
        """By how much the clock of a local server's time namespace is ahead."""

    @property
    def set_epoch(self) -> int | None:
        """The epoch of the replica set; None outside a cluster."""

    def search(self) -> Probes | None:
        """How a call that waits learns of a failover; None if it needs no probes for that."""

    def target(self, slot: int, flags: int = 0) -> Target | None:
        """Where a request with these flags for the slot goes now; None while nobody is there."""

    def revive(self, deadline: "Deadline") -> Iterable[Step]:
        """A request could not be sent: start the server if it is gone and this client may. Raises StartFailed."""

    def forget(self) -> None:
        """A server said MOVED: look again."""

    def fits(self, plan: int, flags: int) -> bool:
        """False if it is known here that a request with this plan tag was split by an outdated slot map."""

    def wrote(self, request: "Request", *, forwarded: bool, is_late: bool) -> None:
        """A write was answered: by the instance itself, or by the primary that it forwards to.

        `is_late`: the instance that has forwarded it does not have it yet.
        """


@runtime_checkable
class Arbiter(Protocol):
    """A route that ends some requests which would otherwise be sent again."""

    def final_error(self, request: "Request", refusal: ShmcacheError) -> ShmcacheError | None:
        """The error that a refused request ends with; None: the usual rules apply."""


@dataclass(slots=True, eq=False, repr=False)
class Request:
    """One message to one shard, and where it stands."""

    shard: int
    slot: int
    flags: int
    payload: bytes
    commands: Sequence[Args] = ()
    """What the payload packs; empty for a control call."""
    number: int = 0
    """The request id of its latest attempt."""
    attempts: int = 0
    sent_to: Target | None = None
    sent_at: float = 0.0
    not_before: float = 0.0
    waits_until: float = 0.0
    """The end of its WAIT, once it has been sent again."""
    refusal: ShmcacheError | None = None
    may_have_happened: bool = False
    """It writes, and was sent before without an answer: a refusal now does not say that nothing was executed."""
    outcome: bytes | ShmcacheError | None = None
    """The reply's payload, or why there is none."""
    plan: int = 0
    """The tag of the slot map that it depends on (protocol/wire/plans.py); 0: it is right with any map."""
    retries_writes: bool = True
    """The client's `retry_writes`."""
    changes_server: bool = False
    """It is a control call such as CONFIG SET."""

    @property
    def only_reads(self) -> bool:
        return not self.changes_server and all(command[0] in READ_ONLY for command in self.commands)

    @property
    def repeatable(self) -> bool:
        """Whether sending it twice does no harm. Asked only when a reply does not come."""
        return (self.retries_writes or self.only_reads) and are_repeatable(self.commands)

    @property
    def may_write(self) -> bool:
        return not self.flags & (frames.READ_ONLY | frames.CONTROL)

    def sending(self, route: "Route", deadline: "Deadline", target: Target) -> Send:
        flag, deadline_us = frames.deadline_at(deadline.of_message(target), target.endpoint, route.ahead_us)
        epoch = self.plan or route.epoch if target.epoch is None else with_epoch(self.plan, target.epoch)
        header = frames.pack_header(self.flags | flag, self.slot, epoch, self.number, deadline_us)
        return Send(target.endpoint, self.number, header, self.payload, deadline.at)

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

    def gives_up(self, request: Request) -> ShmcacheError | None:
        """After a local worker has died with the request: its outcome, if it must not be repeated."""
        return None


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


def lost(number: int) -> Reply:
    return refusal_of(number, LOST, "")


def met_a_replica(route: Route, request: Request, reply: Reply) -> bool:
    """Whether a cluster node refused all writes of the request because its role was changing."""
    if not request.may_write or b"READONLY" not in reply.payload or route.set_epoch is None:
        return False
    results = zip(request.commands, decode_results(reply.payload), strict=False)
    writes = [result for command, result in results if command[0] not in READ_ONLY]
    return bool(writes) and all(isinstance(result, ReadOnly) and result.reason == REPLICA for result in writes)


def _met_a_sync(reply: Reply) -> Loading | None:
    """The refusal of a read by a replica in a sync. A replica has executed no write of that request."""
    if reply.header[1] & frames.ERROR or b"LOADING" not in reply.payload:
        return None
    results = decode_results(reply.payload)
    return next((one for one in results if isinstance(one, Loading) and one.reason == REPLICA), None)


def exchange(
    route: Route, requests: Sequence[Request], deadline: Deadline, reply: Reply | None = None, *, until_first: bool = False
) -> Generator[Step, Any]:
    """Fill in every request's `outcome`. Some may be out already, and a `reply` to one of them have come.

    With `until_first` it returns at the first outcome; another exchange can continue the other requests.
    """
    waiting = {request.number: request for request in requests if request.number}
    idle = [request for request in requests if not request.number]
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
                _review(route, search, waiting, idle, deadline)
                if search is not None and (error := search.departure()):
                    _abandon(route, error, waiting, idle, deadline)
            elif (request := waiting.get(frames.request_id_of(reply.header))) is not None:
                _take(route, search, waiting.pop(request.number), reply, idle, deadline)
            if until_first and any(request.outcome is not None for request in requests):
                break
            if search is not None and idle and search.has_moved():
                for request in idle:
                    request.not_before, request.attempts = 0.0, 0
            pause = POLL_S if reply is not None or idle else CLIENT_PARKED_POLL_MS / 1000
            reply = None
    finally:
        if search is not None:
            search.close()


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


def _abandon(route: Route, error: ShmcacheError, waiting: dict[int, Request], idle: list[Request], deadline: Deadline) -> None:
    """End the requests that another replica set may execute instead."""
    for number in [number for number, request in waiting.items() if request.repeatable]:
        _after_loss(route, waiting.pop(number), idle, deadline)
    for request in idle:
        request.outcome = error
    idle.clear()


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
            refusal = request.refusal or Unavailable(_unreachable(route, request, deadline))
            request.outcome = _final(route, request, refusal, deadline)
            continue
        if now < request.not_before:
            left.append(request)
            continue
        target = route.target(request.slot, request.flags)
        if target is not None and request.plan and not route.fits(request.plan, request.flags):
            request.outcome = _final(route, request, StalePlan(StalePlan.default_code, "the slot map has changed; not executed"), deadline)
            continue
        if target is not None:
            if request.sent_to is not None:
                request.shorten_wait(now)
            request.number = next_request_id()
            if (yield request.sending(route, deadline, target)):
                request.is_sent(target, now)
                waiting[request.number] = request
                continue
        if not waiting:
            # Its pauses would drop the replies to requests that are out.
            yield from route.revive(deadline)
        _postpone(request, left)
    return left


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


def _postpone(request: Request, idle: list[Request]) -> None:
    request.attempts += 1
    request.number, request.not_before = 0, _clock() + retry_delay(request.attempts)
    idle.append(request)


def _take(
    route: Route, search: Probes | None, request: Request, reply: Reply, idle: list[Request], deadline: Deadline
) -> None:
    target = request.sent_to
    assert target is not None
    if not reply.header[1] & frames.ERROR and met_a_replica(route, request, reply):
        reply = refusal_of(request.number, "UNAVAILABLE", "the node is changing its role; not executed")
    if reply.header[1] & frames.ERROR:
        return _take_refusal(route, request, decode_error(reply.payload), idle, deadline)
    if target.node:
        target.node.heard()
        if search is not None and (refusal := _met_a_sync(reply)) and search.avoid(target.node):
            request.refusal = refusal
            route.forget()
            return _postpone(request, idle)
    if request.may_write:
        forwarded = bool(reply.header[1] & frames.FORWARDED)
        route.wrote(request, forwarded=forwarded, is_late=forwarded and frames.stamp_of(reply.header) != 0)
    request.outcome = reply.payload


def _take_refusal(route: Route, request: Request, refusal: ShmcacheError, idle: list[Request], deadline: Deadline) -> None:
    assert request.sent_to is not None
    code, text = (refusal.code, refusal.message) if isinstance(refusal, ResponseError) else ("", "")
    if code == LOST or (code == FORGOTTEN and request.only_reads):
        if deadline.is_renewed(request.sent_to) and (error := deadline.gives_up(request)):
            request.outcome = error
            return
        return _after_loss(route, request, idle, deadline)
    if code in (FORGOTTEN, REFUSED):
        request.outcome = _final(route, request, (NotAuthorized if code == REFUSED else OutcomeUnknown)(text), deadline)
        return
    if isinstance(route, Arbiter) and (error := route.final_error(request, refusal)) is not None:
        request.outcome = _final(route, request, error, deadline)
        return
    if isinstance(refusal, CacheTimeout) and request.sent_to.worker != (0, 0):
        if (early_s := deadline.at - _clock()) > _CLOCK_SKEW_S_MIN:
            refusal = CacheTimeout(f"{refusal}, {early_s:.1f} s early: {_OTHER_TIME_NAMESPACE}")
    elif isinstance(refusal, CacheTimeout) and _clock() < deadline.at:
        # The connection is asking for the server's clock again.
        return _postpone(request, idle)
    if isinstance(refusal, OutcomeUnknown) and request.repeatable:
        route.forget()
        return _after_loss(route, request, idle, deadline)
    if not tries_again(refusal):
        request.outcome = _final(route, request, refusal, deadline)
        return
    request.refusal = refusal
    if not isinstance(refusal, LimitExceeded):
        route.forget()
    _postpone(request, idle)


def _after_loss(route: Route, request: Request, idle: list[Request], deadline: Deadline) -> None:
    """The request may have run, and no reply will come. Only here can a write be sent again after that."""
    is_repeatable = request.repeatable
    if not is_repeatable or _clock() >= deadline.at:
        request.outcome = silence_error(request.shard, route.where, deadline.timeout, is_repeatable=is_repeatable)
        return
    if request.may_write:
        request.may_have_happened = deadline.has_doubt = True
    _postpone(request, idle)


def _review(route: Route, search: Probes | None, waiting: dict[int, Request], idle: list[Request], deadline: Deadline) -> None:
    """Silence ends a request only at its deadline, or when a cluster has left its node."""
    now = _clock()
    for number, request in list(waiting.items()):
        assert request.sent_to is not None
        if deadline.is_renewed(request.sent_to):
            continue
        if now >= deadline.at or (search is not None and _is_left_behind(route, search, request, now)):
            _after_loss(route, waiting.pop(number), idle, deadline)
            request.not_before = 0.0


def _is_left_behind(route: Route, search: Probes, request: Request, now: float) -> bool:
    former = request.sent_to
    if former is None or former.node is None or now - request.sent_at < _OVERDUE_S:
        return False
    if former.epoch != route.set_epoch:
        # The former primary may still reply, but it can no longer execute the request.
        return request.repeatable or search.has_lost(former.node)
    return not request.may_write and request.repeatable and route.target(request.slot, request.flags) not in (None, former)


def pause(
    attempt: int, deadline: Deadline, error: ShmcacheError, *, now_or_never: bool = False
) -> Generator[Step, Any]:
    """Wait before the next attempt; raises `error` when there is no time for one."""
    until = time.monotonic() + retry_delay(attempt)
    if now_or_never or until >= deadline.at:
        raise refusal_error(error, may_have_happened=deadline.has_doubt)
    yield Receive(until)


def most_of(message_bytes: int) -> int:
    """The largest request that a server takes which says this; 0: it has not said."""
    return min(message_bytes or MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX)
