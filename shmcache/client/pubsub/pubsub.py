"""Subscribing: what the sync and the asyncio subscriber have in common, and the sync one.

A subscriber has a link to its client's hub, and one to the hub of each other replica set that it needs.
"""

import contextlib
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import count
from types import TracebackType
from typing import Any, Generic, Self

import zmq

from ...errors import ConfigError, LimitExceeded, ShmcacheError, WrongSet
from ...limits import CHANNEL_CHECK_S, CHANNEL_MOVE_RETRY_S, CHANNEL_REFRESH_S, CHANNEL_SUBSCRIPTIONS_MAX
from ...protocol.wire.channels import CHANNEL, FOREIGN, PATTERN, SHARD, is_local, name_of, topic_of
from ..requests.arguments import Key
from ..requests.replies import Data
from ..requests.session import Session
from ..routing.exchange import Deadline
from ..routing.hub_route import HubRoute
from ..transport.streams import StreamSub
from .hub import as_bytes, refused_steps
from .hub_link import HURRY_S, Call, HubLink, PubSubSteps, Readable, Subscribing
from .subscriber import Entry, Events, Handler, Missed, PubSubMessage, Subscriber

__all__ = ["Missed", "PubSub", "PubSubCore", "PubSubThread"]

_VERBS = {
    CHANNEL: ("subscribe", "unsubscribe"),
    PATTERN: ("psubscribe", "punsubscribe"),
    SHARD: ("ssubscribe", "sunsubscribe"),
}


class PubSubCore(Generic[Data]):
    """Everything but the waiting."""

    def __init__(self, client: Subscribing, ignore_subscribe_messages: bool = False) -> None:
        self._client = client
        self._ignore = ignore_subscribe_messages
        self._events: Events = deque()
        self._links: dict[str | None, HubLink] = {}
        """By replica set. None stands for the client's own hub."""
        self._move_at, self._move_pause_s = math.inf, CHANNEL_MOVE_RETRY_S
        """In a cluster: when `_move_steps` is due, and how soon that is after a refusal."""
        self._version = 0
        """Of the slot owners by which the subscriptions are placed."""

    @property
    def _session(self) -> Session:
        return self._client._session

    @property
    def subscribed(self) -> bool:
        """Whether there are subscriptions or unread messages."""
        return bool(self._count() or self._events)

    @property
    def channels(self) -> dict[Data, Handler | None]:
        """A dict from each subscribed channel to its handler, or to None."""
        return self._named(CHANNEL)

    @property
    def patterns(self) -> dict[Data, Handler | None]:
        """Like `channels`, for patterns."""
        return self._named(PATTERN)

    @property
    def shard_channels(self) -> dict[Data, Handler | None]:
        """Like `channels`, for shard channels."""
        return self._named(SHARD)

    def _named(self, kind: bytes) -> dict[Data, Handler | None]:
        return {self._text(e.topic): e.handler for e in self._entries() if e.topic[:1] == kind}

    def _entries(self) -> Iterator[Entry]:
        return (entry for link in self._links.values() for entry in link.state.entries.values())

    def _text(self, topic: bytes) -> Any:
        return name_of(topic).decode("utf-8", "replace") if self._client.decode_responses else name_of(topic)

    def _count(self) -> int:
        return sum(len(link.state.entries) for link in self._links.values())

    def _entry(self, topic: bytes) -> Entry | None:
        return next(filter(None, (link.state.entries.get(topic) for link in self._links.values())), None)

    # --- hubs ------------------------------------------------------------------------------------
    def _set_for(self, topic: bytes, present: str | None = None) -> str | None:
        """The key in `_links` for a topic. An ordinary one stays at `present` while that set is in the cluster."""
        if (sets := self._session.sets) is None:
            return present
        if topic[:1] == SHARD:
            name = sets.of_key(name_of(topic))
        elif is_local(name_of(topic)) or present in sets.layout.owners.ranges:
            return present
        else:
            name = sets.keyless
        return None if name == sets.home else name

    def _link(self, name: str | None) -> HubLink:
        """Raises ConfigError if the CURVE keys for that set are missing."""
        if (link := self._links.get(name)) is None:
            client, sets = self._client, self._session.sets
            route = self._session.route if sets is None else sets.route(name or sets.home)
            state = Subscriber(client.decode_responses, self._events)
            link = self._links[name] = HubLink(client, HubRoute(route), state)
        return link

    def _forget(self, topics: Collection[bytes]) -> None:
        for link in self._links.values():
            link.forget(topics)
        self._close_unused()

    def _close_unused(self) -> None:
        for name in [name for name, link in self._links.items() if name and not link.state.entries]:
            self._links.pop(name).disconnect()

    # --- subscribing -----------------------------------------------------------------------------
    def _subscribe_steps(
        self,
        kind: bytes,
        names: tuple[Any, ...],
        handlers: dict[str, Handler],
        replay: int,
        replay_seconds: float,
        timeout: float | None,
    ) -> PubSubSteps:
        deadline = self._client._deadline(timeout)
        wanted: dict[bytes, Handler | None] = {topic_of(kind, as_bytes(name)): None for name in _flat(names)}
        wanted |= {topic_of(kind, as_bytes(name)): handler for name, handler in handlers.items()}
        fresh = [topic for topic in wanted if self._entry(topic) is None]
        if (before := self._count()) + len(fresh) > CHANNEL_SUBSCRIPTIONS_MAX:
            raise LimitExceeded(f"a subscriber can have at most {CHANNEL_SUBSCRIPTIONS_MAX} channels and patterns")
        if self._session.route.layout is None:
            yield from self._link(None).open_steps(deadline)
        else:
            yield Call(self._session.discover_steps(deadline))
        for topic, handler in wanted.items():
            if (entry := self._entry(topic)) is not None:
                entry.handler = handler
        holds, topics = bool(replay or replay_seconds) and kind != PATTERN, fresh
        try:
            for attempt in count(1):
                entries = [Entry(topic, wanted[topic], holds=holds) for topic in topics]
                if not (topics := (yield from self._add_steps(entries, replay, replay_seconds, deadline))):
                    break
                self._forget(topics)
                yield Call(refused_steps(self._session, map(name_of, topics), deadline, _wrong_set(topics[0]), attempt))
        except BaseException:
            self._forget(fresh)
            raise
        if self._session.route.set_epoch is not None or self._session.sets is not None:
            self._plan_move(CHANNEL_CHECK_S)
        for number, topic in enumerate(wanted, before + 1):
            self._tell(_VERBS[kind][0], topic, min(number, before + len(fresh)))

    def _add_steps(self, entries: list[Entry], replay: int, replay_seconds: float, deadline: Deadline) -> PubSubSteps:
        """Subscribe at each topic's hub. Returns the topics that belong to another replica set."""
        by_set: dict[str | None, list[Entry]] = {}
        for entry in entries:
            by_set.setdefault(self._set_for(entry.topic), []).append(entry)
        for name, own in by_set.items():
            link = self._link(name)
            try:
                yield from link.open_steps(deadline)
                for entry in own:
                    link.add(entry)
                yield from link.confirm_steps(own, deadline)
            except WrongSet:
                # The set has left the cluster.
                for entry in own:
                    entry.refused = FOREIGN
            for entry in own:
                if entry.holds and not entry.refused:
                    yield from link.replay_steps(entry, replay, replay_seconds, deadline)
        return [entry.topic for entry in entries if entry.refused and (entry.holds or not entry.confirmed)]

    def _unsubscribe(self, kind: bytes, names: tuple[Any, ...]) -> None:
        chosen = {topic_of(kind, as_bytes(name)) for name in _flat(names)}
        if not names:
            chosen = {entry.topic for entry in self._entries() if entry.topic[:1] == kind}
        for topic in chosen:
            self._forget([topic])
            self._tell(_VERBS[kind][1], topic, self._count())

    def _tell(self, verb: str, topic: bytes, number: int) -> None:
        if not self._ignore:
            event = {"type": verb, "pattern": None, "channel": self._text(topic), "data": number, "seq": None}
            self._events.append((event, None))

    # --- reading ---------------------------------------------------------------------------------
    def _message_steps(self, timeout: float | None) -> PubSubSteps:
        """The next event and its handler; None when the time is over. `timeout` None waits as long as it
        takes.
        """
        events, links = self._events, self._links.values()
        until = math.inf if timeout is None else time.monotonic() + timeout
        while not events:
            if self._move_at != math.inf and time.monotonic() >= self._move_at:
                yield from self._move_steps()
            came, check_at = False, math.inf
            for link in links:
                came |= link.drain()
                if link.state.dropped:
                    yield from link.report_steps()
                if link.state.has_refusals:
                    link.state.has_refusals = False
                    self._plan_move(self._move_pause_s)
                if link.state.entries and link.check_at < check_at:
                    check_at = link.check_at
            if came:
                continue
            now = time.monotonic()
            if now >= until or (timeout is None and check_at == math.inf):
                return None
            if now < check_at:
                yield Readable(links, min(check_at, until, self._move_at, now + CHANNEL_CHECK_S))
                continue
            for link in list(links):
                if link.state.entries and now >= link.check_at:
                    yield from link.check_steps(now)
        return events.popleft()

    # --- slot moves ------------------------------------------------------------------------------
    def _plan_move(self, delay_s: float) -> None:
        self._move_at = min(self._move_at, time.monotonic() + delay_s)

    def _move_steps(self) -> PubSubSteps:
        """Follow the slot owners. It also runs without a refusal: no hub reports that its set was removed."""
        session, deadline = self._session, Deadline.after(CHANNEL_REFRESH_S)
        refused = [entry.topic for entry in self._entries() if entry.refused]
        with contextlib.suppress(ShmcacheError):
            if refused:
                yield Call(refused_steps(session, map(name_of, refused), deadline, _wrong_set(refused[0]), 1))
            elif self._count() and not session.is_pinned:
                yield Call(session.refresh_steps(deadline))
        version = 0 if (sets := session.sets) is None else sets.layout.owners.version
        is_settled = not refused and version == self._version
        # The pause grows while hubs keep refusing.
        self._move_pause_s = min(2 * self._move_pause_s, CHANNEL_CHECK_S) if refused else CHANNEL_MOVE_RETRY_S
        if not is_settled and (yield from self._resubscribe_steps()):
            self._version = version
        self._move_at = time.monotonic() + CHANNEL_CHECK_S if self._count() else math.inf

    def _resubscribe_steps(self) -> PubSubSteps:
        """False if a hub was not reached. Raises WrongSet or ConfigError for subscriptions that have to end."""
        session, is_done = self._session, True
        moves: dict[str | None, list[tuple[HubLink, Entry]]] = {}
        for present, link in self._links.items():
            for topic, entry in link.state.entries.items():
                name = self._set_for(topic, present)
                if name != present or entry.refused & FOREIGN or (entry.refused and entry.has_moved):
                    moves.setdefault(name, []).append((link, entry))
        for name, own in moves.items():
            try:
                if session.is_pinned:
                    raise _wrong_set(own[0][1].topic)
                yield from self._link(name).open_steps(Deadline.after(CHANNEL_CHECK_S))
            except ShmcacheError as error:
                if session.is_pinned or isinstance(error, ConfigError):
                    self._forget([entry.topic for _, entry in own])
                    raise
                is_done = False
                continue
            for former, entry in own:
                former.forget([entry.topic])
                self._link(name).add(Entry(entry.topic, entry.handler, has_moved=True))
        self._close_unused()
        return is_done

    def _reset(self) -> None:
        while self._links:
            self._links.popitem()[1].disconnect()
        self._events.clear()
        self._move_at = math.inf


def _wrong_set(topic: bytes) -> WrongSet:
    return WrongSet("WRONGSET", f"shard channel {name_of(topic)!r} belongs to another replica set")


def _wait(links: Iterable[HubLink], left_s: float) -> None:
    """Wait until one of the sockets may have something."""
    sockets = [link.socket for link in links if link.socket is not None]
    if not sockets:
        time.sleep(max(0.0, left_s))
    elif len(sockets) == 1:
        sockets[0].poll(max(0, int(left_s * 1000) + 1))
    else:
        poller = zmq.Poller()
        for socket in sockets:
            if isinstance(socket, StreamSub) and socket.hurried:
                left_s = min(left_s, HURRY_S)
            else:
                poller.register(socket.fd if isinstance(socket, StreamSub) else socket, zmq.POLLIN)
        poller.poll(max(0, int(left_s * 1000) + 1))


def _flat(names: tuple[Any, ...]) -> Iterator[Any]:
    for name in names:
        if isinstance(name, list | tuple | set):
            yield from name
        else:
            yield name


class PubSub(PubSubCore[Data]):
    """A subscriber with redis-py's methods, from `Client.pubsub`. Use it from one thread at a time."""

    def _drive(self, steps: PubSubSteps) -> Any:
        answer: Any = None
        try:
            step = next(steps)
            while True:
                if type(step) is Readable:
                    _wait(step.links, step.until - time.monotonic())
                    step = steps.send(None)
                else:
                    assert type(step) is Call
                    try:
                        answer = self._client._drive(step.steps)
                    except ShmcacheError as error:
                        step = steps.throw(error)
                    else:
                        step = steps.send(answer)
        except StopIteration as stop:
            return stop.value
        finally:
            steps.close()

    def subscribe(
        self,
        *args: Key,
        replay: int = 0,
        replay_seconds: float = 0,
        timeout: float | None = None,
        **kwargs: Handler,
    ) -> None:
        """Subscribe to channels. With `name=handler`, the handler gets that channel's messages.

        The subscription is active when the call returns. `replay` also delivers that many earlier messages,
        and `replay_seconds` those of the last seconds, if the hub has kept them. Raise BadChannel,
        LimitExceeded, CacheTimeout or Unavailable on failure.
        """
        self._drive(self._subscribe_steps(CHANNEL, args, kwargs, replay, replay_seconds, timeout))

    def psubscribe(self, *args: Key, timeout: float | None = None, **kwargs: Handler) -> None:
        """Subscribe to glob patterns, such as `news.*`."""
        self._drive(self._subscribe_steps(PATTERN, args, kwargs, 0, 0, timeout))

    def ssubscribe(
        self,
        *args: Key,
        replay: int = 0,
        replay_seconds: float = 0,
        timeout: float | None = None,
        **kwargs: Handler,
    ) -> None:
        """Subscribe to shard channels. In a cluster each follows its slot, with a `Missed` after a move."""
        self._drive(self._subscribe_steps(SHARD, args, kwargs, replay, replay_seconds, timeout))

    def unsubscribe(self, *args: Key) -> None:
        """Unsubscribe from these channels, or from all."""
        self._unsubscribe(CHANNEL, args)

    def punsubscribe(self, *args: Key) -> None:
        """Unsubscribe from these patterns, or from all."""
        self._unsubscribe(PATTERN, args)

    def sunsubscribe(self, *args: Key) -> None:
        """Unsubscribe from these shard channels, or from all."""
        self._unsubscribe(SHARD, args)

    def get_message(
        self, ignore_subscribe_messages: bool = False, timeout: float | None = 0.0
    ) -> "PubSubMessage[Data] | Missed | None":
        """Return the next message as a dict (`type`, `pattern`, `channel`, `data`, `seq`), or a `Missed`.

        Return None if a handler took the message, or if none arrives within `timeout` seconds. A `timeout` of
        None means no limit.
        """
        found = self._drive(self._message_steps(timeout))
        if found is None:
            return None
        message, handler = found
        if handler is not None:
            handler(message)
            return None
        if ignore_subscribe_messages and message["type"].endswith("subscribe"):
            return None
        return message  # type: ignore[no-any-return]

    def listen(self) -> Iterator["PubSubMessage[Data] | Missed"]:
        """Yield messages for as long as there are subscriptions."""
        while self.subscribed:
            message = self.get_message(timeout=None)
            if message is not None:
                yield message

    def run_in_thread(
        self,
        callback: Handler | None = None,
        sleep_time: float = 0.1,
        daemon: bool = False,
        exception_handler: Callable[[BaseException, "PubSub[Data]", "PubSubThread"], None] | None = None,
    ) -> "PubSubThread":
        """Start and return a thread that calls the handlers, and `callback` for all other messages.

        Its `stop()` method ends it and closes the subscriber.
        """
        thread = PubSubThread(self, callback, sleep_time, daemon, exception_handler)
        thread.start()
        return thread

    def close(self) -> None:
        """Unsubscribe from everything and close the socket. The subscriber can be used again."""
        self._reset()

    reset = close

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class PubSubThread(threading.Thread):
    """Reads messages until it is stopped. Other threads must not use its subscriber meanwhile."""

    def __init__(
        self,
        pubsub: "PubSub[Any]",
        callback: Handler | None,
        sleep_time: float,
        daemon: bool,
        exception_handler: Callable[[BaseException, "PubSub[Any]", "PubSubThread"], None] | None,
    ) -> None:
        super().__init__(name="shmcache-pubsub", daemon=daemon)
        self._pubsub, self._callback, self._sleep_time = pubsub, callback, sleep_time
        self._exception_handler = exception_handler
        self._stop_asked = threading.Event()

    def run(self) -> None:
        while not self._stop_asked.is_set():
            try:
                message = self._pubsub.get_message(ignore_subscribe_messages=True, timeout=self._sleep_time)
                if message is not None and self._callback is not None:
                    self._callback(message)
            except BaseException as error:
                if self._exception_handler is None:
                    self._pubsub.close()
                    raise
                self._exception_handler(error, self._pubsub, self)
        self._pubsub.close()

    def stop(self) -> None:
        """Ask the thread to exit. It closes its subscriber."""
        self._stop_asked.set()
