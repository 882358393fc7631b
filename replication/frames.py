"""What relays send each other beside calls: frames of the log, and acknowledgements. No I/O.

The bytes of frames and acknowledgements are the engine's (`engine/shm/src/log/shipped.rs` says how they lie): one of each comes with every write that somebody waits for.
"""

from typing import Final, NamedTuple

from shmcache._engine import EngineError, pack_frame, unpack_frame
from shmcache.errors import ProtocolError
from shmcache.protocol.zstd_frames import decompress, zstd

RECORD_BYTES_MAX: Final = 1 << 30
"""A decompressed frame is refused above this."""
FSYNCED: Final = 1 << 15
"""In an acknowledgement, this plus a shard comes with 1 + the position that is on disk, or 0 for none."""


class Frame(NamedTuple):
    """One published batch, or a heartbeat (no records)."""

    shard: int
    epoch: int
    history: int
    from_position: int
    to_position: int
    first_seq: int
    last_seq: int
    last_stamp: int
    sent_ms: int
    records: bytes
    is_marked: bool = False
    """Whether parts of transactions over several shards may be among the records. Of a heartbeat: a round is incomplete."""


Fields = tuple[int, int, int, int, int, int, int, int, int, bytes]
"""Those of a `Frame`, without its name: to give it one costs more than to pack it."""


class Encoder:
    """Packs frames; compresses them if asked to. Not thread-safe."""

    def __init__(self, compress: bool) -> None:
        self._compressor = zstd.ZstdCompressor(level=1) if compress else None

    def encode(self, fields: Frame | Fields, *, is_marked: bool = False) -> bytes:
        """The message."""
        if self._compressor is None or not fields[9]:
            return pack_frame(*fields[:10], None, is_marked)
        return pack_frame(*fields[:9], self._compressor.compress(fields[9], zstd.ZstdCompressor.FLUSH_FRAME), len(fields[9]), is_marked)


def decode(message: bytes) -> Frame:
    """The frame of a message. Raises ProtocolError; the records' own checksums are checked by whoever splits them."""
    try:
        fields, uncompressed_bytes, is_marked = unpack_frame(message)
    except EngineError as error:
        raise ProtocolError(str(error)) from None
    if uncompressed_bytes is None:
        return tuple.__new__(Frame, (*fields, is_marked))
    return Frame(*fields[:9], decompressed(fields[9], uncompressed_bytes), is_marked)


def decompressed(records: bytes | memoryview, size: int) -> bytes:
    """Raises ProtocolError."""
    if size > RECORD_BYTES_MAX:
        raise ProtocolError(f"a replication frame of {size} bytes is over the limit")
    try:
        return decompress(records, size)
    except zstd.ZstdError as error:
        raise ProtocolError(f"the records cannot be decompressed: {error}") from None
