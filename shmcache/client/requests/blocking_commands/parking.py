"""A blocking command that waits in a worker on this host (PARK in docs/internals/protocol.md). No I/O."""

import time
from collections.abc import Callable, Generator
from enum import Enum, auto
from typing import Any, Final

from ....errors import OutcomeUnknown, ResponseError, ShmcacheError, Unblocked
from ....limits import CLIENT_PARKED_POLL_MS
from ....protocol.commands import READ_ONLY, Args, keys_in, slot_of_key
from ....protocol.connections.plain_sockets import is_monkey_patched
from ....protocol.wire import codec, frames
from ....protocol.wire.lines import PARKED, SCHEME
from ...routing.exchange import Receive, Reply, Send, Step, Steps, next_request_id
from ...routing.policy import tries_again
from ...routing.routes import LocalRoute
from ..arguments import plain
from ..session import Session
from .putting_back import put_back_steps

_NOT_EXECUTED: Final = ("UNAVAILABLE", "LIMIT", "WIDER", "CROSSSLOT")


class NotServed(Enum):
    """Why a parked command has no result. It has changed nothing."""

    TIMED_OUT = auto()
    TRY_AGAIN = auto()
    """The ordinary command shows what has changed."""
    CANNOT_PARK = auto()


def park_steps(
    session: Session, args: Args, until: float, *, timeout: float, finish: Callable[[Any, Any], Any]
) -> Steps:
    """Return the command's finished result, or a `NotServed`. `until`: when its own timeout ends.

    `timeout`: the client's. `finish` takes the command and its raw result.
    If the wait is interrupted, an element that was already popped is put back. The asyncio client does that
    itself, so that a cancelled task need not wait for a stalled worker.
    """
    route = session.route
    # A native wait would stop all greenlets. Only a wait that takes nothing can follow a cluster's failover.
    if (
        not isinstance(route, LocalRoute)
        or not route.ready
        or route.set_epoch is not None
        or is_monkey_patched()
    ):
        return NotServed.CANNOT_PARK
    args = plain((*args,))
    wait = _Wait(route, session.entered(args), timeout)
    if not (
        yield from wait.send(session.options.for_reads if wait.only_reads else session.options.for_writes)
    ):
        return NotServed.CANNOT_PARK
    took_writes = route.takes_writes
    while (
        wait.reply is None
        and wait.interrupt is None
        and time.monotonic() < until
        and (route.takes_writes or not took_writes)
    ):
        yield from wait.receive(min(until, time.monotonic() + CLIENT_PARKED_POLL_MS / 1000))
    interrupt = wait.interrupt
    in_loop = session.network is not None and session.network.channels.in_loop
    yield from wait.unpark(waits=interrupt is None or not in_loop or route.memory is not None)
    result = wait.result()
    if (interrupt := wait.interrupt or interrupt) is not None:
        if not in_loop:
            yield from put_back_steps(session, args, result, timeout)
        raise interrupt
    if isinstance(result, ShmcacheError):
        raise result
    if isinstance(result, NotServed):
        if result is NotServed.TIMED_OUT and took_writes and not route.takes_writes:
            raise Unblocked.by_demotion()
        return result
    return finish(args, result)


class _Wait:
    """One PARK frame."""

    def __init__(self, route: LocalRoute, args: Args, timeout: float) -> None:
        self._route, self._args, self._timeout = route, args, timeout
        self._number = PARKED | next_request_id()
        self._slot = min(map(slot_of_key, keys_in(args)), key=route.slots.shard_of.__getitem__)
        self._endpoint = ""
        self.only_reads = args[0] in READ_ONLY
        self.reply: Reply | None = None
        self.interrupt: BaseException | None = None

    def send(self, options: bytes) -> Generator[Step, Any, bool]:
        flags = (frames.READ_ONLY if self.only_reads else 0) | (frames.OPTIONS if options else 0)
        target = self._route.target(self._slot, flags)
        payload = options + codec.encode_commands([("PARK",), self._args])
        if (
            target is None
            or not target.endpoint.startswith(SCHEME)
            or len(payload) > self._route.message_bytes
        ):
            return False
        self._endpoint = target.endpoint
        return bool((yield self._frame(flags, self._number, payload)))

    def _frame(self, flags: int, number: int, payload: bytes) -> Send:
        header = frames.pack_header(flags, self._slot, self._route.epoch, number)
        return Send(self._endpoint, number, header, payload)

    def receive(self, until: float) -> Steps:
        answer = yield Receive(until, catches=True)
        if isinstance(answer, BaseException):
            self.interrupt = answer
        elif answer is not None and frames.request_id_of(answer.header) == self._number:
            self.reply = answer

    def unpark(self, *, waits: bool) -> Steps:
        """End the wait and await its reply, for the client's timeout at most, or until the next interrupt."""
        self.interrupt = None
        if self.reply is None:
            yield self._frame(
                frames.READ_ONLY, next_request_id(), codec.encode_commands([("UNPARK", self._number)])
            )
        until = time.monotonic() + self._timeout
        while waits and self.reply is None and self.interrupt is None and time.monotonic() < until:
            yield from self.receive(until)

    def result(self) -> Any:
        """The raw result, the error to raise, or a `NotServed`."""
        result: Any
        if self.reply is None:
            result = OutcomeUnknown(
                f"{self._route.where} did not end a blocked command in time; it may have been served"
            )
        elif self.reply.header[1] & frames.ERROR:
            result = codec.decode_error(self.reply.payload)
        else:
            parked, result = codec.decode_results(self.reply.payload)
            if result is None:
                # A worker that has refused PARK has tried the command once.
                return NotServed.TIMED_OUT if parked == "OK" else NotServed.CANNOT_PARK
        if not isinstance(result, ShmcacheError):
            return result
        code = result.code if isinstance(result, ResponseError) else ""
        if code in ("READONLY", "UNBLOCKED") or (isinstance(result, OutcomeUnknown) and self.only_reads):
            return NotServed.TRY_AGAIN
        return NotServed.CANNOT_PARK if tries_again(result) or code in _NOT_EXECUTED else result
