"""Seals of pickled values. To load a pickle is to run code, so its writer has to be known."""

import hmac
import pickle
from collections.abc import Iterable, Sequence
from functools import lru_cache, partial
from typing import Any, Final

from ..._engine import ValueFile, is_interrupt, join_buffers
from ...errors import DataError
from ...limits import CACHE_CHECKED_TYPES_MAX, PICKLE_KEYED_HMACS_MAX
from .reducers import dump_plain

BLANK_SEAL: Final = bytes(32)
_PIECE_BYTES: Final = 64 << 10
_readable: set[tuple[type, type]] = set()


class Unreadable(DataError):
    """Pickle could not load the value again. A load returns such a value without storing it."""


class _Parts(list[Any]):
    write = list.append


def dump(value: object) -> list[Any]:
    """A pickle in parts. Large buffers are not copied."""
    dump_plain(value, parts := _Parts())
    return parts if len(parts) == 1 else [pickle.PickleBuffer(part).raw() for part in parts]


def check_readable(parts: list[Any], outer: type, inner: type) -> None:
    """Load the first pickle of an `outer` that contains an `inner`. Raises Unreadable."""
    if (outer, inner) in _readable:
        return
    try:
        pickle.loads(join_buffers(parts))
    except Exception as error:
        if is_interrupt(error):
            raise
        raise Unreadable(f"cannot store a {outer.__qualname__}, because pickle cannot load it again: {error}") from error
    if len(_readable) >= CACHE_CHECKED_TYPES_MAX:
        _readable.clear()
    _readable.add((outer, inner))


@lru_cache(PICKLE_KEYED_HMACS_MAX)
def _keyed(secret: bytes) -> hmac.HMAC:
    return hmac.new(secret, digestmod="sha256")


def seal(secret: bytes, name: bytes, envelope: bytes, payload: Iterable[Any]) -> bytes:
    """It covers the key's name, so that nobody can move a value; the envelope's check and seal count as zeros."""
    blank = envelope[:6] + b"\0\0" + envelope[8 : -len(BLANK_SEAL)] + BLANK_SEAL
    digest = _keyed(secret).copy()
    digest.update(len(name).to_bytes(8, "little") + name + blank)
    for part in payload:
        digest.update(part)
    return digest.digest()


def _pieces(file: ValueFile, at: int) -> Iterable[bytes]:
    file.seek(at)
    return iter(partial(file.read, _PIECE_BYTES), b"")


def is_sealed(secrets: Sequence[bytes], name: bytes, envelope: bytes, payload: memoryview | ValueFile) -> bool:
    """A file has the whole value."""
    for secret in secrets:
        parts = (payload,) if isinstance(payload, memoryview) else _pieces(payload, len(envelope))
        if hmac.compare_digest(envelope[-len(BLANK_SEAL) :], seal(secret, name, envelope, parts)):
            return True
    return False
