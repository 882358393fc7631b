"""What a subscriber knows of its topics at one hub: what came, what was missed, what comes twice. No I/O."""

import os
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from itertools import islice
from typing import Any, Final, Generic, TypedDict

from ...errors import ProtocolError
from ...limits import CHANNEL_QUEUE_BYTES_MAX
from ...protocol.wire.channels import (
    CHANNEL,
    END,
    FOREIGN,
    HEADER,
    HEADER_BYTES,
    NONCE_BYTES,
    PATTERN,
    PROBE,
    REFUSED,
    SHARD,
    VERSION,
    Message,
    name_of,
    probe_topic,
    topic_of,
    unpack_messages,
)
from ..requests.replies import Data

TYPES: Final = {CHANNEL: "message", PATTERN: "pmessage", SHARD: "smessage"}
Handler = Callable[[Any], Any]
"""It is called with a `PubSubMessage` or a `Missed`, and may declare either as a dict."""
Event = tuple[dict[str, Any], Handler | None, int]
"""A message, its handler, and the bytes that it counts for."""
_EVENT_BYTES: Final = 400
"""About what an event takes in addition to its channel and payload."""


class Events(deque[Event]):
    """What the caller has not read yet."""

    size_bytes = 0

    def take(self) -> Event:
        event = self.popleft()
        self.size_bytes = self.size_bytes - event[2] if self else 0
        return event

    def clear(self) -> None:
        super().clear()
        self.size_bytes = 0


class PubSubMessage(TypedDict, Generic[Data]):
    """The type of the dicts that a subscriber returns."""

    type: str
    pattern: Data | None
    channel: Data
    data: Data | Any
    """In the confirmation of a subscription or its end, the number of subscriptions."""
    seq: int | None


class Missed(dict[str, Any]):
    """Delivered in place of lost messages. It is a dict whose `type` is `missed`."""

    @property
    def channel(self) -> Any:
        """The channel or pattern whose messages were lost."""
        return self["channel"]

    @property
    def count(self) -> int | None:
        """The number of lost messages, or None if it is unknown."""
        return self["data"]  # type: ignore[no-any-return]


class Ending(IntEnum):
    """How far `unsubscribe` is. Until it returns, a subscription takes the messages that the hub has sent."""

    NO = 0
    BEGUN = 1
    PROBED = 2
    DRAINED = 3
    """All of them have come. A subscription that is removed earlier ends with a gap."""


@dataclass(slots=True)
class Entry:
    """One subscription."""

    topic: bytes
    handler: Handler | None = None
    last: int | None = None
    """Sequence number of the topic up to which all came or was reported as missed."""
    confirmed: bool = False
    refused: int = 0
    """The flags of the hub's refusal."""
    holds: bool = False
    """Live messages wait until older ones have been fetched."""
    held: list[Message] = field(default_factory=list)
    has_gap: bool = False
    """It was interrupted, or comes from another hub. A `Missed` is due as soon as it is in force again."""
    announce: Callable[[], None] | None = None
    """While `subscribe` runs: queues its confirmations, which precede the first message."""
    ending: Ending = Ending.NO


def _size_of(message: Message) -> int:
    return _EVENT_BYTES + len(message.channel) + len(message.payload)


def _raise_error(event: dict[str, Any]) -> None:
    raise event["error"]


class Subscriber:
    """Events for the caller collect in `events`, which all hubs of a subscriber share."""

    def __init__(self, decode: bool, events: Events) -> None:
        self.entries: dict[bytes, Entry] = {}
        self.events = events
        self.has_refusals = False
        """Set when the hub refuses a subscription, as it does after a slot move."""
        self.dropped: dict[bytes, int] = {}
        """Topic -> messages that a full queue cost, to be reported to the hub."""
        self.refused: set[bytes] = set()
        self.unprobed: OrderedDict[bytes, None] = OrderedDict()
        """Topics that are due for a probe."""
        self.probes: dict[bytes, Entry] = {}
        """Questions that are not answered yet, oldest first."""
        self.sentinel = probe_topic(bytes(2) + os.urandom(NONCE_BYTES - 2), topic_of(CHANNEL, b"\1"))
        """A probe that stays subscribed. Sockets repeat it when they reconnect, so a second answer shows that.

        ZeroMQ repeats subscriptions in byte order, and the zeros put this one first. The name is short, because the
        hub's XPUB visits each byte of each subscriber's sentinel whenever one disconnects.
        """
        self.connections = 0
        """Answers to `sentinel`."""
        self.has_messages = False
        """Set by each message."""
        self.held_bytes = 0
        self.generation = 0
        self.malformed = 0
        self._decode = decode
        self._round: Iterator[bytes] = iter(())

    def text(self, data: bytes) -> Any:
        return data.decode("utf-8", "replace") if self._decode else data

    # --- subscriptions ---------------------------------------------------------------------------
    def next_probe(self) -> bytes:
        """What to subscribe to in order to be told how far the first topic of `unprobed` is."""
        topic, _ = self.unprobed.popitem(last=False)
        return self.new_probe(self.entries[topic])

    def new_probe(self, entry: Entry) -> bytes:
        probe = probe_topic(b"\1" + os.urandom(NONCE_BYTES - 1), entry.topic)
        self.probes[probe] = entry
        return probe

    def plan_probes(self, most: int) -> None:
        """Ask about some of the topics in turn."""
        for _ in range(2):
            self.unprobed |= dict.fromkeys(islice(filter(self.is_active, self._round), most))
            if self.unprobed:
                return
            self._round = iter(list(self.entries))

    def is_active(self, topic: bytes) -> bool:
        return topic in self.entries and not self.entries[topic].ending

    def remove(self, topic: bytes) -> bool:
        """Whether it was subscribed."""
        self.unprobed.pop(topic, None)
        self.refused.discard(topic)
        if (entry := self.entries.pop(topic, None)) is None:
            return False
        self._take_held(entry)
        if entry.ending:
            entry.has_gap |= entry.ending != Ending.DRAINED
            self._note_arrival(entry)
        return True

    def note_reconnect(self) -> None:
        """A hub goes on numbering channels without subscribers, but not patterns."""
        self.probes.clear()
        self.unprobed = OrderedDict.fromkeys(filter(self.is_active, self.entries))
        for topic, entry in self.entries.items():
            if entry.ending or (entry.confirmed and topic[:1] == PATTERN):
                entry.has_gap = True

    # --- what comes ------------------------------------------------------------------------------
    def feed(self, frame: bytes) -> bytes | None:
        """Take one frame; returns the probe that it answers, to be unsubscribed."""
        end = frame.find(END) + 1
        entry = self.entries.get(frame[:end])
        if entry is not None:
            self.has_messages = True
            if self.events.size_bytes + self.held_bytes >= CHANNEL_QUEUE_BYTES_MAX:
                # The next message or probe shows the gap.
                return None
            if not entry.holds and not entry.has_gap and self._take_next(entry, frame, end):
                return None
        try:
            messages = unpack_messages(frame)
        except ProtocolError:
            self.malformed += 1
            return None
        answered = None
        for message in messages:
            answered = self._take(message) or answered
        return answered

    def _take_next(self, entry: Entry, frame: bytes, at: int) -> bool:
        """The short way for what nearly every frame is: the one message that comes next. False if it is anything else."""
        middle = at + HEADER_BYTES
        if len(frame) < middle:
            return False
        version, _, _, flags, length, _, payload_length, _, seq, topic_seq, generation, _, _, _ = HEADER.unpack_from(frame, at)
        payload_at = middle + length
        if (
            payload_at + payload_length != len(frame)
            or topic_seq - 1 != entry.last
            or generation != self.generation
            or version != VERSION
            or flags
        ):
            return False
        entry.last = topic_seq
        self._tell(entry, seq, frame[middle:payload_at], frame[payload_at:])
        return True

    def _take(self, message: Message) -> bytes | None:
        if message.generation != self.generation:
            self._new_generation(message.generation)
        if message.topic == self.sentinel:
            self.connections += 1
            return None
        if (probed := self.probes.pop(message.topic, None)) is not None:
            if self.entries.get(probed.topic) is probed:
                self._probed(probed.topic, message)
            return message.topic
        if message.kind == PROBE:
            # Under a shard topic it tells that the slot has moved.
            self._probed(message.topic, message)
            return None
        entry = self.entries.get(message.topic)
        if entry is not None:
            if entry.holds:
                entry.held.append(message)
                self.held_bytes += _size_of(message)
            else:
                self._accept(entry, message)
        return None

    def _new_generation(self, generation: int) -> None:
        """Another hub: nobody knows what was published while there was none."""
        if self.generation:
            for entry in self.entries.values():
                if entry.confirmed:
                    entry.has_gap = True
                else:
                    entry.last = None
        self.generation = generation

    def _probed(self, topic: bytes, message: Message) -> None:
        entry = self.entries.get(topic)
        if entry is None:
            return
        # The hub also refuses a probe of a topic that has lost its last subscriber.
        if message.flags & REFUSED and not entry.ending:
            entry.refused, self.has_refusals = message.flags, True
            self.refused.add(topic)
            if entry.has_gap and entry.confirmed and not message.flags & FOREIGN:
                self._missed(entry, None)
            return
        self._note_arrival(entry)
        # It comes in order with the messages: what has not come before it never will.
        if not entry.holds and entry.last is not None and message.topic_seq > entry.last:
            self._missed(entry, message.topic_seq - entry.last)
        if entry.last is None or message.topic_seq > entry.last:
            entry.last = message.topic_seq
        entry.confirmed = True

    def _note_arrival(self, entry: Entry) -> None:
        if entry.has_gap:
            self._missed(entry, None)
            entry.has_gap, entry.last = False, None

    def _accept(self, entry: Entry, message: Message) -> None:
        self._note_arrival(entry)
        last, seq = entry.last, message.topic_seq
        if last is not None and seq != last + 1:
            if seq <= last:
                return
            self._missed(entry, seq - last - 1)
        entry.last = seq
        self._tell(entry, message.seq, message.channel, message.payload)

    def _tell(self, entry: Entry, seq: int, channel: bytes, payload: bytes) -> None:
        if entry.announce is not None:
            entry.announce()
        kind, handler, decode = entry.topic[:1], entry.handler, self._decode
        try:
            event = {
                "type": TYPES[kind],
                "pattern": self.text(name_of(entry.topic)) if kind == PATTERN else None,
                "channel": channel.decode() if decode else channel,
                "data": payload.decode() if decode else payload,
                "seq": seq,
            }
        except UnicodeDecodeError as error:
            # The caller gets the error in the message's place, as with redis-py.
            event, handler = {"error": error.with_traceback(None)}, _raise_error
        size = _EVENT_BYTES + len(channel) + len(payload)
        self.events.append((event, handler, size))
        self.events.size_bytes += size

    def _missed(self, entry: Entry, count: int | None) -> None:
        name = self.text(name_of(entry.topic))
        pattern = name if entry.topic[:1] == PATTERN else None
        event = Missed(type="missed", pattern=pattern, channel=name, data=count, seq=entry.last)
        self.events.append((event, None, 0))
        if count is not None:
            self.dropped[entry.topic] = self.dropped.get(entry.topic, 0) + count

    def _take_held(self, entry: Entry) -> list[Message]:
        entry.holds, held, entry.held = False, entry.held, []
        self.held_bytes -= sum(map(_size_of, held))
        return held

    def release(self, entry: Entry, frames: list[bytes], before: int) -> None:
        """Hand out older messages, then those that have waited for them.

        `before`: the number of the newest message when the subscription came into force.
        """
        held, entry.last = self._take_held(entry), None
        for frame in frames:
            try:
                for message in unpack_messages(frame):
                    self._accept(entry, message)
            except ProtocolError:
                self.malformed += 1
        for message in held:
            self._accept(entry, message)
        entry.last = max(before, entry.last or 0)
