"""A hub joined to the hub of another instance: what is published here goes up, what our subscribers want
comes down.

Messages are delivered at home at once, whatever the network does; each carries its origin, so that the
copy which comes
back is cut.
"""

import os
import time
from math import inf
from typing import Any

import zmq

from ..._engine import HubCore
from ...errors import ProtocolError
from ...limits import CHANNEL_CONFIRM_S, CHANNEL_FORWARDS_MAX, CHANNEL_LINK_S, HIGH_WATER_MESSAGES
from ...protocol.wire.channels import (
    FOREIGN,
    LINK,
    NONCE_BYTES,
    PATTERN,
    PROBE,
    REFUSED,
    Message,
    is_local,
    is_whole,
    name_of,
    probe_topic,
    probed_topic,
    unpack_messages,
)
from ..common.network.connection import Connection, Network
from .connection import HubConnection
from .requests import Forwarded


class UpstreamLink(HubConnection):
    """The way to the upstream hub, or the search for it."""

    def __init__(self, network: Network, core: HubCore, message_bytes: int, log: Any) -> None:
        super().__init__(network, message_bytes, log)
        self._core = core
        self._messages: Connection | None = None
        self._outbox: list[Forwarded] = []
        self._generation = 0
        self._suffix = LINK
        """Of the subscriptions. It is empty for a hub of an earlier release, which would match no patterns with it."""
        self._last: dict[bytes, int] = {}
        """Topic -> sequence number that came last from upstream."""
        self._confirming: dict[bytes, float] = {}
        """Topics whose subscription upstream has not confirmed, and until when it is waited for."""
        self._held: list[tuple[bytes, bytes]] = []
        """(topic, probe) of our subscribers who wait for that."""

    # --- subscriptions ---------------------------------------------------------------------------
    @property
    def _sub(self) -> "zmq.Socket[bytes] | None":
        return None if self._messages is None else self._messages.socket

    def subscribe(self, topic: bytes) -> None:
        """Somebody here wants a topic."""
        if self._sub is None or not self._carries(topic):
            return
        self._sub.subscribe(self._subscription(topic))
        if self.up and topic.endswith(b"\0"):
            self._sub.subscribe(probe_topic(os.urandom(NONCE_BYTES), topic))
            self._confirming[topic] = time.monotonic() + CHANNEL_CONFIRM_S

    def unsubscribe(self, topic: bytes) -> None:
        """Nobody here wants it any more."""
        self._last.pop(topic, None)
        self._confirming.pop(topic, None)
        if self._sub is not None and self._carries(topic):
            self._sub.unsubscribe(self._subscription(topic))

    def _subscription(self, topic: bytes) -> bytes:
        return topic + self._suffix if is_whole(topic) else topic

    def _answered(self, answer: Any) -> None:
        if isinstance(answer, dict):
            self._use_suffix(LINK if answer.get("knows_links") else b"")
        super()._answered(answer)

    def _use_suffix(self, suffix: bytes) -> None:
        former, self._suffix = self._suffix, suffix
        if suffix != former and self._sub is not None:
            for topic in filter(self._carries, filter(is_whole, self._core.topics())):
                self._sub.subscribe(topic + suffix)
                self._sub.unsubscribe(topic + former)

    @staticmethod
    def _carries(topic: bytes) -> bool:
        return topic[:1] == PATTERN or not is_local(name_of(topic))

    def holds_back(self, topic: bytes, probe: bytes) -> bool:
        """Whether the answer to a probe waits until upstream has confirmed the topic."""
        if topic not in self._confirming or len(self._held) >= HIGH_WATER_MESSAGES:
            return False
        self._held.append((topic, probe))
        return True

    def _release(self) -> None:
        held, self._held = self._held, []
        for topic, probe in held:
            if topic in self._confirming:
                self._held.append((topic, probe))
            else:
                self._core.answer_probe(probe)

    # --- messages --------------------------------------------------------------------------------
    def forward(self, entry: Forwarded) -> None:
        """Send a message up with the others of this turn of the loop."""
        if is_local(entry[1]):
            return
        if len(self._outbox) >= CHANNEL_FORWARDS_MAX:
            self.flush()
        self._outbox.append(entry)

    def flush(self) -> None:
        """Send what waits; what cannot go is counted, not kept: it would come too late."""
        batch, self._outbox = self._outbox, []
        while batch:
            part, size = [batch[0]], len(batch[0][2])
            while len(part) < len(batch) and size + len(batch[len(part)][2]) <= self._message_bytes:
                size += len(batch[len(part)][2])
                part.append(batch[len(part)])
            batch = batch[len(part) :]
            if self._call("forward", messages=part):
                self.forwarded += len(part)
            else:
                self.unforwarded += len(part)

    def _take(self, parts: list[bytes]) -> None:
        try:
            messages = unpack_messages(parts[0])
        except ProtocolError as error:
            self._log.warning("malformed message from upstream", reason=str(error))
            return
        for message in messages:
            self._take_one(message)

    def _take_one(self, message: Message) -> None:
        if message.generation != self._generation:
            self._generation = message.generation
            self._last.clear()
        if message.kind == PROBE:
            # Under a shard topic it reports a slot move, which this hub reads from its own cluster region.
            if message.topic[:1] == PROBE:
                self._confirmed(message)
            return
        topic = message.topic
        last = self._last.get(topic)
        if last is not None and message.topic_seq > last + 1:
            self._core.skip(topic, message.topic_seq - last - 1)
        self._last[topic] = message.topic_seq
        kind = b"c" if message.kind == PATTERN else message.kind
        if not is_local(message.channel):
            origin = message.origin, message.number, message.hops + 1, message.unix_ms
            self._core.take(kind, message.channel, message.payload, origin)

    def _confirmed(self, message: Message) -> None:
        topic = probed_topic(message.topic)
        if self._sub is not None:
            self._sub.unsubscribe(message.topic)
        if message.flags & REFUSED and not message.flags & FOREIGN:
            self._log.warning("upstream refuses a subscription", topic=topic.decode("utf-8", "replace"))
        elif self._core.subscribers(topic):
            self._last.setdefault(topic, message.topic_seq)
        self._confirming.pop(topic, None)
        self._release()

    # --- finding and losing it ---------------------------------------------------------------------
    def tick(self, now: float) -> None:
        """Ask for the upstream hub, or whether it is still there; give up what takes too long."""
        expired = [topic for topic, until in self._confirming.items() if until <= now]
        for topic in expired:
            del self._confirming[topic]
        if expired:
            self._release()
        super().tick(now)

    def idle_s(self, now: float) -> float:
        """The time until `tick` has something to do."""
        return min(self._asked_at + CHANNEL_LINK_S, *self._confirming.values(), inf) - now

    def _opened(self, messages: str) -> None:
        self._messages = self._open(messages, self._take, zmq.SUB)
        for topic in self._core.topics():
            self.subscribe(topic)

    def _drop(self) -> None:
        super()._drop()
        if self._messages is not None:
            self._messages.close()
        self._last.clear()
        self._confirming.clear()
        self._release()
