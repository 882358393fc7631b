"""The hub process: pub/sub messages of one instance.

A process of its own, so that a flood of messages delays neither requests nor the shipping of the log.
"""

import secrets
import socket
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import zmq

from ... import limits
from ..._engine import HubCore
from ...errors import ConfigError
from ...protocol.connections import libzmq
from ...protocol.connections.doorbell import Doorbell
from ...protocol.connections.security import Security
from ...protocol.connections.socket_files import private_socket
from ...protocol.shm.cluster import ClusterRegion, known_nodes
from ...protocol.shm.directory import Directory
from ...protocol.wire.channels import INVALIDATE_CHANNEL, probed_topic
from ...protocol.wire.streams import split_request, stream_path
from ..common import exit_codes
from ..common.logs import say_unaccepted
from ..common.network.connection import Network
from ..common.network.poller import Selector
from ..common.network.sockets import send_now
from ..common.paths import bell_path, remove_socket
from ..common.role import StopFlag, process_main, report, start_failed
from ..common.settings import HubSettings
from ..common.stats import process_stats
from .backlogs import STEP_BYTES
from .keyevents import TAILER_NAME, LogEvents
from .listener import Side
from .losses import Losses
from .near import NearSessions
from .requests import Forwarded, Requests
from .sets import OtherSets, SetLink
from .upstream import UpstreamLink

_TICK_S: Final = 0.05
_EVENTS_SLEEP_S: Final = 1.0
"""Longest sleep with key events: a worker may die between a write and the ring."""
LIMITS: Final = {
    "queue_bytes": limits.CHANNEL_QUEUE_BYTES_MAX,
    "topics": limits.CHANNEL_TOPICS_MAX,
    "patterns": limits.CHANNEL_PATTERNS_MAX,
    "cached_matches": limits.CHANNEL_MATCHES_CACHED_MAX,
    "tracked_channels": limits.CHANNELS_TRACKED_MAX,
    "seen_messages": limits.CHANNEL_SEEN_MAX,
    "hops": limits.CHANNEL_HOPS_MAX,
    "streams": limits.CHANNEL_STREAMS_MAX,
    "stream_topics": limits.CHANNEL_STREAM_TOPICS_MAX,
}


class Hub:
    """Moves messages between the sockets; `HubCore` and `Requests` decide. Python runs only when `HubCore.serve` returns."""

    def __init__(self, settings: HubSettings, log: Any) -> None:
        self._settings, self._log = settings, log
        self._directory = Directory.open(settings.instance)
        self._version = -1
        self.generation = secrets.randbits(63) | 1
        self._context = zmq.Context(io_threads=1)
        self._context.set(zmq.MAX_SOCKETS, limits.SOCKETS_MAX)
        self._security = Security(**settings.security, log=log, nodes=lambda: known_nodes(settings.instance))
        listen = settings.listen
        self._selector = Selector()
        chosen = {
            "message_bytes": settings.message_bytes,
            "queue_frames": settings.queue_messages,
            "replay_messages": settings.replay_messages,
            "replay_seconds": settings.replay_seconds,
            "replay_bytes": settings.replay_bytes,
        }
        self.core = HubCore(self.generation, LIMITS | chosen)
        self._sides = [
            Side(self._context, settings, listen[at : at + 2], self._security, partial(self.core.take_heard, at // 2), log)
            for at in range(0, len(listen), 2)
        ]
        self._losses = Losses(self.core, log)
        self._stream_path = stream_path(listen[1])
        self._bell = Doorbell(bell_path(Path(self._stream_path).parent, settings.instance, TAILER_NAME), settings.gid)
        self._is_accepting = True
        network = Network(self._context, self._selector, self._security)
        self._link = UpstreamLink(network, self.core, log)
        cluster = ClusterRegion.open(settings.instance) if settings.in_cluster else None
        self._sets: OtherSets | None = None
        if cluster is not None:
            connect = partial(SetLink, network, log)
            self._sets = OtherSets(cluster, self.core, connect)
        forward = self._link.forward if self._sets is None else self._forward
        self._near = NearSessions(self._directory, log, cluster)
        self._requests = Requests(
            self.core, forward, self.set_upstreams, self._figures, self.notify,
            self._flush, self._near, self._losses, self._sets,
        )  # fmt: skip
        self._handlers: dict[str, Callable[[Any], None]] = {
            "frame": self._send_frame,
            "subscriptions": lambda _: self._selector.recheck(),
            "forward": forward,
            "subscribe": self._link.subscribe,
            "unsubscribe": self._link.unsubscribe,
            "probe": self._probe,
            "refused": lambda count: log.warning("subscriptions refused: over a limit", refused=count),
            "unaccepted": self._unaccepted,
        }
        self.set_upstreams(settings.upstream)
        self._events: LogEvents | None = None
        if settings.notify:
            self._events = LogEvents(self.core, settings.notify, log)

    def set_upstreams(self, endpoints: Sequence[str]) -> None:
        """Join the channels to the instance behind these routers; an empty list ends that. One is used at
        a time. Raises ConfigError: no key for one of them.
        """
        self._security.check((), endpoints)
        self._link.set_routers(list(endpoints))
        self._update_linked()

    @property
    def _is_sharded(self) -> bool:
        return self._sets is not None and self._sets.is_sharded

    def _update_linked(self) -> None:
        self._requests.forwards = bool(self._link.endpoints) or self._is_sharded
        self.core.set_linked(self._requests.forwards)

    def _forward(self, entry: Forwarded) -> None:
        """In a cluster."""
        assert self._sets is not None
        if self._link.endpoints:
            self._link.forward(entry)
        self._sets.forward(entry)

    def notify(self, letters: str | None) -> str:
        """Set what is told of keys from now on, if it is not None; the letters in force."""
        events = self._events
        if letters is not None:
            if events is not None and not letters:
                events.close()
                self._events = None
            elif events is not None:
                events.letters = letters
            elif letters:
                self._events = events = LogEvents(self.core, letters, self._log)
                # The next write is told of, whoever makes it.
                events.follow(self._directory.snapshot())
        return self._events.letters if self._events is not None else ""

    def bind(self) -> list[str]:
        """Listen; returns the endpoints with the ports in force, in the directory's order. Raises
        zmq.ZMQError, ConfigError.
        """
        endpoints = []
        for side in self._sides:
            endpoints += side.bind()
            self._selector.add(side.out, partial(self._note_subscriptions, side), side.source)
            for counter in side.counters:
                self._selector.add_bell(counter.fileno(), counter.update)
        sockets = [(side.control.underlying, side.out.underlying) for side in self._sides]
        self.core.add_sides(sockets, STEP_BYTES)
        self._security.sweeps.add(self._sweep)
        self._security.watch(self._selector.add_bell)
        self._selector.add_bell(self._bell.fileno(), self._bell.silence)
        remove_socket(self._stream_path)
        with socket.socket(socket.AF_UNIX) as listener:
            with private_socket(self._stream_path, self._settings.gid):
                listener.bind(self._stream_path)
            listener.listen(limits.LISTEN_BACKLOG_CONNECTIONS)
            self.core.listen(listener.fileno(), self._selector.fileno())
        return endpoints

    def run(self, stop: StopFlag) -> None:
        """Carry messages until `stop` is set."""
        self._selector.wake_on_signals()
        due = 0.0
        while not stop.set:
            self._selector.run(0)
            self._near.read_logs()
            if self._events is not None:
                for channel, payload in self._events.poll():
                    if not self.core.announce(channel, payload):
                        self._losses.report_long_name(channel)
            now = time.monotonic()
            if has_ticked := now >= due:
                due = now + _TICK_S
                self._tick(now)
            self._flush()
            if self._requests.forwards:
                self._link.flush()
                if self._sets is not None:
                    self._sets.flush()
            asked = self.core.serve(0 if stop.set else self._sleep_s(has_ticked))
            self._flush()
            if asked is not None and (reply := self._requests.answer([b"", *split_request(asked[1])])) is not None:
                self.core.reply(asked[0], reply[-2] + reply[-1])
            for side, message in self.core.take_requests():
                self._answer(self._sides[side], message)

    def _sleep_s(self, has_ticked: bool) -> float:
        """How long Python has nothing to do, unless a descriptor wakes it."""
        events = self._events
        if self._selector.has_unread:
            return 0
        if self._near.is_active or (events is not None and not events.may_sleep()):
            return limits.CHANNEL_TAIL_MS / 1000
        # ZeroMQ does not report an unfinished message or handshake of a TCP peer.
        has_tcp = any(counter.tcp_since for side in self._sides for counter in side.counters)
        is_waiting = self._losses.unreported or not self._is_accepting or (events is not None and not events.is_complete)
        if has_tcp or is_waiting or self._sets is not None or (self._requests.forwards and not has_ticked):
            return _TICK_S
        if self._requests.forwards:
            # A change of the upstream subscriptions may have consumed a socket's wake-up.
            self._selector.recheck()
            return 0 if self._selector.has_unread else max(_TICK_S, self._link.idle_s(time.monotonic()))
        return limits.IDLE_SLEEP_MS_MAX / 1000 if events is None else _EVENTS_SLEEP_S

    def _answer(self, side: Side, message: list[bytes]) -> None:
        reply = self._requests.answer(message, side.local, partial(self._reply, side))
        if reply is not None:
            self._reply(side, reply)

    def _reply(self, side: Side, reply: list[bytes]) -> None:
        try:
            send_now(side.control, reply)
        except zmq.ZMQError as error:
            self._log.debug("reply dropped", reason=error.strerror)

    def _note_subscriptions(self, side: Side, message: list[bytes]) -> None:
        change = side.subscription(message)
        if change is not None:
            added, topic = change
            (self.core.subscribe if added else self.core.unsubscribe)(topic)
            self._flush()

    def _flush(self) -> None:
        """Send what was published, and do the work that the core has left."""
        while work := self.core.flush():
            for what, subject in work:
                self._handlers[what](subject)

    def _send_frame(self, frame: bytes) -> None:
        self._update_backlogs()
        self.core.send_frame(frame)

    def _update_backlogs(self) -> None:
        if sent := self.core.take_sent():
            for side in self._sides:
                side.backlogs.update(sent)

    def _probe(self, probe: bytes) -> None:
        if self._sets is not None:
            self._sets.follow()
        if not self._link.holds_back(probed_topic(probe), probe):
            self.core.answer_probe(probe)

    def _sweep(self) -> None:
        for number, side in enumerate(self._sides):
            side.counters[1].end(self.core.revoke(number, self._security.revoked))

    def _unaccepted(self, reason: str) -> None:
        say_unaccepted(reason)
        self._is_accepting = False

    def _tick(self, now: float) -> None:
        self._link.tick(now)
        if self._sets is not None:
            self._sets.tick(now)
            self._update_linked()
            if self._sets.take_served_change() and "I" in self.notify(None):
                # This node no longer sees the writes to keys that have moved away.
                self.core.announce(INVALIDATE_CHANNEL, b"")
        self._near.tick(now)
        self._update_backlogs()
        for side in self._sides:
            for counter in side.counters:
                counter.update()
            side.backlogs.tick(side.connections.peers, now)
            side.requests.look()
            side.topics.look()
        self._selector.recheck()
        self.core.tick()
        self._is_accepting = True
        self._losses.warn(now)
        if self._events is not None and self._directory.version != self._version:
            self._version = self._directory.version
            self._events.follow(self._directory.snapshot())

    def _figures(self) -> dict[str, Any]:
        return {
            "clients": sum(side.connections.count for side in self._sides),
            "denied": self._security.denied,
            "handshakes_failed": sum(side.connections.failed for side in self._sides),
            "upstream": self._link.figures(),
            "near": self._near.figures(),
            "log_missed_bytes": self._events.missed_bytes if self._events else 0,
        } | process_stats() | ({"sets": self._sets.figures()} if self._sets and self._is_sharded else {})

    def close(self) -> None:
        """Send what is on its way, bounded by a second, and stop listening."""
        if self._events is not None:
            self._events.close()
        self._near.close()
        self._link.close()
        if self._sets is not None:
            self._sets.close()
        self._flush()
        self.core.close()
        remove_socket(self._stream_path)
        self._bell.close()
        self._selector.close()
        for side in self._sides:
            side.close()
        self._security.close()
        self._context.term()


@process_main("hub", HubSettings)
def main(settings: HubSettings, stop: StopFlag, log: Any) -> int:
    """Carry messages until SIGTERM; returns the exit code."""
    if not libzmq.is_native():
        return start_failed(settings, libzmq.HIDDEN)
    try:
        hub = Hub(settings, log)
        endpoints = hub.bind()
    except (zmq.ZMQError, OSError, ConfigError) as error:
        return start_failed(settings, str(error) if isinstance(error, ConfigError) else str(error.strerror))
    report(settings, ready=True, endpoints=endpoints, generation=hub.generation)
    log.debug("hub ready", endpoints=endpoints, generation=hub.generation)
    hub.run(stop)
    hub.close()
    return exit_codes.STOPPED
