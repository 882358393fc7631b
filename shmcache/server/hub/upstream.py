"""A hub joined to the hub of another instance: what is published here goes up, what our subscribers want
comes down.

Messages are delivered at home at once, whatever the network does; each carries its origin, so that the
copy which comes
back is cut.
"""

import os
import time
from collections import Counter, OrderedDict
from itertools import islice
from math import inf
from typing import Any

import zmq

from ..._engine import HubCore
from ...errors import ProtocolError
from ...limits import (
    CHANNEL_BROADCAST_BYTES_MAX,
    CHANNEL_CONFIRM_S,
    CHANNEL_FORWARDS_MAX,
    CHANNEL_LINK_S,
    CHANNEL_MISSED_BATCH_MAX,
    CHANNEL_MISSED_MAX,
    CHANNEL_QUEUE_BYTES_MAX,
)
from ...protocol.wire.channels import (
    CHANNEL,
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
from .connection import HubConnection, size_of
from .requests import Forwarded


class UpstreamLink(HubConnection):
    """The way to the upstream hub, or the search for it."""

    def __init__(self, network: Network, core: HubCore, log: Any) -> None:
        super().__init__(network, log)
        self._core = core
        self._messages: Connection | None = None
        self._outbox: list[Forwarded] = []
        self._outbox_bytes = 0
        self._missed: Counter[tuple[bytes, bytes]] = Counter()
        """Dropped messages by kind and channel, until the upstream is notified."""
        self._generation = 0
        self._last: dict[bytes, int] = {}
        """Topic -> sequence number that came last from upstream."""
        self._confirming: OrderedDict[bytes, float] = OrderedDict()
        """Topics whose subscription upstream has not confirmed, and until when it is waited for."""
        self._held: dict[bytes, list[bytes]] = {}
        """By topic, the probes of our subscribers that wait for that."""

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
        self._release(topic)
        if self._sub is not None and self._carries(topic):
            self._sub.unsubscribe(self._subscription(topic))

    def _subscription(self, topic: bytes) -> bytes:
        return topic + LINK if is_whole(topic) else topic

    @staticmethod
    def _carries(topic: bytes) -> bool:
        return topic[:1] == PATTERN or not is_local(name_of(topic))

    def holds_back(self, topic: bytes, probe: bytes) -> bool:
        """Whether the answer to a probe waits until upstream has confirmed the topic."""
        if topic not in self._confirming:
            return False
        self._held.setdefault(topic, []).append(probe)
        return True

    def _release(self, topic: bytes) -> None:
        self._confirming.pop(topic, None)
        for probe in self._held.pop(topic, ()):
            self._core.answer_probe(probe)

    # --- messages --------------------------------------------------------------------------------
    def forward(self, entry: Forwarded) -> None:
        """Send a message up with the others of this turn of the loop."""
        if is_local(entry[1]):
            return
        size = size_of(entry)
        if len(self._outbox) >= CHANNEL_FORWARDS_MAX or self._outbox_bytes + size > CHANNEL_BROADCAST_BYTES_MAX:
            self.flush()
        if self.up and self._is_full:
            self._lose(entry)
        else:
            self._outbox.append(entry)
            self._outbox_bytes += size

    @property
    def _is_full(self) -> bool:
        return self._unanswered_bytes >= CHANNEL_QUEUE_BYTES_MAX

    def _lose(self, entry: Forwarded) -> None:
        self.unforwarded += 1
        if not self._missed:
            self._log.warning("dropping messages for the upstream hub: its queue is full")
        if entry[:2] in self._missed or len(self._missed) < CHANNEL_MISSED_MAX:
            self._missed[entry[:2]] += 1

    def flush(self) -> None:
        """Send what waits; what cannot go is counted, not kept: it would come too late."""
        while self._missed and self.up and not self._is_full:
            losses: dict[str, list[tuple[bytes, int]]] = {"missed": [], "shard_missed": []}
            for kind, name in list(islice(self._missed, CHANNEL_MISSED_BATCH_MAX)):
                losses["missed" if kind == CHANNEL else "shard_missed"].append((name, self._missed.pop((kind, name))))
            self._call("forward", messages=[], **losses)
        batch, self._outbox, self._outbox_bytes = self._outbox, [], 0
        if batch and self._call("forward", messages=batch):
            self.forwarded += len(batch)
        else:
            self.unforwarded += len(batch)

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
        self._release(topic)

    # --- finding and losing it ---------------------------------------------------------------------
    def tick(self, now: float) -> None:
        """Ask for the upstream hub, or whether it is still there; give up what takes too long."""
        while self._confirm_until <= now:
            self._release(next(iter(self._confirming)))
        super().tick(now)

    @property
    def _confirm_until(self) -> float:
        return next(iter(self._confirming.values()), inf)

    def idle_s(self, now: float) -> float:
        """The time until `tick` has something to do."""
        return min(self._asked_at + CHANNEL_LINK_S, self._confirm_until) - now

    def _opened(self, messages: str) -> None:
        self._messages = self._open(messages, self._take, zmq.SUB)
        for topic in self._core.topics():
            self.subscribe(topic)

    def _drop(self) -> None:
        super()._drop()
        if self._messages is not None:
            self._messages.close()
        self._last.clear()
        for topic in list(self._confirming):
            self._release(topic)
