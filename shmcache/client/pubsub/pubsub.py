"""Subscribing: what the sync and the asyncio subscriber have in common, and the sync one.

A subscriber has a link to its client's hub, and one to the hub of each other replica set that it needs.
"""

import contextlib
import math
import os
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import count
from types import TracebackType
from typing import Any, Generic, Self, cast

from ...errors import CacheTimeout, ConfigError, LimitExceeded, ShmcacheError, WrongSet
from ...limits import CHANNEL_CHECK_S, CHANNEL_MOVE_RETRY_S, CHANNEL_REFRESH_S, CHANNEL_SUBSCRIPTIONS_MAX
from ...protocol.clock import real_seconds
from ...protocol.forks import leave_alone
from ...protocol.redaction import redacted
from ...protocol.threads import locked, start_sole
from ...protocol.wire.channels import CHANNEL, FOREIGN, PATTERN, SHARD, is_local, name_of, topic_of
from ..requests.arguments import Key, Value
from ..requests.replies import Data
from ..requests.session import Session
from ..routing.exchange import Deadline
from ..routing.hub_route import HubRoute
from .hub import as_bytes, asking, asking_steps, refused_steps
from .hub_link import PAUSE, TOPICS_AT_ONCE, Call, HubLink, PubSubSteps, Readable, Subscribing
from .subscriber import Ending, Entry, Event, Events, Handler, Missed, PubSubMessage, Subscriber
from .waiters import ThreadWaiters, Waiters, WakeUp

__all__ = ["Missed", "PubSub", "PubSubCore", "PubSubThread"]

POLL_S_MIN = 0.05
"""The shortest wait of `run_in_thread` and `run`. A message ends it at once."""
_REST_S_MAX = 3600
_VERBS = {
    CHANNEL: ("subscribe", "unsubscribe"),
    PATTERN: ("psubscribe", "punsubscribe"),
    SHARD: ("ssubscribe", "sunsubscribe"),
}


class PubSubCore(Generic[Data]):
    """Everything but the waiting. Steps run under the waiters' lock; other callers run during each `yield`."""

    _new_waiters: type[Waiters]

    def __init__(self, client: Subscribing, ignore_subscribe_messages: bool = False, *, on_missed: Handler | None = None) -> None:
        self._client = client
        self._ignore, self._on_missed = ignore_subscribe_messages, on_missed
        self._events = Events()
        self._waiters, self._pid = self._new_waiters(), os.getpid()
        self._subscribing: set[bytes] = set()
        """The topics of the `subscribe` calls that are under way."""
        self._links: dict[str | None, HubLink] = {}
        """By replica set. None stands for the client's own hub."""
        self._move_at, self._move_pause_s = math.inf, CHANNEL_MOVE_RETRY_S
        """In a cluster: when `_move_steps` is due, and how soon that is after a refusal."""
        self._version = 0
        """Of the slot owners by which the subscriptions are placed."""
        if (memory := self._session.route.memory) is not None:
            memory.listen(self._discard_unread)

    def _own_waiters(self) -> Waiters:
        """Each call begins with this. A forked child shares neither sockets nor the lock with its parent."""
        if self._pid != os.getpid():
            leave_alone(self._waiters)
            self._waiters, self._pid, self._subscribing = self._new_waiters(), os.getpid(), set()
            for link in self._links.values():
                link.after_fork(self._waiters)
        return self._waiters

    def _discard_unread(self, is_emptied: bool) -> None:
        """On `memory://`, one test's messages do not reach the next test."""
        if is_emptied:
            self._locked(self._discard)

    def _discard(self) -> None:
        self._events.clear()
        while any(link.drain() for link in self._links.values()):
            self._events.clear()

    def _locked[Result](self, function: Callable[[], Result]) -> Result:
        return locked(self._own_waiters().lock, function)

    @property
    def _session(self) -> Session:
        return self._client._session

    @property
    def subscribed(self) -> bool:
        """Whether there are subscriptions or unread messages."""
        return bool(self._events or self._locked(lambda: self._count() or self._subscribing or self._events))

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
        return self._locked(lambda: {self._text(e.topic): e.handler for e in self._entries() if e.topic[:1] == kind})

    def _entries(self) -> Iterator[Entry]:
        return (entry for link in self._links.values() for entry in link.state.entries.values())

    def _text(self, topic: bytes) -> Any:
        return name_of(topic).decode("utf-8", "replace") if self._client.decode_responses else name_of(topic)

    def _count(self) -> int:
        return sum(len(link.state.entries) for link in self._links.values())

    def _entry(self, topic: bytes) -> Entry | None:
        return next(filter(None, (link.state.entries.get(topic) for link in self._links.values())), None)

    def _is_changing(self, topic: bytes) -> bool:
        """Whether another caller is subscribing to it, or unsubscribing from it."""
        return topic in self._subscribing or bool((entry := self._entry(topic)) and entry.ending)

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
            link = self._links[name] = HubLink(client, HubRoute(route), state, self._waiters)
        return link

    def _forget(self, topics: Collection[bytes]) -> None:
        for link in self._links.values():
            link.forget(topics)
        self._close_unused()

    def _close_unused(self) -> None:
        if self._subscribing:
            return
        for name in [name for name, link in self._links.items() if name and not link.state.entries]:
            self._links.pop(name).close()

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
        # As in redis-py, `timeout=handler` subscribes to the channel "timeout".
        options: dict[str, Any] = {"replay": replay, "replay_seconds": replay_seconds, "timeout": timeout}
        if named := {name: value for name, value in options.items() if callable(value)}:
            defaults: dict[str, Any] = {name: None if name == "timeout" else 0 for name in named}
            replay, replay_seconds, timeout = (options | defaults).values()
            handlers = handlers | named
        deadline = self._client._deadline(timeout)
        wanted: dict[bytes, Handler | None] = {topic_of(kind, as_bytes(name)): None for name in _flat(names)}
        wanted |= {topic_of(kind, as_bytes(name)): handler for name, handler in handlers.items()}
        while any(map(self._is_changing, wanted)):
            if time.monotonic() >= deadline.at:
                raise CacheTimeout(f"an earlier call for the same channel did not end within {deadline.timeout:g} s")
            yield Readable((), real_seconds() + POLL_S_MIN)
        fresh = {topic: None for topic in wanted if self._entry(topic) is None}
        if self._count() + len(fresh) > CHANNEL_SUBSCRIPTIONS_MAX:
            raise LimitExceeded(f"a subscriber can have at most {CHANNEL_SUBSCRIPTIONS_MAX} channels and patterns")
        is_announced = self._ignore

        def announce() -> None:
            nonlocal is_announced
            if not is_announced:
                is_announced = True
                number = self._count() - sum(self._entry(topic) is not None for topic in fresh)
                for topic in wanted:
                    number += topic in fresh
                    self._tell(_VERBS[kind][0], topic, number)

        holds = bool(replay or replay_seconds) and kind != PATTERN
        self._subscribing.update(fresh)
        try:
            if self._session.route.layout is None:
                yield from self._link(None).open_steps(self._client._deadline(timeout))
            else:
                yield Call(self._session.discover_steps(self._client._deadline(timeout)))
            for topics in _parts(list(fresh)):
                # The client's default limits each part, so that a call of any size can succeed.
                own = self._client._deadline(None) if timeout is None and len(fresh) > TOPICS_AT_ONCE else deadline
                left = topics
                for attempt in count(1):
                    entries = [Entry(topic, wanted[topic], holds=holds, announce=announce) for topic in left]
                    if not (left := (yield from self._add_steps(entries, replay, replay_seconds, own))):
                        break
                    self._forget(left)
                    yield Call(refused_steps(self._session, map(name_of, left), own, _wrong_set(left[0]), attempt))
        except BaseException:
            self._forget(fresh)
            raise
        finally:
            self._subscribing.difference_update(fresh)
            self._close_unused()
        announce()
        for topic, handler in wanted.items():
            if (entry := self._entry(topic)) is not None:
                entry.handler, entry.announce = handler, None
        if self._session.route.set_epoch is not None or self._session.sets is not None:
            self._plan_move(CHANNEL_CHECK_S)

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

    def _unsubscribe_steps(self, kind: bytes, names: tuple[Any, ...]) -> PubSubSteps:
        chosen = [topic_of(kind, as_bytes(name)) for name in _flat(names)]
        if not names:
            chosen = [entry.topic for entry in self._entries() if entry.topic[:1] == kind]
        for topics in _parts(list(dict.fromkeys(chosen))):
            entries = {topic: self._entry(topic) for topic in topics}
            active = [entry for entry in entries.values() if entry and entry.confirmed and not entry.holds]
            for entry in active:
                entry.ending = entry.ending or Ending.BEGUN
            try:
                for link in tuple(self._links.values()):
                    if own := [entry for entry in active if link.state.entries.get(entry.topic) is entry]:
                        yield from link.end_steps(own, self._client._deadline(None))
            finally:
                for topic, before in entries.items():
                    # Another caller may have unsubscribed and subscribed again.
                    if self._entry(topic) is before:
                        self._forget([topic])
                    self._tell(_VERBS[kind][1], topic, self._count())
            if len(topics) == TOPICS_AT_ONCE:
                yield PAUSE

    def _ping_steps(self, message: Value | None) -> PubSubSteps:
        echo = b"" if message is None else as_bytes(message)
        yield Call(asking_steps(self._session, asking(("PING",)), self._client._deadline(None)))
        data = echo.decode("utf-8", "replace") if self._client.decode_responses else echo
        self._events.append(({"type": "pong", "pattern": None, "channel": None, "data": data, "seq": None}, None, 0))

    def _tell(self, verb: str, topic: bytes, number: int) -> None:
        if not self._ignore:
            event = {"type": verb, "pattern": None, "channel": self._text(topic), "data": number, "seq": None}
            self._events.append((event, None, 0))

    # --- reading ---------------------------------------------------------------------------------
    def _until(self, timeout: float | None) -> float:
        return math.inf if timeout is None else real_seconds() + timeout

    def _message_steps(self, until: float) -> PubSubSteps:
        """The next `Event`. None at `until`; if that is infinite, when there is no subscription."""
        events, links = self._events, self._links.values()
        if not events and until == math.inf and not self._count():
            # Another caller may be about to subscribe, and a loop around this call must not spin.
            yield Readable((), real_seconds() + CHANNEL_CHECK_S)
        while not events:
            if (now := real_seconds()) >= self._move_at and not self._rests():
                yield from self._move_steps()
            came, check_at = False, math.inf
            for link in tuple(links):
                state = link.state
                if link.drain():
                    came = True
                    self._waiters.wake()
                if state.entries and now >= link.check_at and not self._rests():
                    yield from link.check_steps(until - now)
                if state.unprobed:
                    yield from link.send_steps()
                if state.dropped:
                    yield from link.report_steps()
                if state.has_refusals:
                    state.has_refusals = False
                    self._plan_move(self._move_pause_s)
                if state.entries and link.check_at < check_at:
                    check_at = link.check_at
            if events:
                break
            if (now >= until and not came) or (until == check_at == math.inf and not self.subscribed):
                return None
            wake_at = now + _REST_S_MAX if self._rests() else min(check_at, self._move_at, now + CHANNEL_CHECK_S)
            yield Readable(links, min(until, wake_at))
        return events.take()

    def _rests(self) -> bool:
        """Whether other subscribers check the hubs for this one, and will wake it."""
        return False

    # --- slot moves ------------------------------------------------------------------------------
    def _plan_move(self, delay_s: float) -> None:
        self._move_at = min(self._move_at, real_seconds() + delay_s)

    def _move_steps(self) -> PubSubSteps:
        """Follow the slot owners. It also runs without a refusal: no hub reports that its set was removed."""
        session, deadline = self._session, Deadline.after(CHANNEL_REFRESH_S)
        refused = [topic for link in self._links.values() for topic in link.state.refused if topic not in self._subscribing]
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
        self._move_at = real_seconds() + CHANNEL_CHECK_S if self._count() else math.inf

    def _resubscribe_steps(self) -> PubSubSteps:
        """False if a hub was not reached. Raises WrongSet or ConfigError for subscriptions that have to end."""
        session, is_done = self._session, True
        moves: dict[str | None, list[tuple[HubLink, Entry]]] = {}
        for present, link in self._links.items():
            for topic, entry in link.state.entries.items():
                if topic in self._subscribing:
                    is_done = False
                    continue
                name = self._set_for(topic, present)
                if name != present or entry.refused & FOREIGN or (entry.refused and entry.has_gap):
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
                if former.state.entries.get(entry.topic) is entry and not entry.ending:
                    former.forget([entry.topic])
                    self._link(name).add(Entry(entry.topic, entry.handler, has_gap=True))
        self._close_unused()
        return is_done

    def _reset(self) -> None:
        while self._links:
            self._links.popitem()[1].close()
        self._events.clear()
        self._move_at = math.inf
        self._waiters.before_close()


def _wrong_set(topic: bytes) -> WrongSet:
    return WrongSet("WRONGSET", f"shard channel {redacted(name_of(topic))} belongs to another replica set")


def _parts(topics: list[bytes]) -> Iterator[list[bytes]]:
    return (topics[at : at + TOPICS_AT_ONCE] for at in range(0, len(topics), TOPICS_AT_ONCE))


def _flat(names: tuple[Any, ...]) -> Iterator[Any]:
    for name in names:
        if isinstance(name, Iterable) and not isinstance(name, str | bytes | bytearray | memoryview):
            yield from name
        else:
            yield name


class PubSub(PubSubCore[Data]):
    """A subscriber with redis-py's methods, from `Client.pubsub`. Threads may share it."""

    _new_waiters = ThreadWaiters

    def _drive(self, steps: PubSubSteps) -> Any:
        waiters = self._own_waiters()
        assert type(waiters) is ThreadWaiters
        answer: object = None
        wake_up: WakeUp | None = None

        def advance() -> Call | tuple[dict[int, object], float]:
            nonlocal wake_up
            if wake_up is not None:
                waiters.leave(wake_up)
                wake_up = None
            step = steps.throw(answer) if isinstance(answer, ShmcacheError) else steps.send(answer)
            if type(step) is Call:
                waiters.wake()
                return step
            plan, wake_up = step.plan(), waiters.enter()
            return plan

        try:
            while True:
                step, answer = locked(waiters.lock, advance), None
                if type(step) is Call:
                    try:
                        answer = self._client._drive(step.steps)
                    except ShmcacheError as error:
                        answer = error
                elif wake_up is not None:
                    wake_up.wait(*step)
        except StopIteration as stop:
            return stop.value
        finally:
            locked(waiters.lock, self._finish, steps)

    def _finish(self, steps: PubSubSteps) -> None:
        steps.close()
        self._waiters.wake()

    def _take(self) -> Event | None:
        return self._events.take() if self._events else None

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
        """Unsubscribe from these channels, or from all. Messages published before are still delivered."""
        self._drive(self._unsubscribe_steps(CHANNEL, args))

    def punsubscribe(self, *args: Key) -> None:
        """Unsubscribe from these patterns, or from all."""
        self._drive(self._unsubscribe_steps(PATTERN, args))

    def sunsubscribe(self, *args: Key) -> None:
        """Unsubscribe from these shard channels, or from all."""
        self._drive(self._unsubscribe_steps(SHARD, args))

    def ping(self, message: Value | None = None) -> None:
        """Check that the hub answers. A message of the type `pong` follows, with `message` as its data."""
        self._drive(self._ping_steps(message))

    def get_message(
        self, ignore_subscribe_messages: bool = False, timeout: float | None = 0.0
    ) -> "PubSubMessage[Data] | Missed | None":
        """Return the next message as a dict (`type`, `pattern`, `channel`, `data`, `seq`), or a `Missed`.

        Return None if a handler took the message, or if none arrives within `timeout` seconds. A `timeout` of
        None means no limit while there are subscriptions.
        """
        until = self._until(timeout)
        while True:
            found = locked(self._own_waiters().lock, self._take) if self._events else None
            if (found := found or self._drive(self._message_steps(until))) is None:
                return None
            message, handler, _ = found
            if self._on_missed is None or type(message) is not Missed:
                break
            self._on_missed(message)
        if handler is not None:
            handler(message)
            return None
        if ignore_subscribe_messages and message["type"].endswith("subscribe"):
            return None
        return message  # type: ignore[return-value]

    get_sharded_message = get_message

    def listen(self) -> Iterator["PubSubMessage[Data] | Missed"]:
        """Yield messages for as long as there are subscriptions."""
        while self.subscribed:
            message = self.get_message(timeout=None)
            if message is not None:
                yield message

    def run_in_thread(
        self,
        callback: Handler | float | None = None,
        sleep_time: float = 0.1,
        daemon: bool = False,
        exception_handler: Callable[[BaseException, "PubSub[Data]", "PubSubThread"], None] | None = None,
        sharded_pubsub: bool = False,
    ) -> "PubSubThread":
        """Start and return a thread that calls the handlers, and `callback` for all other messages.

        Its `stop()` method ends it and closes the subscriber. As in redis-py, a number as the first argument
        is `sleep_time`, and `daemon` may follow it. `sharded_pubsub` has no effect.
        """
        if isinstance(callback, int | float):
            if callable(third := cast(Any, daemon)):
                exception_handler, daemon = third, False
            return self.run_in_thread(None, callback, daemon or sleep_time is True, exception_handler)
        thread = PubSubThread(self, callback, sleep_time, daemon, exception_handler)
        if not start_sole(thread, {}):
            raise RuntimeError("can't start new thread")
        return thread

    def close(self) -> None:
        """Unsubscribe from everything and close the socket. The subscriber can be used again."""
        self._locked(self._reset)

    reset = close

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class PubSubThread(threading.Thread):
    """Reads messages until it is stopped."""

    def __init__(
        self,
        pubsub: "PubSub[Any]",
        callback: Handler | None,
        sleep_time: float,
        daemon: bool,
        exception_handler: Callable[[BaseException, "PubSub[Any]", "PubSubThread"], None] | None,
    ) -> None:
        super().__init__(name="shmcache-pubsub", daemon=daemon)
        self._pubsub, self._callback, self._sleep_time = pubsub, callback, max(sleep_time, POLL_S_MIN)
        self._exception_handler = exception_handler
        self._is_stop_asked = False

    def run(self) -> None:
        while not self._is_stop_asked:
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
        self._is_stop_asked = True
