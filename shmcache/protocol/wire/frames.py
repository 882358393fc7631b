"""The 24-byte header of every ZeroMQ message (docs/internals/protocol.md). No I/O.

0        1       2         4           8                    16                   24
| version | flags |  slot   |   epoch   |     request id     |    deadline, us    |   in a reply: the shard's last stamp

A deadline is a moment of the receiving host's monotonic clock (flag HOST_CLOCK): processes of one time namespace share it, others learn it
(client/transport/remote_clock.py), so that time spent in queues and on the wire counts. Who does not know it yet says what time is left; that becomes a moment in the first
process of the server that reads it.
"""

import math
import struct
import time
from typing import Final, NamedTuple

from ..._engine import FRAME_HEADER
from ...errors import ProtocolError
from ...limits import HEADER_BYTES

VERSION: Final = FRAME_HEADER["VERSION"]
SLOT_MAX: Final = FRAME_HEADER["SLOT_MAX"]

TRANSACTION: Final = FRAME_HEADER["TRANSACTION"]
"""Request: the batch is one atomic group."""
READ_ONLY: Final = FRAME_HEADER["READ_ONLY"]
"""Request: the batch has no writing command; others are refused."""
CONTROL: Final = FRAME_HEADER["CONTROL"]
"""Request: the payload is one control call."""
ERROR: Final = FRAME_HEADER["ERROR"]
"""Reply: the whole message was refused; the payload is one error."""
CAUGHT_UP: Final = 8
"""Request of a session: the client has all earlier replies."""
OPTIONS: Final = FRAME_HEADER["OPTIONS"]
"""Request: a msgpack map of options stands before the batch."""
HOST_CLOCK: Final = FRAME_HEADER["HOST_CLOCK"]
"""Request: the deadline is a moment of the receiver's monotonic clock, not the time that is left."""
FORWARDED: Final = FRAME_HEADER["FORWARDED"]
"""Reply: a replica passed the request on to its primary; what it wrote comes to the replica later."""
MAY_BE_LATE: Final = 64
"""Request to a forwarding replica: during a sync, reply without waiting for the write to arrive."""
SCRIPTS: Final = FRAME_HEADER["SCRIPTS"]
"""Request: commands of the batch are scripts (EVAL, FCALL, SCRIPT ...): the worker carries them out, not the engine."""
FLAGS_ALL: Final = TRANSACTION | READ_ONLY | CONTROL | ERROR | OPTIONS | HOST_CLOCK | FORWARDED | SCRIPTS

_HEADER = struct.Struct("<BBHIQQ")
_pack = _HEADER.pack
_unpack = _HEADER.unpack
assert _HEADER.size == HEADER_BYTES


class Header(NamedTuple):
    """One decoded header. `deadline_us`: see above, 0 = none; `epoch` 0 = does not say."""

    flags: int
    slot: int
    epoch: int
    request_id: int
    deadline_us: int


def pack_header(
    flags: int = 0, slot: int = 0, epoch: int = 0, request_id: int = 0, deadline_us: int = 0
) -> bytes:
    """24 bytes. Numbers outside their field are our bug: `struct.error`."""
    return _pack(VERSION, flags, slot, epoch, request_id, deadline_us)


def unpack_header(data: bytes) -> Header:
    """Raises `ProtocolError` for another size, another version, unknown flags or a slot over 16383."""
    if len(data) != HEADER_BYTES:
        raise ProtocolError(f"a header has {HEADER_BYTES} bytes, not {len(data)}")
    version, flags, slot, epoch, request_id, deadline_us = _unpack(data)
    if version != VERSION:
        raise ProtocolError(f"protocol version {version}; this release supports version {VERSION}")
    if flags > FLAGS_ALL:
        raise ProtocolError(f"unknown flags {flags:#04x}")
    if slot > SLOT_MAX:
        raise ProtocolError(f"slot {slot} is not in 0..{SLOT_MAX}")
    return Header(flags, slot, epoch, request_id, deadline_us)


def request_id_of(data: bytes) -> int:
    """The request id of a header, also of one that `unpack_header` refuses; 0 if it has none."""
    return int.from_bytes(data[8:16], "little") if len(data) >= 16 else 0


def renumbered(data: bytes, request_id: int) -> bytes:
    """A header with another request id."""
    return data[:8] + request_id.to_bytes(8, "little") + data[16:]


def with_deadline(data: bytes, at_us: int) -> bytes:
    """A header whose deadline is this moment of the receiver's clock."""
    return bytes((data[0], data[1] | HOST_CLOCK)) + data[2:16] + min(max(1, at_us), 1 << 63).to_bytes(8, "little")


def as_forwarded(data: bytes) -> bytes:
    """A reply's header with the flag FORWARDED."""
    return data[:1] + bytes((data[1] | FORWARDED,)) + data[2:] if len(data) == HEADER_BYTES else data


def stamp_of(data: bytes) -> int:
    """The shard's last stamp, of a reply's header."""
    return int.from_bytes(data[16:24], "little")


def stamp_before(unix_ms: int) -> int:
    """Every write from this time on has a later stamp: its Unix time in ms, followed by 16 bits."""
    return max(0, (unix_ms << 16) - 1)


def deadline_at(at: float, endpoint: str, ahead_us: int = 0) -> tuple[int, int]:
    """Flag and field for a request to an endpoint that may be executed until `at`, of the own monotonic clock (`inf`: at any time); `ahead_us`: the lead of a local server's time namespace."""
    if at == math.inf:
        return 0, 0
    at = min(at, (1 << 62) / 1e6)
    if endpoint.startswith(("line:", "ipc:", "unix:")):
        return HOST_CLOCK, max(1, int(at * 1e6) + 1 + ahead_us)
    return 0, max(1, int((at - time.monotonic()) * 1e6))


def to_host_clock(header: Header) -> Header:
    """The header of a request that was just received, its deadline as processes of this host pass it on."""
    if header.flags & HOST_CLOCK or not header.deadline_us:
        return header
    # Bounded, so that the sum fits its field.
    at = min(header.deadline_us, 1 << 62) + time.monotonic_ns() // 1000
    return header._replace(flags=header.flags | HOST_CLOCK, deadline_us=at)




def is_late(header: Header) -> bool:
    """Whether a request must not be executed any more. One that says what time is left has just come, and is not."""
    deadline_us = header.deadline_us
    return bool(deadline_us and header.flags & HOST_CLOCK) and time.monotonic_ns() // 1000 > deadline_us
