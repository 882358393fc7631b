"""Python values as stored bytes, and back. Text and integers are plain; all else has an envelope (`envelope.rs`)."""

import contextlib
import pickle
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from ... import _engine
from ...errors import DataError
from ..fingerprints.doubles import is_mock
from . import packing, pickles, records
from .pickle_keys import REMEDY
from .tables import table_bytes, table_in

Generations = Sequence[tuple[bytes, bytes]]
"""Keys of tags, each with its generation."""
Shape = tuple[str, bool, Sequence[int]]
"""Of an array: its dtype, whether it is in Fortran order, its dimensions."""

_INT64: Final = range(-(1 << 63), 1 << 63)
_INT64_CHARACTERS: Final = 20


class Envelope(NamedTuple):
    kind: int = 0
    """0 for a plain value, which has none."""
    fresh_until_ms: int = 0
    tags: Generations = ()
    shape: Shape | None = None
    seal: bytes | None = None
    fingerprint: bytes | None = None
    """Identifies the code and arguments that computed the value."""

    def to_bytes(self) -> bytes:
        try:
            return _engine.write_envelope(*self)
        except ValueError:
            raise DataError("the tags are too long with the cache's prefix: use fewer or shorter ones") from None


class Refused(Exception):
    """A pickle that may come from somebody else."""


def envelope_of(data: bytes) -> tuple[Envelope, int]:
    """A stored value's envelope, and where its payload begins."""
    found = _engine.read_envelope(data)
    return (Envelope(), 0) if found is None else (Envelope(*found[0]), found[1])


def array_in(payload: Any, shape: Shape) -> Any:
    """An ndarray that uses this buffer."""
    dtype, is_fortran, dimensions = shape
    return packing.flat_array(payload, dtype).reshape(dimensions, order="F" if is_fortran else "C")


def _plain(value: object) -> bytes | None:
    if type(value) is int and value in _INT64:
        return b"%d" % value
    if type(value) is str:
        try:
            data = value.encode()
        except UnicodeEncodeError:
            return None
        if len(data) > _INT64_CHARACTERS or type(_engine.plain_value(data)) is str:
            return data
    return None


def _payload(value: Any) -> tuple[int, Any, Shape | None]:
    """Its type in the envelope, a buffer, and its shape. Raises Unpackable."""
    kind = type(value)
    if kind in (bytes, bytearray, memoryview):
        return _engine.VALUE_BYTES, bytes(value), None
    if kind is str:
        with contextlib.suppress(UnicodeEncodeError):
            return _engine.VALUE_TEXT, value.encode(), None
    # A program that has such a value has imported its package.
    numpy, pyarrow = sys.modules.get("numpy"), sys.modules.get("pyarrow")
    if numpy and kind is numpy.ndarray:
        if not packing.is_plain_dtype(value.dtype) or value.ndim > _engine.MAX_DIMENSIONS:
            return _engine.VALUE_ARROW, records.records_bytes(value), None
        is_fortran = value.flags.fnc
        flat = value.ravel("F" if is_fortran else "C").view(numpy.uint8)
        return _engine.VALUE_ARRAY, flat, (packing.dtype_text(value.dtype), is_fortran, value.shape)
    if pyarrow and kind is pyarrow.Table:
        return _engine.VALUE_ARROW, table_bytes(value), None
    return _engine.VALUE_MSGPACK, packing.pack(value, expands=False), None


def _refusal(value: object, error: Exception) -> DataError:
    """For an error of `pickle.dumps`. Before Python 3.14 a local class raises AttributeError."""
    text = f"cannot store a {type(value).__qualname__}: {error}"
    if isinstance(error, pickle.PicklingError | AttributeError):
        return pickles.Unreadable(f"{text}. Pickle finds classes and functions by name: define them at the top level of a module")
    return DataError(f"{text}. Store plain data instead, such as a dict of the fields that you need")


@dataclass(frozen=True, slots=True)
class Codec:
    """For the values of one instance."""

    secrets: tuple[bytes, ...]
    is_private: Callable[[], bool] = lambda: False
    """Whether only this user can have written there."""
    awaits_attachment: bool = False
    """The instance is on this host, and whether it is private is not known yet."""
    checks_pickles: bool = True

    def encode(
        self, name: bytes, value: object, fresh_until_ms: int = 0, tags: Generations = (), fingerprint: bytes | None = None
    ) -> bytes:
        """Raises DataError."""
        if not fresh_until_ms and not tags and not fingerprint and (data := _plain(value)) is not None:
            return data
        try:
            kind, payload, shape = _payload(value)
        except packing.NotATree:
            (kind, payload), shape = self._graph(value), None
        except packing.Unpackable as error:
            kind, payload, shape = _engine.VALUE_PICKLE, self._pickled(value, error.item), None
        envelope = Envelope(kind, fresh_until_ms, tags, shape, None, fingerprint)
        if kind == _engine.VALUE_PICKLE and self.secrets:
            blank = envelope._replace(seal=pickles.BLANK_SEAL).to_bytes()
            envelope = envelope._replace(seal=pickles.seal(self.secrets[0], name, blank, payload))
        return b"".join((envelope.to_bytes(), payload))

    def _graph(self, value: object) -> tuple[int, bytes]:
        """A pickle where that is allowed: it is faster, and earlier releases read it."""
        try:
            return _engine.VALUE_PICKLE, self._pickled(value, value)
        except DataError:
            if self.awaits_attachment and not self.secrets:
                raise
        try:
            return _engine.VALUE_MSGPACK, packing.pack_graph(value)
        except packing.Unpackable as error:
            return _engine.VALUE_PICKLE, self._pickled(value, error.item)

    def _pickled(self, value: object, item: object) -> bytes:
        if not self.secrets and not self.is_private():
            raise (pickles.Unreadable if is_mock(item) else DataError)(
                f"{packing.place_of(item, value)} is a {type(item).__qualname__}, which needs pickle, and "
                f"other users can write to this instance: {REMEDY}; or pass Cache(pickle=[key])"
            ) from None
        try:
            payload = pickle.dumps(value, 5)
        except Exception as error:
            if _engine.is_interrupt(error):
                raise
            raise _refusal(value, error) from error
        if self.checks_pickles:
            pickles.check_readable(payload, type(value), type(item))
        return payload

    def decode(self, name: bytes, data: bytes) -> Any:
        """Raises Refused, or any Exception for a payload that is damaged or whose class is gone."""
        envelope, at = envelope_of(data)
        payload = memoryview(data)[at:]
        match envelope.kind:
            case _engine.VALUE_BYTES:
                return data[at:]
            case _engine.VALUE_TEXT:
                return str(payload, "utf-8")
            case _engine.VALUE_MSGPACK:
                return packing.unpack(data[at:])
            case _engine.VALUE_ARRAY if envelope.shape:
                return array_in(payload, envelope.shape).copy("K")
            case _engine.VALUE_ARROW if data.startswith(records.MAGIC, at):
                return records.records_in(payload).copy("K")
            case _engine.VALUE_ARROW:
                return table_in(payload)
            case _engine.VALUE_PICKLE:
                if self.secrets and not pickles.is_sealed(self.secrets, name, data[:at], payload):
                    raise Refused("the pickle is not signed with any of this cache's keys")
                if not self.secrets and not self.is_private():
                    raise Refused(f"the value is a pickle, and other users can write to this instance: {REMEDY}")
                return pickle.loads(payload)
        return _engine.plain_value(data)
