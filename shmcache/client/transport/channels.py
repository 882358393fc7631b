"""Carries out the steps of an exchange with blocking sockets.

Thread-safe: every call has its own sockets, from a pool that `budget` limits.
"""

import math
import select
import time
from collections import defaultdict, deque
from collections.abc import Generator, Sequence
from itertools import chain
from typing import TypeVar, cast

from ..._engine import Dispatcher, Line, LinePool
from ...limits import CLIENT_IDLE_SOCKETS_MAX, CLIENT_POLL_MS
from ...protocol.connections import libzmq
from ...protocol.connections.plain_sockets import blocking_poll
from ...protocol.forks import leave_alone
from ...protocol.wire.lines import SCHEME as LINE
from ...protocol.wire.lines import same_path
from ...protocol.wire.zmtp import SCHEMES as ZMTP
from ..routing.access import Access
from ..routing.endpoints import UNIX, unmarked
from ..routing.exchange import Reply, Send, Step
from .budget import BUDGET
from .lines import LineChannel, Sent, has_lines
from .links import awaited_by
from .socket_channel import SocketChannel, await_channels
from .streams import StreamChannel

_Result = TypeVar("_Result")
_POLL_S = CLIENT_POLL_MS / 1000
_NOW = 1
"""The flag with which `receive` does not wait."""


AnyChannel = SocketChannel | StreamChannel | LineChannel


class Channels:
    """The pool of one client in one process."""

    in_loop = False

    def __init__(self, access: Access | None = None) -> None:
        self.access = access
        self._free: defaultdict[str, list[AnyChannel]] = defaultdict(list)
        self._lines: defaultdict[str, LinePool] = defaultdict(BUDGET.new_pool)
        """Those that are in no call. The dispatcher takes them from there as well."""
        self._closed = False
        self.dispatchers: dict[object, tuple[object, Dispatcher]] = {}

    def has_lines(self, endpoint: str) -> bool:
        return has_lines(endpoint, self.access)

    def can_lend(self, endpoint: str) -> bool:
        return self.has_lines(endpoint) or (endpoint.startswith(ZMTP) and libzmq.is_native())

    def lines(self, endpoint: str) -> LinePool:
        """The lines to one worker, or router; those to its predecessors will not be used again."""
        if endpoint not in self._lines:
            for other in [known for known in list(self._lines) if same_path(known, endpoint)]:
                self._lines.pop(other, LinePool()).close()
        pool = self._lines[endpoint]
        if self._closed:
            pool.close()
        return pool

    def run(self, steps: Generator[Step, object, _Result], sent: Sequence[Sent] = ()) -> _Result:
        """Drive an exchange to its end. It may continue frames that the dispatcher has `sent`."""
        used: dict[str, AnyChannel] = {}
        early: deque[Reply] = deque()
        try:
            self._adopt(sent, used, early)
            return self._drive(steps, used, early)
        finally:
            for channel in used.values():
                self._give_back(channel)
            if isinstance(sent, list):
                # An error's traceback would keep the lines open until the next garbage collection.
                sent.clear()

    def _adopt(self, sent: Sequence[Sent], used: dict[str, AnyChannel], early: deque[Reply]) -> None:
        """The frames for a router share one line."""
        for one in sent:
            endpoint = one.known[0].endpoint
            if endpoint not in used and one.line is not None:
                used[endpoint] = _channel_of(endpoint, one.line)
            if one.number and type(channel := used[endpoint]) is SocketChannel:
                channel.expect(one.number, one.reply)
            elif one.reply:
                early.append(Reply(*one.reply))
            elif one.number:
                cast(LineChannel, channel).expect(one.number)

    def _drive(self, steps: Generator[Step, object, _Result], used: dict[str, AnyChannel], early: deque[Reply]) -> _Result:
        answer: object = None
        turn = None
        try:
            while True:
                step = steps.send(answer)
                if type(step) is Send:
                    channel = used.get(step.endpoint) or self._take_idle(step.endpoint)
                    if channel is None and used and turn is None and not BUDGET.is_below_target():
                        self._give_back_answered(used, early, len(used))
                        turn = BUDGET.take_turn(step.until)
                    if (channel := channel or self._find_room(step.endpoint, used, early)) is not None:
                        used[step.endpoint] = channel
                    if isinstance(channel, SocketChannel):
                        answer = channel.send(step)
                    else:
                        answer = channel is not None and channel.send(step.request_id, step.header, step.payload)
                else:
                    try:
                        answer = early.popleft() if early else _receive(used, step.until)
                    except BaseException as interrupt:
                        if not step.catches:
                            raise
                        answer = interrupt
        except StopIteration as stop:
            return stop.value  # type: ignore[no-any-return]
        finally:
            if turn is not None:
                turn.release()
            # The garbage collector would close it during a later call, and swallow a signal's exception there.
            steps.close()

    def _find_room(self, endpoint: str, used: dict[str, AnyChannel], early: deque[Reply]) -> AnyChannel | None:
        """Another channel for a call, within the budget. None if the call has to try later."""
        channel = self._take_idle(endpoint)
        if channel is None and self.has_lines(endpoint) and not BUDGET.make_room() and used:
            self._give_back_answered(used, early, 1)
            if not BUDGET.make_room() and used and not BUDGET.is_below_ceiling():
                return None
        return channel or self._new(endpoint)

    def _give_back_answered(self, used: dict[str, AnyChannel], early: deque[Reply], wanted: int) -> None:
        """Collect replies into `early` until so many channels are free, for CLIENT_POLL_MS at most, and give these back."""
        until = time.monotonic() + _POLL_S
        while len(_settled(used)) < wanted and any(one.owed for one in used.values()) and time.monotonic() < until:
            if (reply := _receive(used, until)) is not None:
                early.append(reply)
        for settled in _settled(used):
            self._give_back(used.pop(settled))

    def _take_idle(self, endpoint: str) -> AnyChannel | None:
        is_pooled = self.has_lines(endpoint) or endpoint in self._lines
        if is_pooled and (line := self.lines(endpoint).take()) is not None:
            return _channel_of(endpoint, line)
        try:
            return self._free[endpoint].pop()
        except IndexError:
            return None

    def _new(self, endpoint: str) -> AnyChannel:
        if self.has_lines(endpoint) or unmarked(endpoint)[1]:
            self._close_predecessors(endpoint)
        if endpoint.startswith(LINE):
            return LineChannel(endpoint)
        return StreamChannel(endpoint) if endpoint.startswith(UNIX) else SocketChannel(endpoint, self.access)

    def _close_predecessors(self, endpoint: str) -> None:
        """Lines to workers that this one has replaced will not be used again."""
        for other in [known for known in list(self._free) if known != endpoint and same_path(known, endpoint)]:
            for channel in self._free.pop(other, []):
                channel.close()

    def _give_back(self, channel: AnyChannel) -> None:
        if type(channel) is SocketChannel and channel.lost_at < math.inf:
            self._close_silent(channel.endpoint, channel.lost_at)
        if self._closed or not channel.is_reusable:
            channel.close()
        elif not isinstance(channel, StreamChannel) and (line := channel.part()) is not None:
            self.lines(channel.endpoint).give(line)
            del line
            BUDGET.trim()
        elif (type(channel) is LineChannel and not channel.is_opening) or (not isinstance(channel, StreamChannel) and channel.is_opening and not BUDGET.is_below_target()):
            channel.close()
        elif len(free := self._free[channel.endpoint]) < CLIENT_IDLE_SOCKETS_MAX:
            free.append(channel)
        else:
            channel.close()

    def _close_silent(self, endpoint: str, since: float) -> None:
        """A middlebox that has forgotten one connection has probably forgotten the idle ones too."""
        if (pool := self._lines.get(endpoint)) is not None:
            for line in reversed([*iter(pool.take, None)]):
                if line.heard_at > since:
                    pool.give(line)

    def after_fork(self) -> None:
        """In a child: the parent's sockets stay the parent's."""
        # Their descriptors are this process' own copies, and the other side would take them for the parent.
        for pool in self._lines.values():
            while (line := pool.take()) is not None:
                if line.owner is not None and (lent := SocketChannel.of_line(line)).uses_libzmq:
                    leave_alone(lent)
        inherited, self._free = self._free, defaultdict(list)
        for channel in chain.from_iterable(inherited.values()):
            if isinstance(channel, SocketChannel) and channel.uses_libzmq:
                leave_alone(channel)
            else:
                channel.close()

    def close(self) -> None:
        """Close what is in no call; the others are closed at their call's end."""
        self._closed, self.dispatchers = True, {}
        for pool in list(self._lines.values()):
            pool.close()
        for channels in self._free.values():
            while channels:
                channels.pop().close()


def _channel_of(endpoint: str, line: Line | None) -> SocketChannel | LineChannel:
    return LineChannel(endpoint, line) if line is None or line.owner is None else SocketChannel.of_line(line)


def _settled(used: dict[str, AnyChannel]) -> list[str]:
    """The endpoints whose channels the call does not need at present."""
    return [name for name, one in used.items() if not one.owed and (isinstance(one, StreamChannel) or not one.is_opening)]


def _receive(used: dict[str, AnyChannel], until: float) -> Reply | None:
    """One reply of any channel that is owed one; sleeps if there is none."""
    sockets = [channel for channel in used.values() if isinstance(channel, SocketChannel)]
    local = [channel for channel in used.values() if not isinstance(channel, SocketChannel) and channel.owed]
    while True:
        for socket in sockets:
            if (reply := socket.receive()) is not None:
                return reply
        left = until - time.monotonic()
        if local:
            return _receive_local(local, sockets, left)
        if not sockets or left <= 0:
            time.sleep(max(0.0, left))
            return None
        await_channels(sockets, until)


def _receive_local(owed: list[StreamChannel | LineChannel], sockets: list[SocketChannel], left: float) -> Reply | None:
    """It also returns when one of the `sockets` has something to do."""
    if len(owed) == 1 and not sockets and 0.9 * _POLL_S < left <= _POLL_S:
        # The usual case: no poller, one system call. It waits as long as the socket's own timeout says.
        return owed[0].receive()
    poller = blocking_poll()
    for channel in owed:
        # A line rings only for those who have looked before.
        if (reply := channel.receive(_NOW)) is not None:
            return reply
        if (fd := channel.socket) >= 0:
            poller.register(fd, select.POLLIN)
    for socket in sockets:
        left = min(left, socket.connection.due_at - time.monotonic())
        for fd, events in awaited_by(socket.connection).items():
            poller.register(fd, events | select.POLLIN)
    ready = dict(poller.poll(max(0, int(left * 1000) + 1)))
    for channel in owed:
        if channel.socket in ready and (reply := channel.receive(_NOW)) is not None:
            return reply
    return next(filter(None, (socket.receive() for socket in sockets)), None)
