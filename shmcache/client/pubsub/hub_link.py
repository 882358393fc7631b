"""A subscriber's connection to one hub.

As in an exchange, generators say what to wait for: `Readable` for something at a SUB socket, `Call` for an
exchange with the hub. A subscription is in force when the hub has answered a probe that was sent behind it.
"""

import contextlib
import logging
import math
import time
from collections import OrderedDict
from collections.abc import Collection, Generator, Iterable
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, final

from ..._engine import EmbeddedSub
from ...errors import CacheTimeout, LimitExceeded, NotAuthorized, ShmcacheError, Unavailable
from ...limits import (
    CHANNEL_CHECK_S,
    CHANNEL_PATTERNS_MAX,
    CHANNEL_PROBE_S,
    CHANNEL_PROBES_MAX,
    CHANNEL_QUEUE_BYTES_MAX,
    CHANNEL_REFRESH_S,
    CHANNEL_TOPICS_MAX,
    CHANNEL_UNSUBSCRIBE_S,
)
from ...protocol.clock import real_seconds
from ...protocol.forks import leave_alone
from ...protocol.wire.channels import FOREIGN, PATTERN, name_of
from ..requests.session import Session
from ..routing.endpoints import UNIX, unmarked
from ..routing.exchange import Deadline, Steps, calling
from ..routing.hub_route import HubRoute
from ..transport.streams import StreamSub
from .hub import hub_steps
from .subscriber import Ending, Entry, Subscriber
from .waiters import Waiters

if TYPE_CHECKING:
    from ...protocol.connections.families import FollowingSocket

TOPICS_AT_ONCE: Final = 500
"""Subscriptions that change between two pauses, and probes that may be unanswered."""
_HURRY_S: Final = 0.01
"""Between two looks at a plain socket that is not connected or takes nothing at present."""
_NOW: Final = 1
"""`zmq.NOBLOCK`, which the other kinds of socket take too."""
_LOCAL_SOCKETS: Final = StreamSub, EmbeddedSub
_DRAIN_FRAMES_MAX: Final = 1_000
_DRAIN_BYTES_MAX: Final = 256 * 1024
_REPEAT_S_MAX: Final = 4.0
"""The longest wait before unanswered probes are sent again."""
_PATIENT_CHECK: Final = 4
"""Of so many checks, one gives a slow network more time than the caller of `get_message` has."""
_SILENT_CHECKS_MAX: Final = 40
"""Unanswered checks after which the connection is replaced."""


@final
class Readable(NamedTuple):
    """Wait until the socket of one of these links has something, or a moment of `real_seconds`."""

    links: "Collection[HubLink]"
    until: float

    def plan(self) -> tuple[dict[int, object], float]:
        """The sockets to watch, by descriptor, and for how many seconds."""
        sockets: dict[int, object] = {}
        seconds = max(0.0, self.until - real_seconds())
        for link in self.links:
            if (socket := link.socket) is None:
                continue
            if not isinstance(socket, _LOCAL_SOCKETS):
                # Its descriptor is edge-triggered, so a look comes first.
                if socket.is_readable:
                    seconds = 0
                sockets[socket.fileno()] = socket
            elif socket.fd >= 0:
                sockets[socket.fd] = socket
            if isinstance(socket, StreamSub) and (socket.has_more or socket.hurried):
                seconds = 0 if socket.has_more else min(seconds, _HURRY_S)
        return sockets, seconds


PAUSE: Final = Readable((), 0)
"""Lets other tasks and threads run."""


@final
class Call(NamedTuple):
    """Drive an exchange; answered by its result."""

    steps: Generator[Any, Any, Any]


PubSubSteps = Generator[Readable | Call, Any, Any]


class Subscribing(Protocol):
    """What a subscriber needs of its client."""

    decode_responses: bool
    _session: Session

    def _deadline(self, timeout: float | None) -> Deadline: ...

    def _drive(self, steps: Steps) -> Any:
        """The result of the steps, or an awaitable of it."""


class HubLink:
    """Other callers may use or close it during each `yield`."""

    def __init__(self, client: Subscribing, hub: HubRoute, state: Subscriber, waiters: Waiters) -> None:
        self._client, self.hub, self.state, self._waiters = client, hub, state, waiters
        self.socket: FollowingSocket | StreamSub | EmbeddedSub | None = None
        self._would_block: type[Exception] = BlockingIOError
        """What the socket raises when it has no frame."""
        self._endpoint = ""
        self._is_closed = False
        self._unsent: OrderedDict[bytes, None] = OrderedDict()
        """Topics that a new socket has yet to subscribe to."""
        self._repeat_at, self._repeat_s = math.inf, CHANNEL_PROBE_S
        """When the unanswered probes are sent again: a full queue at the hub drops answers too."""
        self.check_at = real_seconds() + CHANNEL_CHECK_S
        self._silent_checks = self._failed_lookups = 0
        self._is_checked = False
        """Whether the latest check has asked about all topics, and no other one is demanded."""
        self._drains = 0
        """How often something has come."""
        self._silent_at_drains = -1
        """`_drains` when the hub last failed to confirm the end of a subscription."""

    # --- socket ----------------------------------------------------------------------------------
    def _connect(self) -> None:
        """After `prepare`."""
        self._check_open()
        endpoint, session = self.hub.messages, self._client._session
        if self.socket is not None and endpoint == self._endpoint:
            if not isinstance(self.socket, _LOCAL_SOCKETS):
                self.socket.follow(0)
            return
        self._disconnect()
        if session.route.memory is not None:
            self.socket = EmbeddedSub(session.route.memory.hub())
        elif endpoint.startswith(UNIX):
            self.socket = StreamSub(endpoint, self._waiters.before_close)
        else:
            from zmq import Again

            from ..transport.sockets import open_sub

            self._would_block = Again
            self.socket = open_sub(endpoint, session.network and session.network.channels.access)
        self.state.connections = 0
        self.state.note_reconnect()
        self._endpoint, self._unsent = endpoint, self.state.unprobed.copy()
        self.socket.subscribe(self.state.sentinel)

    def _check_open(self) -> None:
        if self._is_closed:
            raise Unavailable("the subscriber was closed during this call")

    def open_steps(self, deadline: Deadline) -> PubSubSteps:
        yield Call(self.hub.prepare_subscriber(deadline))
        self._connect()

    def _disconnect(self) -> None:
        self._waiters.before_close()
        socket, self.socket = self.socket, None
        if socket is not None:
            socket.close()

    def close(self) -> None:
        self._is_closed = True
        self._disconnect()

    def after_fork(self, waiters: Waiters) -> None:
        """The socket stays the parent's. The next check opens another one."""
        leave_alone(self.socket)
        self.socket, self._waiters, self.check_at = None, waiters, 0.0
        self.forget([topic for topic, entry in self.state.entries.items() if entry.ending])

    def drain(self) -> bool:
        """Take some of what has come; whether something had."""
        socket, state = self.socket, self.state
        if socket is None:
            return False
        size = 0
        try:
            for _ in range(_DRAIN_FRAMES_MAX):
                size += len(frame := socket.recv(_NOW))
                if (answered := state.feed(frame)) is not None:
                    socket.unsubscribe(answered)
                    self._expect_answers(CHANNEL_PROBE_S)
                elif state.connections > 1:
                    # The socket has repeated these too, perhaps ahead of the topics that they ask about.
                    for probe in state.probes:
                        socket.unsubscribe(probe)
                    state.connections = 1
                    state.note_reconnect()
                # Another read of a plain socket would cost the waiting caller a system call.
                if size >= _DRAIN_BYTES_MAX or (type(socket) is StreamSub and not socket.has_more):
                    break
        except self._would_block, BlockingIOError:
            pass
        if size:
            self._silent_checks = 0
            self._drains += 1
        return size > 0

    # --- subscribing -----------------------------------------------------------------------------
    def add(self, entry: Entry) -> None:
        """`send_steps` tell the hub."""
        self.state.entries[entry.topic] = entry
        self._unsent[entry.topic] = self.state.unprobed[entry.topic] = None

    def forget(self, topics: Iterable[bytes]) -> None:
        self._unsubscribe(filter(self.state.remove, topics))

    def _unsubscribe(self, topics: Iterable[bytes]) -> None:
        """Every kind of socket ignores a topic that it does not have."""
        for topic in topics:
            if topic in self._unsent:
                del self._unsent[topic]
            elif self.socket is not None:
                self.socket.unsubscribe(topic)

    def send_steps(self, at_least: int = 0) -> PubSubSteps:
        """Send all new subscriptions, then the probes that are due: `at_least` so many in any case."""
        while self._unsent and self.socket is not None:
            for _ in range(min(len(self._unsent), TOPICS_AT_ONCE)):
                self.socket.subscribe(self._unsent.popitem(last=False)[0])
            if self._unsent:
                yield PAUSE
        socket, state = self.socket, self.state
        if socket is None or not state.probes:
            self._expect_answers(CHANNEL_PROBE_S)
        elif real_seconds() >= self._repeat_at:
            for probe, entry in state.probes.items():
                socket.unsubscribe(probe)
                socket.subscribe(probe)
                # The hub forgets the sequence number of a pattern without subscribers.
                entry.has_gap |= bool(entry.ending) and entry.topic[:1] == PATTERN
            self._expect_answers(min(2 * self._repeat_s, _REPEAT_S_MAX))
        most = max(TOPICS_AT_ONCE, len(state.probes) + at_least)
        while socket is not None and state.unprobed and len(state.probes) < most:
            socket.subscribe(state.next_probe())

    def _expect_answers(self, within_s: float) -> None:
        self._repeat_at, self._repeat_s = real_seconds() + within_s, within_s

    def confirm_steps(self, entries: list[Entry], deadline: Deadline) -> PubSubSteps:
        """Wait until the hub has answered for these subscriptions. Raises LimitExceeded, CacheTimeout."""
        state, began = self.state, real_seconds()
        until, look_at = began + deadline.at - time.monotonic(), began + CHANNEL_PROBE_S
        for entry in reversed(entries):
            # Ahead of the many that a reconnect has queued.
            state.unprobed.move_to_end(entry.topic, last=False)
        yield from self.send_steps(len(entries))
        for entry in entries:
            while not entry.confirmed and not entry.refused and state.entries.get(entry.topic) is entry:
                self._check_open()
                if (now := real_seconds()) >= until:
                    self.hub.forget()
                    raise CacheTimeout(
                        f"{self.hub.where} did not confirm a subscription within {deadline.timeout:g} s"
                    )
                if now >= look_at:
                    yield from self._lookup_steps(deadline)
                    look_at = real_seconds() + CHANNEL_CHECK_S
                    continue
                yield Readable((self,), now if self._unsent else min(until, look_at, self._repeat_at))
                # Earlier messages are ahead of the answer.
                if self.drain():
                    self._waiters.wake()
                    if self.hub.set_epoch is None:
                        look_at = real_seconds() + CHANNEL_CHECK_S
                yield from self.send_steps()
        if refused := [name_of(one.topic) for one in entries if one.refused and not one.refused & FOREIGN]:
            raise LimitExceeded(
                f"{self.hub.where} has reached its subscription limit: {len(refused)} refused. "
                f"A hub holds at most {CHANNEL_PATTERNS_MAX} patterns and {CHANNEL_TOPICS_MAX} topics"
            )

    def end_steps(self, entries: list[Entry], deadline: Deadline) -> PubSubSteps:
        """Unsubscribe, and take the messages that the hub has sent before. The caller forgets the entries."""
        state, until = self.state, real_seconds() + deadline.at - time.monotonic()
        if not state.probes:
            self._expect_answers(CHANNEL_PROBE_S)
        unprobed = [entry for entry in entries if entry.ending == Ending.BEGUN]
        for entry in unprobed:
            state.unprobed.pop(entry.topic, None)
            entry.ending = Ending.PROBED
            entry.has_gap |= self.socket is None or entry.topic in self._unsent
        # These show a gap at the end. Sent after the unsubscriptions, they would count later messages too.
        probes = self._probe(unprobed)
        try:
            # In a flood the answers may be dropped until the subscriptions have ended.
            yield from self._answer_steps(probes, min(until, real_seconds() + CHANNEL_PROBE_S))
            self._unsubscribe(entry.topic for entry in entries if state.entries.get(entry.topic) is entry)
            probes += self._probe([Entry(entries[-1].topic)])
            yield from self._answer_steps(probes, until)
            for entry in () if probes else entries:
                entry.ending = Ending.DRAINED
        finally:
            self._unsubscribe(probe for probe in probes if state.probes.pop(probe, None))

    def _probe(self, entries: list[Entry]) -> list[bytes]:
        if (socket := self.socket) is None:
            return []
        probes = [self.state.new_probe(entry) for entry in entries]
        for probe in probes:
            socket.subscribe(probe)
        return probes

    def _answer_steps(self, probes: list[bytes], until: float) -> PubSubSteps:
        """Read until all are answered. A silent hub is not waited for again until it sends something."""
        drains, silent_at = self._silent_at_drains, 0.0
        # At the full limit, the messages of other subscriptions would be dropped.
        while self.state.events.size_bytes < CHANNEL_QUEUE_BYTES_MAX // 2:
            if self.drain():
                self._waiters.wake()
            while probes and probes[-1] not in self.state.probes:
                probes.pop()
            now = real_seconds()
            if drains != self._drains:
                drains, silent_at = self._drains, now + CHANNEL_UNSUBSCRIBE_S
            if not probes or self.socket is None or now >= until:
                return
            if now >= silent_at:
                self._silent_at_drains = drains
                return
            yield Readable((self,), min(until, silent_at, self._repeat_at))
            yield from self.send_steps()

    def replay_steps(self, entry: Entry, messages: int, seconds: float, deadline: Deadline) -> PubSubSteps:
        before = entry.last or 0
        frames: list[bytes] = []
        after = 0
        while True:
            request = calling(
                "replay", topic=entry.topic, upto=before, messages=messages, seconds=seconds, after=after
            )
            (part,) = yield Call(hub_steps(self.hub, request, deadline))
            if not part:
                break
            frames += part
            after = _seq_of(part[-1], entry.topic)
            if after >= before:
                break
        self.state.release(entry, frames, before)

    # --- reading ---------------------------------------------------------------------------------
    def _lookup_steps(self, deadline: Deadline) -> PubSubSteps:
        """Follow a restart or a failover."""
        self.hub.forget()
        yield Call(
            (self.hub.prepare_subscriber if self.hub.set_epoch is None else self.hub.recheck)(deadline)
        )
        self._connect()

    @property
    def confirmed_hub(self) -> tuple[str, int] | None:
        """The hub's endpoint and generation, if it has answered a check of all topics and refuses none."""
        state = self.state
        if not self._is_checked or self.socket is None or self._silent_checks:
            return None
        return None if state.probes or state.unprobed or state.refused else (self._endpoint, state.generation)

    def demand_check(self, *, is_doubtful: bool) -> None:
        """`is_doubtful`: the hub has not answered another subscriber, which counts as a check of this one."""
        self.check_at, self._is_checked = 0.0, False
        self._silent_checks = max(self._silent_checks, int(is_doubtful))

    def check_steps(self, left_s: float) -> PubSubSteps:
        """Ask how far some topics are, and look the hub up again if it has not answered since the last check.

        `left_s`: how long the caller wants to wait. Raises NotAuthorized.
        """
        state, silent = self.state, self._silent_checks
        self.check_at, self._silent_checks = real_seconds() + CHANNEL_CHECK_S, silent + 1
        is_quiet, state.has_messages = not state.has_messages, False
        if silent and not silent % _SILENT_CHECKS_MAX:
            self._disconnect()
            if silent == _SILENT_CHECKS_MAX:
                logging.getLogger("shmcache").warning(
                    "shmcache: %s does not answer a subscriber, which keeps trying", self.hub.where
                )
        self._is_checked = False
        if not state.probes and not state.unprobed:
            state.plan_probes(CHANNEL_PROBES_MAX)
            self._is_checked = len(state.unprobed) == len(state.entries)
        yield from self.send_steps()
        if silent or self.socket is None or (is_quiet and self.hub.set_epoch is not None):
            self._failed_lookups += 1
            least_s = CHANNEL_REFRESH_S if self._failed_lookups % _PATIENT_CHECK else CHANNEL_CHECK_S
            deadline = Deadline.after(min(max(left_s, least_s), CHANNEL_CHECK_S))
            try:
                yield from self._lookup_steps(deadline)
                if not silent or (yield from self._handshake_steps(deadline)):
                    self._failed_lookups = 0
            except ShmcacheError as error:
                if isinstance(error, NotAuthorized) and (silent or self.socket is None):
                    # ZeroMQ never reconnects a refused socket, and the key may be authorized again.
                    self._disconnect()
                    raise
            self.check_at = real_seconds() + CHANNEL_CHECK_S

    def _handshake_steps(self, deadline: Deadline) -> PubSubSteps:
        """Try the CURVE key on a second connection. False if that takes too long. Raises NotAuthorized."""
        network, endpoint = self._client._session.network, unmarked(self._endpoint)[0]
        if network is None or network.channels.access is None or not endpoint.startswith("tcp://"):
            return True
        from ...protocol.connections.handshake import HandshakeWatch
        from ..transport.sockets import open_sub

        socket = open_sub(self._endpoint, network.channels.access, dials=False)
        with socket, contextlib.closing(HandshakeWatch(socket, endpoint, True)) as watch:
            socket.dial(endpoint)
            while (refusal := watch.refusal()) is None:
                if watch.is_connected or time.monotonic() >= deadline.at:
                    return watch.is_connected
                yield Readable((), real_seconds() + _HURRY_S)
        raise refusal

    def report_steps(self) -> PubSubSteps:
        """Tell the hub which messages its queue for this subscriber had no room for."""
        dropped, self.state.dropped = self.state.dropped, {}
        for topic, count in dropped.items():
            try:
                request = calling("dropped", topic=topic, count=count)
                yield Call(hub_steps(self.hub, request, Deadline.after(CHANNEL_CHECK_S)))
            except ShmcacheError:
                # Only statistics.
                return


def _seq_of(frame: bytes, topic: bytes) -> int:
    at = len(topic) + 16
    return int.from_bytes(frame[at : at + 8], "little")
