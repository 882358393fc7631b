"""Pub/sub on the wire: topics, the header of a message, names (docs/internals/protocol.md). No I/O.

One frame carries one or more messages of one topic:

| topic: kind, name or pattern, zero byte | message | message | ...
| message: header, 64 bytes | channel name | payload |

    offset size  header, little-endian
    0      1     version, 1
    1      1     kind: `c` channel, `p` pattern, `s` shard channel, `?` answer to a probe
    2      1     hops: hubs that the message has passed before this one
    3      1     flags, in answers to probes: 1 = refused, 2 = as a shard channel of another replica set
    4      2     length of the channel name that follows
    6      2     zero
    8      4     length of the payload
    12     4     zero
    16     8     sequence number of the channel
    24     8     sequence number of the topic: the same, but for a pattern that pattern's own
    32     8     generation of the hub that sent it: random, another one after each start
    40     8     origin: generation of the hub where it was published
    48     8     number that the origin gave it
    56     8     when it was published, unix ms
"""

import struct
from typing import Final, NamedTuple

from ..._engine import HUB_WIRE
from ...errors import BadChannel, LimitExceeded, ProtocolError
from ...limits import CHANNEL_NAME_BYTES_MAX

CHANNEL: Final = bytes([HUB_WIRE["CHANNEL"]])
PATTERN: Final = bytes([HUB_WIRE["PATTERN"]])
SHARD: Final = bytes([HUB_WIRE["SHARD"]])
PROBE: Final = bytes([HUB_WIRE["PROBE"]])
END: Final = b"\0"
"""Ends every topic. No name contains it, so that no topic is the beginning of another."""
VERSION: Final = HUB_WIRE["VERSION"]
LINK: Final = bytes([VERSION])
"""A hub subscribes to a topic with this at its end, so that it does not count as a client. The same frames match."""
REFUSED: Final = HUB_WIRE["REFUSED"]
FOREIGN: Final = HUB_WIRE["FOREIGN"]
NONCE_BYTES: Final = 8

EVENTS_CHANNEL: Final = b"__shmcache__:events"
RESERVED_PREFIX: Final = b"__shmcache__:"
"""Only the hub publishes in these channels."""
INVALIDATE_CHANNEL: Final = b"__invalidate__"
LOCAL_PREFIXES: Final = (RESERVED_PREFIX, b"__keyspace@", b"__keyevent@", INVALIDATE_CHANNEL)
"""Channels about one instance: never carried to another."""

HEADER: Final = struct.Struct("<BBBBHHIIQQQQQQ")
HEADER_BYTES: Final = HUB_WIRE["HEADER_BYTES"]
assert HEADER.size == HEADER_BYTES


class Message(NamedTuple):
    """One decoded message."""

    topic: bytes
    kind: bytes
    hops: int
    flags: int
    seq: int
    topic_seq: int
    generation: int
    origin: int
    number: int
    unix_ms: int
    channel: bytes
    payload: bytes


def check_length(name: bytes) -> bytes:
    """The name or pattern itself. Raises LimitExceeded."""
    if len(name) > CHANNEL_NAME_BYTES_MAX:
        raise LimitExceeded(
            f"a channel name of {len(name)} bytes is over the limit of {CHANNEL_NAME_BYTES_MAX} "
            "(CHANNEL_NAME_BYTES_MAX)"
        )
    return name


def check_name(name: bytes) -> bytes:
    """The name itself. Raises BadChannel, LimitExceeded."""
    if not check_length(name):
        raise BadChannel("a channel name must not be empty")
    if END in name:
        raise BadChannel("a channel name must not contain a zero byte")
    return name


def topic_of(kind: bytes, name: bytes) -> bytes:
    """What a subscriber of a channel or pattern subscribes to. Raises BadChannel, LimitExceeded."""
    return kind + check_name(name) + END


def is_whole(topic: bytes) -> bool:
    """Whether it is the topic of one channel or pattern, and not a prefix of several."""
    return topic[:1] in (CHANNEL, PATTERN, SHARD) and len(topic) > 2 and topic.find(END) == len(topic) - 1


def name_of(topic: bytes) -> bytes:
    """The channel or pattern of a topic."""
    return topic[1:-1]


def probe_topic(nonce: bytes, topic: bytes) -> bytes:
    """Subscribing to this asks the hub to answer under it, in order with all else that it sends."""
    assert len(nonce) == NONCE_BYTES
    return PROBE + nonce + topic


def probed_topic(probe: bytes) -> bytes:
    """What a probe asks about."""
    return probe[1 + NONCE_BYTES :]


def unpack_messages(frame: bytes) -> list[Message]:
    """The messages of a frame, in order. Raises ProtocolError if it is none."""
    # The nonce of a probe may contain the byte that ends a topic.
    end = frame.find(END, 1 + NONCE_BYTES if frame[:1] == PROBE else 0)
    at, size = end + 1, len(frame)
    topic = frame[:at]
    messages = []
    while end >= 0 and at + HEADER_BYTES <= size:
        (
            version, kind, hops, flags, length, _, payload_length, _,
            seq, topic_seq, generation, origin, number, unix_ms,
        ) = HEADER.unpack_from(frame, at)  # fmt: skip
        if version != VERSION:
            raise ProtocolError(
                f"channel message of version {version}; this release supports version {VERSION}"
            )
        at += HEADER_BYTES
        middle = at + length
        after = middle + payload_length
        messages.append(
            Message(
                topic, bytes((kind,)), hops, flags, seq, topic_seq, generation, origin, number, unix_ms,
                frame[at:middle], frame[middle:after],
            )
        )  # fmt: skip
        at = after
    if not messages or at != size:
        raise ProtocolError(
            "malformed channel frame: expected [topic, zero byte] and messages of [header][channel][payload]"
        )
    return messages


def is_local(channel: bytes) -> bool:
    """Whether a channel is about one instance only."""
    return channel.startswith(LOCAL_PREFIXES)


def seen_from(endpoint: str, router: str) -> str:
    """A hub's tcp endpoint as somebody reaches it who reached the router at `router`.

    A server that listens on all addresses names none of them.
    """
    host, _, port = endpoint.removeprefix("tcp://").rpartition(":")
    if endpoint.startswith("tcp://") and host in ("0.0.0.0", "*", "[::]", "::"):
        return f"{router.rpartition(':')[0]}:{port}"
    return endpoint
