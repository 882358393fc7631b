"""Pickled values. The engine signs and verifies them (`values/seals.rs`)."""

import hmac
import pickle
import sys
from collections.abc import Iterable
from functools import lru_cache, partial
from typing import Any, Final

from ..._engine import ValueFile, is_interrupt, join_buffers
from ...errors import DataError
from ...limits import CACHE_CHECKED_TYPES_MAX, PICKLE_KEYED_HMACS_MAX
from .reducers import GenericsPickler, dump_plain

BLANK_SEAL: Final = bytes(32)
_PIECE_BYTES: Final = 64 << 10
_readable: set[tuple[type, type]] = set()

# The pickles of spawned workers have this name for the script. Importing multiprocessing does the same.
if "__main__" in sys.modules:
    sys.modules.setdefault("__mp_main__", sys.modules["__main__"])


class Unreadable(DataError):
    """Pickle could not load the value again. A load returns such a value without storing it."""


class _Parts(list[Any]):
    write = list.append


def dump(value: object) -> list[Any]:
    """A pickle in parts. Large buffers are not copied."""
    try:
        dump_plain(value, parts := _Parts())
    except pickle.PicklingError:
        # Only now, because that pickler calls Python for every object.
        dump_plain(value, parts := _Parts(), GenericsPickler)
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
        raise Unreadable(f"cannot store a {outer.__qualname__}, because pickle cannot load it again: {type(error).__name__}") from error
    if len(_readable) >= CACHE_CHECKED_TYPES_MAX:
        _readable.clear()
    _readable.add((outer, inner))


@lru_cache(PICKLE_KEYED_HMACS_MAX)
def _keyed(secret: bytes) -> hmac.HMAC:
    return hmac.new(secret, digestmod="sha256")


def long_hmac(secret: bytes, start: bytes, payload: bytes | memoryview | list[Any] | ValueFile, at: int) -> bytes:
    """OpenSSL's HMAC of `start` and a long payload, for `Signer`. In a file, the payload begins `at`."""
    parts: Iterable[Any]
    if isinstance(payload, ValueFile):
        payload.seek(at)
        parts = iter(partial(payload.read, _PIECE_BYTES), b"")
    else:
        parts = payload if isinstance(payload, list) else (payload,)
    digest = _keyed(secret).copy()
    digest.update(start)
    for part in parts:
        digest.update(part)
    return digest.digest()
