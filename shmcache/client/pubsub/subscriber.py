"""What a subscriber knows of its topics at one hub: what came, what was missed, what comes twice. No I/O."""

import os
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, Generic, TypedDict

from ...errors import ProtocolError
from ...protocol.wire.channels import (
    CHANNEL,
    END,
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
    probed_topic,
    unpack_messages,
)
from ..requests.replies import Data

TYPES: Final = {CHANNEL: "message", PATTERN: "pmessage", SHARD: "smessage"}
Handler = Callable[[Any], Any]
"""It is called with a `PubSubMessage` or a `Missed`, and may declare either as a dict."""
Events = deque[tuple[dict[str, Any], Handler | None]]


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
    has_moved: bool = False
    """It comes from another hub. A `Missed` is due as soon as it is in force here."""


class Subscriber:
    """Events for the caller collect in `events`, which all hubs of a subscriber share."""

    def __init__(self, decode: bool, events: Events) -> None:
        self.entries: dict[bytes, Entry] = {}
        self.events = events
        self.has_refusals = False
        """Set when the hub refuses a subscription, as it does after a slot move."""
        self.dropped: dict[bytes, int] = {}
        """Topic -> messages that a full queue cost, to be reported to the hub."""
        self.probes: dict[bytes, None] = {}
        """Questions that are not answered yet, oldest first."""
        self.generation = 0
        self.malformed = 0
        self._decode = decode
        self._round = 0

    def text(self, data: bytes) -> Any:
        return data.decode("utf-8", "replace") if self._decode else data

    # --- subscriptions ---------------------------------------------------------------------------
    def probe(self, topic: bytes) -> bytes:
        """What to subscribe to in order to be told how far a topic is."""
        probe = probe_topic(os.urandom(NONCE_BYTES), topic)
        self.probes[probe] = None
        return probe

    def next_topics(self, most: int) -> list[bytes]:
        """Some of the topics in turn, to be asked about."""
        topics = list(self.entries)
        if len(topics) > most:
            self._round = (self._round + most) % len(topics)
            topics = (topics[self._round :] + topics[: self._round])[:most]
        return topics

    # --- what comes ------------------------------------------------------------------------------
    def feed(self, frame: bytes) -> bytes | None:
        """Take one frame; returns the probe that it answers, to be unsubscribed."""
        end = frame.find(END) + 1
        entry = self.entries.get(frame[:end])
        if entry is not None and not entry.holds and self._take_next(entry, frame, end):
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
        if message.topic in self.probes:
            del self.probes[message.topic]
            self._probed(probed_topic(message.topic), message)
            return message.topic
        if message.kind == PROBE:
            # Under a shard topic it tells that the slot has moved.
            self._probed(message.topic, message)
            return None
        entry = self.entries.get(message.topic)
        if entry is not None:
            if entry.holds:
                entry.held.append(message)
            else:
                self._accept(entry, message)
        return None

    def _new_generation(self, generation: int) -> None:
        """Another hub: nobody knows what was published while there was none."""
        if self.generation:
            for entry in self.entries.values():
                if entry.confirmed:
                    self._missed(entry, None)
                    entry.last = None
        self.generation = generation

    def _probed(self, topic: bytes, message: Message) -> None:
        entry = self.entries.get(topic)
        if entry is None:
            return
        if message.flags & REFUSED:
            entry.refused, self.has_refusals = message.flags, True
            return
        self._note_arrival(entry)
        # It comes in order with the messages: what has not come before it never will.
        if not entry.holds and entry.last is not None and message.topic_seq > entry.last:
            self._missed(entry, message.topic_seq - entry.last)
        if entry.last is None or message.topic_seq > entry.last:
            entry.last = message.topic_seq
        entry.confirmed = True

    def _note_arrival(self, entry: Entry) -> None:
        if entry.has_moved:
            entry.has_moved = False
            self._missed(entry, None)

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
        kind = entry.topic[:1]
        event = {
            "type": TYPES[kind],
            "pattern": self.text(name_of(entry.topic)) if kind == PATTERN else None,
            "channel": self.text(channel),
            "data": self.text(payload),
            "seq": seq,
        }
        self.events.append((event, entry.handler))

    def _missed(self, entry: Entry, count: int | None) -> None:
        name = self.text(name_of(entry.topic))
        pattern = name if entry.topic[:1] == PATTERN else None
        event = Missed(type="missed", pattern=pattern, channel=name, data=count, seq=entry.last)
        self.events.append((event, None))
        if count is not None:
            self.dropped[entry.topic] = self.dropped.get(entry.topic, 0) + count

    def release(self, entry: Entry, frames: list[bytes], before: int) -> None:
        """Hand out older messages, then those that have waited for them.

        `before`: the number of the newest message when the subscription came into force.
        """
        entry.holds, held, entry.held = False, entry.held, []
        entry.last = None
        for frame in frames:
            try:
                for message in unpack_messages(frame):
                    self._accept(entry, message)
            except ProtocolError:
                self.malformed += 1
        for message in held:
            self._accept(entry, message)
        entry.last = max(before, entry.last or 0)
