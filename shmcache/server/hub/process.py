"""The hub process: pub/sub messages of one instance.

A process of its own, so that a flood of messages delays neither requests nor the shipping of the log.
"""

import os
import secrets
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import zmq

from ...errors import ConfigError
from ...limits import (
    CHANNEL_MESSAGE_BYTES_MAX,
    CHANNEL_POLL_MS,
    CHANNEL_TAIL_MS,
    SOCKETS_MAX,
)
from ...protocol.channels import CHANNEL, PROBE, probed_topic
from ...protocol.cluster import ClusterRegion
from ...protocol.directory import Directory
from ...protocol.security import Security
from ...protocol.streams import stream_path
from ..common import exit_codes
from ..common.logs import configure_logs, logger
from ..common.poller import Selector
from ..common.role import StopFlag, report
from ..common.settings import HubSettings
from ..common.sockets import send_now
from ..common.stats import process_stats
from .core import HubCore
from .keyevents import LogEvents
from .listener import BATCH_BYTES, Side
from .local_socket import Streams
from .near import NearSessions
from .replay import ReplayBuffer
from .requests import Requests
from .upstream import UpstreamLink

_NOW: Final = int(zmq.NOBLOCK)
_TICK_S: Final = 0.05
FRAME_BYTES_MAX: Final = 16_384
"""A frame that has so much gets no further message."""


class Hub:
    """Moves messages between the sockets; `HubCore` and `Requests` decide."""

    def __init__(self, settings: HubSettings, log: Any) -> None:
        self._settings, self._log = settings, log
        self._directory = Directory.open(settings.instance)
        self._version = -1
        self.generation = secrets.randbits(63) | 1
        self._context = zmq.Context(io_threads=1)
        self._context.set(zmq.MAX_SOCKETS, SOCKETS_MAX)
        self._security = Security(**settings.security, log=log)
        listen = settings.listen
        self._sides = [
            Side(self._context, settings, listen[at : at + 2], self._security, log) for at in range(0, len(listen), 2)
        ]
        self._topic = b""
        self._parts: list[bytes] = []
        self._filled = 0
        self._selector = Selector()
        replay = ReplayBuffer(
            settings.replay_messages, settings.replay_seconds, settings.replay_bytes
        )
        self.core = HubCore(self.generation, replay, self._send, log)
        self._link = UpstreamLink(
            self._context, self._selector, self.core, self._security, settings.message_bytes, log
        )
        self._near = NearSessions(self._directory, log, ClusterRegion.open(settings.instance) if settings.in_cluster else None)
        self._requests = Requests(
            self.core, settings.message_bytes, self._link.forward, self.set_upstreams, self._figures, self.notify,
            self._flush, self._near,
        )  # fmt: skip
        self._streams = Streams(
            stream_path(listen[1]),
            settings.gid,
            # Larger than any message that is taken, so that one that is too long gets an answer.
            CHANNEL_MESSAGE_BYTES_MAX + BATCH_BYTES,
            settings.queue_messages,
            self._requests.answer,
            self._note_subscription,
            self._selector,
        )
        self.set_upstreams(settings.upstream)
        self._events: LogEvents | None = None
        if settings.notify:
            self._events = LogEvents(settings.notify, log)

    def set_upstreams(self, endpoints: Sequence[str]) -> None:
        """Join the channels to the instance behind these routers; an empty list ends that. One is used at
        a time. Raises ConfigError: no key for one of them.
        """
        self._security.check((), endpoints)
        self._link.set_upstreams(list(endpoints))
        self._requests.forwards = bool(endpoints)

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
                self._events = events = LogEvents(letters, self._log)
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
            answer = partial(self._answer, side, partial(self._reply_later, side))
            self._selector.add(side.control, answer, side.requests.heard)
            self._selector.add(side.out, partial(self._note_subscriptions, side), side.topics.heard)
        self._streams.bind()
        return endpoints

    def run(self, stop: StopFlag) -> None:
        """Carry messages until `stop` is set."""
        due = 0.0
        while not stop.set:
            self._selector.run(CHANNEL_TAIL_MS if self._events or self._near.is_active else CHANNEL_POLL_MS)
            self._near.read_logs()
            if self._requests.forwards:
                self._link.flush()
            if self._events is not None:
                for channel, payload in self._events.poll():
                    self.core.publish(CHANNEL, channel, payload)
            now = time.monotonic()
            if now >= due:
                due = now + _TICK_S
                self._tick(now)
            if self._parts:
                self._flush()

    def _answer(self, side: Side, later: Callable[[list[bytes]], None], message: list[bytes]) -> None:
        reply = self._requests.answer(message, side.local, later)
        if reply is not None:
            self._reply(side, reply)

    def _reply(self, side: Side, reply: list[bytes]) -> None:
        try:
            send_now(side.control, reply)
        except zmq.ZMQError as error:
            self._log.debug("reply dropped", reason=error.strerror)

    def _reply_later(self, side: Side, reply: list[bytes]) -> None:
        self._reply(side, reply)
        self._selector.used(side.control)

    def _note_subscriptions(self, side: Side, message: list[bytes]) -> None:
        change = side.subscription(message)
        if change is not None:
            self._note_subscription(*change)

    def _note_subscription(self, added: bool, topic: bytes) -> None:
        table, link = self.core.table, self._link
        if topic[:1] == PROBE:
            if added and not link.holds_back(probed_topic(topic), topic):
                self.core.answer_probe(topic)
            self._flush()
        elif not added:
            if table.remove(topic):
                link.unsubscribe(topic)
        else:
            first = table.add(topic)
            if first:
                link.subscribe(topic)
            elif first is None and table.refused & (table.refused - 1) == 0:
                # At the 1st, 2nd, 4th, 8th ... refusal: whoever floods us shall not fill the disk, too.
                self._log.warning("subscriptions refused: over a limit", refused=table.refused)

    def _send(self, topic: bytes, message: bytes) -> None:
        """Put a message into the frame that is being filled, if that has the same topic; else begin
        another.
        """
        if topic != self._topic or self._filled > FRAME_BYTES_MAX:
            self._flush()
            self._topic = topic
            self._parts.append(topic)
        self._parts.append(message)
        self._filled += len(message)

    def _flush(self) -> None:
        """Send what has been collected: a hundred messages of one request cost a subscriber one frame."""
        if self._parts:
            frame = b"".join(self._parts)
            self._streams.send(self._topic, frame)
            for side in self._sides:
                if side.subscriptions:
                    side.out.send(frame, _NOW)
                    self._selector.used(side.out)
            self._parts, self._topic, self._filled = [], b"", 0

    def _tick(self, now: float) -> None:
        self._link.tick(now)
        self._near.tick(now)
        for side in self._sides:
            side.connections.update()
            side.requests.look()
            side.topics.look()
        self._streams.listen()
        self.core.warn_dropped(now)
        self.core.replay.expire(time.time_ns() // 1_000_000)
        if self._events is not None and self._directory.version != self._version:
            self._version = self._directory.version
            self._events.follow(self._directory.snapshot())

    def _figures(self) -> dict[str, Any]:
        return {
            "requests": self.core.counts["requests"],
            "refused": self.core.counts["refused"],
            "clients": len(self._streams) + sum(side.connections.count for side in self._sides),
            "denied": self._security.denied,
            "handshakes_failed": sum(side.connections.failed for side in self._sides),
            "upstream": self._link.figures(),
            "near": self._near.figures(),
            "log_missed_bytes": self._events.missed_bytes if self._events else 0,
        } | process_stats()

    def close(self) -> None:
        """Send what is on its way, bounded by a second, and stop listening."""
        if self._events is not None:
            self._events.close()
        self._near.close()
        self._link.close()
        self._streams.close()
        self._selector.close()
        for side in self._sides:
            side.close()
        self._security.close()
        self._context.term()


def main(found: dict[str, Any], stop: StopFlag) -> int:
    """Carry messages until SIGTERM; returns the exit code."""
    settings = HubSettings.from_json(found)
    configure_logs(settings.log_level, settings.log_format)
    log = logger(process="hub", instance=settings.instance, pid=os.getpid())
    try:
        hub = Hub(settings, log)
        endpoints = hub.bind()
    except (zmq.ZMQError, OSError, ConfigError) as error:
        text = str(error) if isinstance(error, ConfigError) else error.strerror
        report(settings, error=text, kind="Listen")
        return exit_codes.START_FAILED
    report(settings, ready=True, endpoints=endpoints, generation=hub.generation)
    log.debug("hub ready", endpoints=endpoints, generation=hub.generation)
    hub.run(stop)
    hub.close()
    return exit_codes.STOPPED
