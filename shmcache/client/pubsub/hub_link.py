"""A subscriber's connection to one hub.

As in an exchange, generators say what to wait for: `Readable` for something at a SUB socket, `Call` for an
exchange with the hub. A subscription is in force when the hub has answered a probe that was sent behind it.
"""

import os
import time
from collections.abc import Callable, Collection, Generator, Iterable
from typing import Any, Final, NamedTuple, Protocol, final

import zmq

from ...errors import CacheTimeout, LimitExceeded, ShmcacheError
from ...limits import CHANNEL_CHECK_S, CHANNEL_PROBE_S, CHANNEL_PROBES_MAX
from ...protocol.connections.families import FollowingSocket
from ...protocol.wire.channels import FOREIGN, name_of
from ..requests.session import Session
from ..routing.endpoints import UNIX
from ..routing.exchange import Deadline, Steps, calling
from ..routing.hub_route import HubRoute
from ..transport.sockets import leave_alone, open_sub
from ..transport.streams import StreamSub
from .hub import hub_steps
from .subscriber import Entry, Subscriber

HURRY_S: Final = 0.01
"""Between two looks at a plain socket that is not connected or takes nothing at present."""
_NOW: Final = int(zmq.NOBLOCK)
_PROBED_AT_ONCE: Final = 1_000
_EVENTS_AHEAD: Final = 1_000
_EVENTS_WHILE_WAITING: Final = 1_000_000
"""Unread events that a subscriber holds: normally for each hub, and while it waits for a confirmation."""
_SILENT_CHECKS_MAX: Final = 3
"""Unanswered checks after which the hub is looked up again."""


@final
class Readable(NamedTuple):
    """Wait until the socket of one of these links has something, or a moment of the monotonic clock."""

    links: "Collection[HubLink]"
    until: float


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
    def __init__(self, client: Subscribing, hub: HubRoute, state: Subscriber) -> None:
        self._client, self.hub, self.state = client, hub, state
        self.socket: zmq.Socket[bytes] | StreamSub | None = None
        self.before_close: Callable[[], None] | None = None
        """An event loop must stop watching a socket before it is closed."""
        self._endpoint = ""
        self._pid = os.getpid()
        self.check_at = 0.0
        """When `check_steps` is due, unless something arrives."""
        self._silent_checks = 0

    # --- socket ----------------------------------------------------------------------------------
    def _connect(self) -> "zmq.Socket[bytes] | StreamSub":
        """The socket, subscribed to all that is wanted. After `prepare`."""
        endpoint = self.hub.messages
        if self.socket is not None and self._pid != os.getpid():
            leave_alone(self.socket)
            self.socket = None
        if self.socket is not None and endpoint == self._endpoint:
            if isinstance(self.socket, FollowingSocket):
                self.socket.follow(0)
            return self.socket
        self.disconnect()
        self._pid, self._endpoint = os.getpid(), endpoint
        if endpoint.startswith(UNIX):
            self.socket = StreamSub(endpoint)
        else:
            network = self._client._session.network
            self.socket = open_sub(endpoint, network and network.channels.access)
        self.state.probes.clear()
        for topic in self.state.entries:
            self.socket.subscribe(topic)
        return self.socket

    def open_steps(self, deadline: Deadline) -> PubSubSteps:
        yield Call(self.hub.prepare_subscriber(deadline))
        self._connect()

    def disconnect(self) -> None:
        if self.before_close is not None:
            self.before_close()
        if self.socket is not None:
            if self._pid == os.getpid():
                self.socket.close(linger=0)
            else:
                leave_alone(self.socket)
        self.socket = None

    def drain(self, most: int = 0) -> bool:
        """Take what has come, until there are `most` unread events; whether something had."""
        socket, state = self.socket, self.state
        if socket is None or self._pid != os.getpid():
            return False
        came, events = False, state.events
        most = most or len(events) + _EVENTS_AHEAD
        try:
            while len(events) < most:
                answered = state.feed(socket.recv(_NOW))
                came = True
                if answered is not None:
                    socket.unsubscribe(answered)
                if isinstance(socket, StreamSub) and not socket.has_more:
                    # Another read would cost the waiting caller a system call.
                    break
        except (zmq.Again, BlockingIOError):
            pass
        if came:
            self.check_at, self._silent_checks = time.monotonic() + CHANNEL_CHECK_S, 0
        return came

    # --- subscribing -----------------------------------------------------------------------------
    def add(self, entry: Entry) -> None:
        """After `open_steps`. A moved subscription is confirmed while the caller reads messages."""
        assert self.socket is not None
        self.state.entries[entry.topic] = entry
        self.socket.subscribe(entry.topic)
        if entry.has_moved:
            self.socket.subscribe(self.state.probe(entry.topic))

    def forget(self, topics: Iterable[bytes]) -> None:
        for topic in topics:
            is_known = self.state.entries.pop(topic, None) is not None
            if is_known and self.socket is not None and self._pid == os.getpid():
                self.socket.unsubscribe(topic)

    def confirm_steps(self, entries: list[Entry], deadline: Deadline) -> PubSubSteps:
        """Wait until the hub has answered for these subscriptions. Raises LimitExceeded, CacheTimeout."""
        for at in range(0, len(entries), _PROBED_AT_ONCE):
            part = entries[at : at + _PROBED_AT_ONCE]
            yield from self._probe_steps(part, deadline)
            if refused := [name_of(one.topic) for one in part if one.refused and not one.refused & FOREIGN]:
                raise LimitExceeded(
                    f"{self.hub.where} has reached its subscription limit: {refused[0]!r} refused"
                )

    def _probe_steps(self, entries: list[Entry], deadline: Deadline) -> PubSubSteps:
        wait_s = CHANNEL_PROBE_S
        while entries := [entry for entry in entries if not entry.confirmed and not entry.refused]:
            if time.monotonic() >= deadline.at:
                self.hub.forget()
                raise CacheTimeout(
                    f"{self.hub.where} did not confirm a subscription within {deadline.timeout:g} s"
                )
            if wait_s > CHANNEL_PROBE_S and self.hub.set_epoch is not None:
                yield Call(self.hub.recheck(deadline))
            socket = self._connect()
            for entry in entries:
                socket.subscribe(self.state.probe(entry.topic))
            until = min(time.monotonic() + wait_s, deadline.at)
            wait_s *= 2
            while any(not entry.confirmed and not entry.refused for entry in entries):
                # The caller does not read meanwhile, and earlier messages are ahead of the answer.
                if self.drain(_EVENTS_WHILE_WAITING):
                    continue
                if time.monotonic() >= until:
                    break
                yield Readable((self,), until)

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
    def check_steps(self, now: float) -> PubSubSteps:
        """After a silence: ask how far the topics are, and look the hub up again if it does not answer."""
        self.check_at = now + CHANNEL_CHECK_S
        self._silent_checks += 1
        in_cluster, is_lost = self.hub.set_epoch is not None, self._silent_checks > _SILENT_CHECKS_MAX
        if in_cluster or is_lost or self.socket is None or self._pid != os.getpid():
            if is_lost:
                self.hub.forget()
            self._silent_checks = 0
            try:
                look_up = self.hub.recheck if in_cluster else self.hub.prepare_subscriber
                yield Call(look_up(Deadline.after(CHANNEL_CHECK_S)))
                self._connect()
            except ShmcacheError:
                return
        socket = self.socket
        assert socket is not None
        for probe in self.state.probes:
            socket.unsubscribe(probe)
        self.state.probes.clear()
        for topic in self.state.next_topics(CHANNEL_PROBES_MAX):
            socket.subscribe(self.state.probe(topic))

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
