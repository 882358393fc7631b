"""Seals of pickled values. To load a pickle is to run code, so its writer has to be known."""

import hmac
import pickle
from collections.abc import Sequence
from typing import Final

from ..._engine import is_interrupt
from ...errors import DataError
from ...limits import CACHE_CHECKED_TYPES_MAX

BLANK_SEAL: Final = bytes(32)
_readable: set[tuple[type, type]] = set()


class Unreadable(DataError):
    """Pickle could not load the value again. A load returns such a value without storing it."""


def check_readable(payload: bytes, outer: type, inner: type) -> None:
    """Load the first pickle of an `outer` that contains an `inner`. Raises Unreadable."""
    if (outer, inner) in _readable:
        return
    try:
        pickle.loads(payload)
    except Exception as error:
        if is_interrupt(error):
            raise
        raise Unreadable(f"cannot store a {outer.__qualname__}, because pickle cannot load it again: {error}") from error
    if len(_readable) >= CACHE_CHECKED_TYPES_MAX:
        _readable.clear()
    _readable.add((outer, inner))


def seal(secret: bytes, name: bytes, envelope: bytes, payload: bytes | memoryview) -> bytes:
    """It covers the key's name, so that nobody can move a value; the envelope's check and seal count as zeros."""
    blank = envelope[:6] + b"\0\0" + envelope[8 : -len(BLANK_SEAL)] + BLANK_SEAL
    digest = hmac.new(secret, len(name).to_bytes(8, "little") + name + blank, "sha256")
    digest.update(payload)
    return digest.digest()


def is_sealed(secrets: Sequence[bytes], name: bytes, envelope: bytes, payload: memoryview) -> bool:
    found = envelope[-len(BLANK_SEAL) :]
    return any(hmac.compare_digest(found, seal(secret, name, envelope, payload)) for secret in secrets)
