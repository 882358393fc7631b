"""Carries out the steps of an exchange with blocking sockets.

Thread-safe: every call has its own sockets, from a pool that `budget` limits.
"""

import time
from collections import defaultdict, deque
from collections.abc import Generator, Sequence
from itertools import chain
from typing import TypeVar, cast

import zmq

from ..._engine import Dispatcher, Line, LinePool, unbundle
from ...limits import CLIENT_IDLE_SOCKETS_MAX, CLIENT_POLL_MS, DNS_SILENCE_S
from ...protocol.connections import libzmq
from ...protocol.wire.lines import same_path
from ...protocol.wire.zmtp import SCHEMES as ZMTP
from ..routing.access import Access
from ..routing.endpoints import DATA, PROBE, REFUSED, UNIX, unmarked
from ..routing.exchange import INQUIRY, Reply, Send, Step, refusal_of
from .budget import BUDGET
from .lines import LineChannel, Sent, answered_by, has_lines
from .sockets import MORE_NOW, close_dealer, leave_alone, open_dealer
from .streams import StreamChannel

_Result = TypeVar("_Result")
_POLL_S = CLIENT_POLL_MS / 1000
_READABLE, _WRITABLE = int(zmq.POLLIN), int(zmq.POLLOUT)


class _Channel:
    """One socket to one endpoint, in use by at most one call."""

    __slots__ = ("_access", "_heard_at", "_inquired", "endpoint", "owed", "ready", "socket", "use", "watch")

    def __init__(self, endpoint: str, access: Access | None) -> None:
        self.endpoint, self._access, self.use = endpoint, access, unmarked(endpoint)[1]
        self.socket, self.watch = open_dealer(endpoint, access)
        """The watch is there until the first reply."""
        self.owed: list[int] = []
        """Numbers of the requests that are not answered, one for each time that they were sent."""
        self._inquired: set[int] = set()
        self.ready: deque[Reply] = deque()
        """The rest of a bundle."""
        self._heard_at = time.monotonic()

    def send(self, number: int, header: bytes, payload: bytes) -> bool:
        if not self.owed and (not self.socket.dialed or time.monotonic() - self._heard_at > DNS_SILENCE_S):
            self.socket.follow()
        if self.use == DATA and self.watch is not None:
            # The socket accepts nothing before its handshake is complete.
            self.socket.poll(CLIENT_POLL_MS, _WRITABLE)
        # First, so that a send that an interrupt breaks off leaves a socket that is not used again.
        self.owed.append(number)
        try:
            self.socket.send(header, MORE_NOW)
            self.socket.send(payload)
        except zmq.Again:
            self.owed.remove(number)
            self._check()
            if not self.owed and not (self.use == DATA and self.watch is not None):
                # Its connection was refused when it came back: ZeroMQ gives such a socket up for good.
                self.close()
                self.socket, self.watch = open_dealer(self.endpoint, self._access)
            return False
        if payload == INQUIRY and self.owed.count(number) > 1:
            self.owed.remove(number)
            self._inquired.add(number)
        return True

    def _check(self) -> None:
        """Raise NotAuthorized if the server refuses the connection, unless a request may have got through."""
        if self.watch is None or self.use == PROBE:
            return
        refusal = self.watch.refusal()
        if refusal is not None and not (self.owed and self.watch.connected_once):
            raise refusal

    def refused_probe(self) -> Reply | None:
        """The reply to a probe whose node refuses the keys."""
        refusal = self.watch.refusal() if self.use == PROBE and self.watch is not None else None
        return None if refusal is None else refusal_of(self.owed.pop(), REFUSED, str(refusal))

    def receive(self, flags: int = 0) -> Reply | None:
        """The next message, empty if it is no reply. Waits up to CLIENT_POLL_MS; with DONTWAIT not at all."""
        if self.ready:
            return self._next_ready()
        try:
            message = self.socket.recv_multipart(flags)
        except zmq.Again:
            self._check()
            return None
        self._heard_at = time.monotonic()
        if self.watch is not None:
            self.watch.close()
            self.watch = None
        if len(message) == 2:
            self.ready.extend(map(Reply._make, unbundle(*message)))
        return self._next_ready() if self.ready else Reply(b"", b"")

    def _next_ready(self) -> Reply:
        reply = self.ready.popleft()
        number = answered_by(reply, self._inquired)
        if number in self.owed:
            self.owed.remove(number)
        return reply

    @property
    def is_reusable(self) -> bool:
        """Not if a reply is owed: what the socket may still hold unsent must not go out later. Nor if it never had any: nobody would look at its watch."""
        return not self.owed and self.watch is None

    def lend(self) -> Line:
        """For the dispatcher. Only the line refers to this channel, until `take_back`."""
        return Line.of_dealer(self.socket.underlying, _Lent(self), DNS_SILENCE_S)

    @staticmethod
    def take_back(line: Line) -> "_Channel":
        channel: _Channel = line.owner.pop()
        channel._heard_at = time.monotonic() - line.part()
        return channel

    def expect(self, number: int) -> None:
        """The dispatcher has sent this request."""
        self.owed.append(number)

    def close(self) -> None:
        close_dealer(self.socket, self.watch)


class _Lent(list[_Channel]):
    """Closes the channel of a line that is dropped."""

    def __init__(self, channel: _Channel) -> None:
        super().__init__([channel])

    def __del__(self) -> None:
        for channel in self:
            channel.close()


AnyChannel = _Channel | StreamChannel | LineChannel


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
            if endpoint not in used and (one.line is not None or self.has_lines(endpoint)):
                used[endpoint] = _channel_of(endpoint, one.line)
            if one.number and not one.reply:
                cast(_Channel | LineChannel, used[endpoint]).expect(one.number)
            early.extend([Reply(*one.reply)] if one.reply else [])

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
        if self.has_lines(endpoint):
            return LineChannel(endpoint)
        return StreamChannel(endpoint) if endpoint.startswith(UNIX) else _Channel(endpoint, self.access)

    def _close_predecessors(self, endpoint: str) -> None:
        """Lines to workers that this one has replaced will not be used again."""
        for other in [known for known in list(self._free) if known != endpoint and same_path(known, endpoint)]:
            for channel in self._free.pop(other, []):
                channel.close()

    def _give_back(self, channel: AnyChannel) -> None:
        if self._closed or not channel.is_reusable:
            channel.close()
        elif type(channel) is LineChannel and (line := channel.part()) is not None:
            self.lines(channel.endpoint).give(line)
            del line
            BUDGET.trim()
        elif type(channel) is _Channel and channel.endpoint in self._lines:
            self.lines(channel.endpoint).give(channel.lend())
            BUDGET.trim()
        elif type(channel) is LineChannel and not (channel.is_opening and BUDGET.is_below_target()):
            channel.close()
        elif len(free := self._free[channel.endpoint]) < CLIENT_IDLE_SOCKETS_MAX:
            free.append(channel)
        else:
            channel.close()

    def after_fork(self) -> None:
        """In a child: the parent's sockets stay the parent's."""
        # Their descriptors are this process' own copies, and the other side would take them for the parent.
        for pool in self._lines.values():
            while (line := pool.take()) is not None:
                if line.owner is not None:
                    leave_alone(_Channel.take_back(line))
        inherited, self._free = self._free, defaultdict(list)
        for channel in chain.from_iterable(inherited.values()):
            if isinstance(channel, _Channel):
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


def _channel_of(endpoint: str, line: Line | None) -> _Channel | LineChannel:
    return LineChannel(endpoint, line) if line is None or line.owner is None else _Channel.take_back(line)


def _settled(used: dict[str, AnyChannel]) -> list[str]:
    """The endpoints whose channels the call does not need at present."""
    return [name for name, one in used.items() if not one.owed and not (type(one) is LineChannel and one.is_opening)]


def _receive(used: dict[str, AnyChannel], until: float) -> Reply | None:
    """One reply of any channel that is owed one; sleeps if there is none."""
    owed = [channel for channel in used.values() if channel.owed]
    left = until - time.monotonic()
    if not owed:
        time.sleep(max(0.0, left))
        return None
    if len(owed) == 1 and left > 0.9 * _POLL_S and (left <= _POLL_S or owed[0].socket == -1):
        # The usual case: no poller, one system call. It waits as long as the socket's own timeout says.
        return owed[0].receive()
    for channel in owed:
        # A line rings only for those who have looked before.
        if type(channel) is LineChannel and (reply := channel.receive(zmq.DONTWAIT)) is not None:
            return reply
        if type(channel) is _Channel and channel.ready:
            return channel.receive()
        if type(channel) is _Channel and (reply := channel.refused_probe()) is not None:
            return reply
    poller = zmq.Poller()
    for channel in owed:
        socket = channel.socket
        if socket == -1:
            left = min(left, _POLL_S)
        poller.register(socket, _READABLE | _WRITABLE if type(channel) is LineChannel and channel.waits_to_write else _READABLE)
    ready = {socket for socket, _ in poller.poll(max(0, int(left * 1000) + 1))}
    for channel in owed:
        if channel.socket in ready:
            return channel.receive(zmq.DONTWAIT)
    return None
