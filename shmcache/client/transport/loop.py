"""Carries out the steps of an exchange in an asyncio loop: one socket per endpoint, shared by all tasks."""

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable, Generator
from typing import Any, TypeVar

from ..._engine import Dispatcher, EngineError, Line, LineGone, LinePool, is_interrupt
from ...limits import CLIENT_CALLS_PER_TURN_MAX
from ...protocol.connections import libzmq
from ...protocol.forks import leave_alone
from ...protocol.threads import exclusive
from ...protocol.wire.frames import CONTROL, READ_ONLY, request_id_of
from ...protocol.wire.lines import SCHEME as LINE
from ...protocol.wire.lines import Opening, same_path
from ...protocol.wire.zmtp import SCHEMES as ZMTP
from ..routing.access import Access
from ..routing.endpoints import DATA, UNIX, unmarked
from ..routing.exchange import POLL_S, Reply, Send, Step
from .budget import BUDGET
from .lines import Rest, has_lines, refusals
from .loop_inbox import Inbox, SharedTimer, wait_for_reply
from .loop_socket import LoopSocket
from .loop_stream import LoopStream

_Result = TypeVar("_Result")
_OPEN_MS = 5
"""How long a worker that is busy may keep the loop; then the request is tried again later."""


class _LineChannel:
    """One line in one loop, and who waits for which reply."""

    def __init__(
        self, endpoint: str, loop: asyncio.AbstractEventLoop, is_large: bool, pool: LinePool
    ) -> None:
        """`pool` lends the line to the dispatcher for as long as it is open."""
        self._endpoint, self._loop, self._is_large, self._pool = endpoint, loop, is_large, pool
        self._opening: Opening | None = None
        self._line: Line | None = None
        self.waiting: dict[int, Inbox] = {}
        self._ends: dict[int, int] = {}
        """Where each request that is not answered ends in the line."""

    @property
    def has_line(self) -> bool:
        return self._line is not None

    @property
    def has_descriptor(self) -> bool:
        return self._line is not None or self._opening is not None

    @property
    def is_idle(self) -> bool:
        """Whether it has a line that can be closed without losing a reply or a lease."""
        return self._line is not None and not self._ends and not self._line.may_hold_leases

    def send(self, request_id: int, header: bytes, payload: bytes, inbox: Any) -> bool:
        if self._line is None and not self._open():
            return False
        assert self._line is not None
        try:
            is_whole = self._line.send(header, payload)
        except LineGone:
            self.drain()
            self._hang_up()
            return False
        self.expect(request_id, inbox)
        if not is_whole:
            # The rest goes out when there is room: that is rung for, too.
            self.drain()
        return True

    def expect(self, request_id: int, inbox: Any) -> None:
        """Give `inbox` the reply to the request that was sent last."""
        assert self._line is not None
        self.waiting[request_id] = inbox
        self._ends[request_id] = self._line.sent
        self._line.is_awaited = True

    def _open(self) -> bool:
        try:
            if self._opening is None:
                self._opening = Opening(self._endpoint, waits=False, is_large=self._is_large, open_ms=_OPEN_MS)
                BUDGET.count_opening(self._opening)
            self._line = self._opening.line()
        except BaseException as error:
            self._give_up_opening()
            if not isinstance(error, OSError | EngineError) or is_interrupt(error):
                raise
            BUDGET.note_failure()
        if self._line is None:
            return False
        self._opening = None
        self._ends.clear()
        self._pool.give(self._line)
        self._loop.add_reader(self._line.fileno(), self.drain)
        # Having looked once, it is rung for.
        self.drain()
        return self._line is not None

    def drain(self) -> None:
        try:
            while self._line is not None and (found := self._line.take()) is not None:
                self._put(Reply(*found))
        except LineGone:
            self._hang_up()

    def _put(self, reply: Reply) -> None:
        number = request_id_of(reply.header)
        self._ends.pop(number, None)
        if self._line is not None and not self._ends:
            self._line.is_awaited = False
        inbox = self.waiting.pop(number, None)
        if inbox is not None:
            inbox.put(reply)

    def _hang_up(self) -> None:
        line, self._line = self._line, None
        if line is not None:
            self._pool.take()
        if line is not None and not self._loop.is_closed():
            self._loop.remove_reader(line.fileno())
            for reply in refusals(line, self._ends):
                self._put(reply)

    def _give_up_opening(self) -> None:
        if self._opening is not None:
            self._opening.close()
            self._opening = None

    def close(self) -> None:
        self._hang_up()
        self._give_up_opening()


Channel = _LineChannel | LoopStream | LoopSocket


class LoopChannels:
    """The channels of one asyncio client.

    They belong to one loop, and pass to the next one when that loop has ended. A loop that runs in another thread
    meanwhile gets channels of its own, without the dispatcher.
    """

    in_loop = True

    def __init__(self, access: Access | None = None, *, speaks_for_many: bool = False) -> None:
        self.access, self._speaks_for_many = access, speaks_for_many
        self._channels: dict[str, Channel] = {}
        self._pools: dict[str, LinePool] = {}
        self._calls, self._timer = 0, SharedTimer()
        self.loop: asyncio.AbstractEventLoop | None = None
        self._thread = threading.current_thread()
        """Of `loop`."""
        self._guests: dict[asyncio.AbstractEventLoop, LoopChannels] = {}
        self._lock = threading.RLock()
        self._closing: dict[str, Channel] = {}
        """Channels that `close` has left to the calls that still wait for a reply."""
        self.dispatchers: dict[object, tuple[object, Dispatcher]] = {}

    def can_lend(self, endpoint: str) -> bool:
        return has_lines(endpoint, self.access) or (endpoint.startswith(ZMTP) and libzmq.is_native())

    def lines(self, endpoint: str) -> LinePool:
        """Holds the line to one worker, if there is one."""
        if endpoint not in self._pools:
            self._pools = {known: pool for known, pool in self._pools.copy().items() if not same_path(known, endpoint)}
        return self._pools.setdefault(endpoint, LinePool())

    def owes_a_turn(self) -> bool:
        """Count a request that was answered without suspending. True if the caller has to yield to the loop now."""
        self._calls += 1
        return not self._calls % CLIENT_CALLS_PER_TURN_MAX

    async def resume(
        self,
        rest: Rest,
        commands: int,
        steps: Generator[Step, object, _Result],
        finish: Callable[[list[Any]], _Result],
        inbox: Inbox,
    ) -> _Result:
        """Await the replies to the dispatcher's frames, and `finish` the results. `steps` handle any other outcome."""
        sent: list[tuple[Channel, int]] = []
        used: dict[str, Channel] = {}
        for one in rest.sent:
            if one.reply is not None:
                inbox.put(Reply(*one.reply))
            elif one.number:
                endpoint = one.known[0].endpoint
                channel = used[endpoint] = self._channels[endpoint]
                assert not isinstance(channel, LoopStream)
                channel.expect(one.number, inbox)
                sent.append((channel, one.number))
        expected = len(inbox.replies) + len(sent)
        for channel in used.values():
            # This also asks the worker to ring.
            channel.drain()
        until, timer = min(rest.deadline.at, time.monotonic() + POLL_S), self._timer
        try:
            while len(inbox.replies) < expected and time.monotonic() < until:
                await timer.wait(inbox, until)
        except BaseException as error:
            self._end_call(
                self._cancel(inbox, sent, set()) if isinstance(error, asyncio.CancelledError) else sent
            )
            raise
        finally:
            timer.waits.pop(inbox, None)
        results = rest.results(inbox.replies, commands)
        if results is None:
            return await self._drive(steps, inbox, sent, used)
        if self._closing:
            self._close_unused()
        if self.owes_a_turn():
            await asyncio.sleep(0)
        return finish(results)

    async def run(self, steps: Generator[Step, object, _Result], inbox: Inbox | None = None) -> _Result:
        """Drive an exchange to its end."""
        return await self._of_this_loop()._drive(steps, inbox or Inbox(), [], {})

    def _of_this_loop(self) -> "LoopChannels":
        return self if (loop := asyncio.get_running_loop()) is self.loop else self._of_other_loop(loop)

    @exclusive
    def _of_other_loop(self, loop: asyncio.AbstractEventLoop) -> "LoopChannels":
        if loop in self._guests:
            return self._guests[loop]
        for ended in [known for known, guest in self._guests.items() if guest._is_abandoned]:
            self._guests.pop(ended)._close_all()
        own = self if self._is_abandoned else self._guests.setdefault(loop, LoopChannels(self.access))
        own._close_all()
        own.loop, own._thread, own._timer = loop, threading.current_thread(), SharedTimer()
        return own

    @property
    def _is_abandoned(self) -> bool:
        """Whether no other thread can be using the channels."""
        if self.loop is None or self.loop.is_closed():
            return True
        return not self.loop.is_running() and (self._thread is threading.current_thread() or not self._thread.is_alive())

    async def _drive(
        self, steps: Generator[Step, object, _Result], inbox: Inbox, sent: list[tuple[Channel, int]], used: dict[str, Channel]
    ) -> _Result:
        answer: object = None
        reads: set[int] = set()
        try:
            while True:
                step = steps.send(answer)
                if type(step) is Send:
                    channel = used[step.endpoint] = self.channel(step.endpoint)
                    may_send = True
                    if type(channel) is _LineChannel and not channel.has_descriptor:
                        may_send = await self._make_room(used, inbox)
                        # Another task may have replaced it meanwhile.
                        channel = used[step.endpoint] = self.channel(step.endpoint)
                    if isinstance(channel, LoopSocket):
                        answer = await channel.send(step, inbox)
                    else:
                        answer = may_send and channel.send(step.request_id, step.header, step.payload, inbox)
                    if answer:
                        sent.append((channel, step.request_id))
                        if step.header[1] & (READ_ONLY | CONTROL):
                            reads.add(step.request_id)
                elif inbox.replies:
                    answer = inbox.replies.pop(0)
                else:
                    try:
                        await wait_for_reply(inbox, step.until)
                        answer = inbox.replies.pop(0) if inbox.replies else None
                    except asyncio.CancelledError as cancelled:
                        if not step.catches:
                            raise
                        answer = cancelled
        except StopIteration as stop:
            return stop.value  # type: ignore[no-any-return]
        except asyncio.CancelledError:
            sent = self._cancel(inbox, sent, reads)
            raise
        finally:
            steps.close()
            self._end_call(sent)

    def _cancel(
        self, inbox: Inbox, sent: list[tuple[Channel, int]], reads: set[int]
    ) -> list[tuple[Channel, int]]:
        """Offer the unanswered writes to the inbox. Returns the requests that end now."""
        writes = [
            (channel, number) for channel, number in sent if number in channel.waiting and number not in reads
        ]
        return [one for one in sent if one[1] in reads] if inbox.outlast(writes, self._end_call) else sent

    def _end_call(self, sent: list[tuple[Channel, int]]) -> None:
        if unanswered := [channel for channel, request_id in sent if channel.waiting.pop(request_id, None)]:
            self._close_probes(unanswered)
        if self._closing:
            self._close_unused()

    def _close_probes(self, unanswered: list[Channel]) -> None:
        """The next probe to a silent node connects again, and so resolves its name again."""
        for endpoint, channel in list(self._channels.items()):
            if (
                type(channel) is LoopSocket
                and channel.is_probe
                and channel in unanswered
                and not channel.waiting
            ):
                self._channels.pop(endpoint).close()

    async def _make_room(self, used: dict[str, Channel], inbox: Inbox) -> bool:
        """Whether a call may open another line now (`budget`). It may wait for one of its replies, to close that line."""
        if self._speaks_for_many or BUDGET.make_room() or self._close_idle():
            return True
        lines = [channel for channel in used.values() if type(channel) is _LineChannel and channel.has_descriptor]
        if any(inbox in channel.waiting.values() for channel in lines):
            await wait_for_reply(inbox, time.monotonic() + POLL_S)
        is_under_way = any(channel.has_descriptor and (inbox in channel.waiting.values() or not channel.has_line) for channel in lines)
        return self._close_idle() or BUDGET.is_below_ceiling() or not is_under_way

    def _close_idle(self) -> bool:
        for channel in self._channels.values():
            if type(channel) is _LineChannel and channel.is_idle:
                channel.close()
                return True
        return False

    def channel(self, endpoint: str) -> Channel:
        loop = asyncio.get_running_loop()
        if (own := self._of_this_loop()) is not self:
            return own.channel(endpoint)
        channel = self._channels.get(endpoint)
        if channel is None:
            is_line = endpoint.startswith(LINE)
            if is_line or unmarked(endpoint)[1] == DATA:
                # Those of earlier workers and epochs, unless a reply may still come.
                for other in [
                    known
                    for known, one in self._channels.items()
                    if same_path(known, endpoint) and not one.waiting
                ]:
                    self._channels.pop(other).close()
            if is_line:
                channel = _LineChannel(endpoint, loop, self._speaks_for_many, self.lines(endpoint))
            elif endpoint.startswith(UNIX):
                channel = LoopStream(endpoint, loop)
            else:
                channel = LoopSocket(endpoint, loop, self.access, self.lines(endpoint))
            self._channels[endpoint] = channel
        return channel

    def after_fork(self) -> None:
        """In a child: the parent's sockets stay the parent's."""
        for pool in self._pools.values():
            pool.take()
        leave_alone((self._channels, self._guests))
        self._channels, self._guests, self._lock = {}, {}, threading.RLock()
        self.loop = None

    @exclusive
    def close(self) -> None:
        """Calls in flight still get their replies, and then close their channels."""
        for own in (self, *self._guests.values()):
            if own.loop is None or own._is_abandoned:
                own._close_all()
            elif own.loop is asyncio._get_running_loop():
                own._begin_close()
            else:
                # The loop may have been closed just now.
                with contextlib.suppress(RuntimeError):
                    own.loop.call_soon_threadsafe(own._begin_close)

    def _begin_close(self) -> None:
        self._closing, self.dispatchers = dict(self._channels), {}
        self._close_unused()

    def _close_unused(self) -> None:
        for endpoint in [known for known, channel in self._closing.items() if not channel.waiting]:
            if self._closing.pop(endpoint) is self._channels.get(endpoint):
                self._channels.pop(endpoint).close()

    def _close_all(self) -> None:
        for channel in self._channels.values():
            channel.close()
        self._channels.clear()
        self.dispatchers = {}
