"""The standard library's zstd, with a bound on what a frame may decompress to."""

import io
from typing import Final

from ..errors import ConfigError

try:
    from compression import zstd as zstd
except ImportError as error:
    raise ConfigError("this Python was built without zstd: install one that has compression.zstd") from error

_STEP_BYTES: Final = 2 << 20


def decompress(frame: bytes | memoryview, size: int) -> bytes:
    """Exactly one frame, which must declare and hold `size` bytes. Raises ZstdError."""
    if zstd.get_frame_info(frame).decompressed_size != size:
        raise zstd.ZstdError("the frame does not have its declared size")
    decompressor = zstd.ZstdDecompressor()
    data = decompressor.decompress(frame, min(size + 1, _STEP_BYTES))
    if size >= _STEP_BYTES:
        # A single call would join its parts, and so hold a large value twice.
        whole = io.BytesIO(bytes(size))
        while whole.write(data) and whole.tell() <= size and not decompressor.eof:
            data = decompressor.decompress(b"", _STEP_BYTES)
        data = whole.getvalue()
    if not decompressor.eof or decompressor.unused_data or len(data) != size:
        raise zstd.ZstdError("the frame is truncated, or other data follow it")
    return data
