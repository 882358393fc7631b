"""Values that `shmcache.Cache` stored, as text for `shmcache get`. Pickles are never loaded."""

import contextlib
import sys
import time
from typing import Any

from shmcache import _engine


def deleted_tag(client: Any, data: bytes) -> bytes | None:
    """The key of a tag that has been deleted since the value was stored."""
    if (found := _engine.read_envelope(data)) is None:
        return None
    _, _, tags, *_ = found[0]
    return next((tag for tag, generation in tags if client.get(tag) != generation), None)


def is_stale(data: bytes) -> bool:
    """Whether the value is past its TTL, and only kept to be served during a refresh."""
    if (found := _engine.read_envelope(data)) is None:
        return False
    _, fresh_until_ms, *_ = found[0]
    return bool(0 < fresh_until_ms <= time.time() * 1000)


def readable(key: bytes, data: bytes) -> bytes:
    """Bytes and text without their envelope, other values as their `repr`. Other data is unchanged."""
    if _engine.read_envelope(data) is None:
        return data
    from shmcache.cache.encoding.values import Codec, envelope_of

    envelope, start = envelope_of(data)
    size = f"{len(data) - start:,} bytes"
    if envelope.kind == _engine.VALUE_PICKLE:
        return f"<pickle of {size}, not loaded; --raw prints the stored bytes>".encode()
    try:
        # Without keys, and not trusting the instance, the codec refuses every pickle.
        value = Codec(secrets=()).decode(key, data)
    except Exception as error:
        return f"<value of {size} that cannot be decoded: {error!r}; --raw prints the stored bytes>".encode()
    if isinstance(value, bytes):
        return value
    numpy = sys.modules.get("numpy")
    with numpy.printoptions(threshold=sys.maxsize) if numpy else contextlib.nullcontext():
        return (value if isinstance(value, str) else repr(value)).encode("utf-8", "backslashreplace")
