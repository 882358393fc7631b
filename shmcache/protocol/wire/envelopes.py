"""The envelope of a forwarded write: one more frame before its header (docs/internals/protocol.md). No I/O.

request   | MARK |                                      outside of a cluster
          | MARK | arrival deadline, uint64 | term |    in a cluster
reply     | MARK | stamp of each shard's log, uint64 ... |
"""

import struct
from collections.abc import Sequence
from typing import Final

MARK: Final = b"\0\xffSHMFWD"
_DEADLINE: Final = struct.Struct("<Q")


def term_of(epoch: int, primary_id: str) -> bytes:
    """Names one primary in one epoch."""
    return f"{epoch}:{primary_id}".encode()


def for_request(arrive_by_us: int, term: bytes) -> bytes:
    """`arrive_by_us` is a time of the primary's monotonic clock."""
    return MARK + _DEADLINE.pack(arrive_by_us) + term


def for_reply(stamps: Sequence[int]) -> bytes:
    return MARK + struct.pack(f"<{len(stamps)}Q", *stamps)


def read_reply(envelope: bytes) -> tuple[int, ...]:
    """Empty if the primary has sent no stamps."""
    count = max(0, len(envelope) - len(MARK)) // 8
    return struct.unpack_from(f"<{count}Q", envelope, len(MARK)) if count else ()
