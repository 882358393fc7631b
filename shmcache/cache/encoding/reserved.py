"""Tells the values of tags and locks from a user's value at a key such as `tag:rust`. No I/O.

    key        value of this release                value of earlier releases
    tag:NAME   ff and 7 random bytes: never UTF-8   8 random bytes
    lock:NAME  10c4ed and 18 random hex digits      24 random hex digits

A user's value of the same shape gets an envelope. `engine/reads/src/reserved.rs` recognises the shapes.
Semaphores are leases, not keys, so they cannot collide.
"""

import hashlib
import os
from typing import Final

from ... import _engine
from ..._engine import may_be_reserved as may_be_reserved
from ...errors import DataError

TAG: Final = b"tag:"
LOCK: Final = b"lock:"
STARTS: Final = (TAG, LOCK)
READ_BYTES: Final = 33
"""So many bytes of a value decide."""
_GENERATION_BYTES: Final = 8
LENGTHS: Final = {TAG: _GENERATION_BYTES, LOCK: 24}
"""Of their values."""
_HOLDER_START: Final = b"10c4ed"
_LOCK_STAMP: Final = 2**64 - 1
"""One of the stamps that a write with NX can get (`engine/shm/src/clock.rs`)."""


def new_generation() -> bytes:
    return b"\xff" + os.urandom(_GENERATION_BYTES - 1)


def generation_of(stamp: int) -> bytes:
    """A value for a tag's key that all clients derive alike from a stamp."""
    return b"\xff" + hashlib.blake2b(b"%d" % stamp, digest_size=_GENERATION_BYTES - 1).digest()


def is_generation(data: bytes) -> bool:
    """Whether some release may have written this for a tag."""
    return (len(data) == _GENERATION_BYTES and data[0] == 0xFF) or may_be_reserved(TAG, data)


def new_lock_holder() -> bytes:
    return _HOLDER_START + os.urandom(9).hex().encode()


def needs_stamp(name: bytes, data: object) -> bool:
    """Whether the value has the form of a lock's token, so that its stamp may decide."""
    return type(data) is bytes and _engine.is_lock(name, data, _LOCK_STAMP)


def is_spared(name: bytes, key: bytes, data: bytes, stamp: int, clears: bool) -> bool:
    """Whether `clear`, or else `delete_matching`, leaves this string. `key` is `name` without the prefix."""
    return _engine.is_lock(name, data, stamp) or (not clears and may_be_reserved(key, data))


def refuse_reserved(key: bytes, data: bytes) -> None:
    """Raises DataError for a tag or lock. Text that an earlier release has stored for a user is neither."""
    if key.startswith(STARTS) and may_be_reserved(key, data):
        is_tag = key.startswith(TAG)
        if type(_engine.plain_value(data)) is bytes if is_tag else data.startswith(_HOLDER_START):
            raise collision(key)


def as_users(key: bytes, data: bytes) -> bytes:
    """A user's encoded value, in a form that no tag or lock has."""
    return _in_envelope(data) if may_be_reserved(key, data) else data


def as_added(name: bytes, data: bytes) -> bytes:
    """The same for `add`, which writes as a lock does."""
    return _in_envelope(data) if needs_stamp(name, data) else data


def _in_envelope(text: bytes) -> bytes:
    return _engine.write_envelope(_engine.VALUE_TEXT, 0, (), None, None, None) + text


def collision(key: bytes) -> DataError:
    kind = key.partition(b":")[0].decode("utf-8", "backslashreplace")
    return DataError(
        f"a key is used both for a value and for a {kind}: keys that begin "
        f"with {kind}: are reserved for {kind}s, so give the value another key"
    )
