"""Python values as stored bytes, and back. Text and integers are plain; all else has an envelope (`envelope.rs`)."""

import contextlib
import math
import pickle
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from ... import _engine
from ...errors import DataError
from ...limits import VIEW_VERIFIED_KEYS_MAX
from ..fingerprints.doubles import is_mock
from . import objects, packing, pickles, records
from .pickle_keys import REMEDY
from .tables import table_bytes, table_in

Generations = Sequence[tuple[bytes, bytes]]
"""Keys of tags, each with its generation."""
Shape = tuple[str, bool, Sequence[int]]
"""Of an array: its dtype, whether it is in Fortran order, its dimensions."""

_EVERYDAY: Final = frozenset({str, bytes, int, float, bool, type(None), dict, list, tuple})
_PACKED_NONE: Final = b"\xc0"


class Envelope(NamedTuple):
    kind: int = 0
    """0 for a plain value, which has none."""
    fresh_until_ms: int = 0
    tags: Generations = ()
    shape: Shape | None = None
    seal: bytes | None = None
    fingerprint: bytes | None = None
    """Identifies the code and arguments that computed the value."""


class Refused(Exception):
    """A pickle that may come from somebody else."""


class NotViewable(Exception):
    """The value has to be copied."""


def envelope_of(data: bytes | memoryview) -> tuple[Envelope, int]:
    """A stored value's envelope, and where its payload begins."""
    found = _engine.read_envelope(data if type(data) is bytes else bytes(data[: _engine.MAX_ENVELOPE_BYTES]))
    return (Envelope(), 0) if found is None else (tuple.__new__(Envelope, found[0]), found[1])


def has_buffers(data: bytes | memoryview, envelope: Envelope, at: int) -> bool:
    """Whether the value is an object that was stored with `view=True`."""
    return envelope.kind == _engine.VALUE_PICKLE and data[at : at + len(objects.MAGIC)] == objects.MAGIC


def array_in(payload: Any, shape: Shape) -> Any:
    """An ndarray that uses this buffer."""
    dtype, is_fortran, dimensions = shape
    return packing.flat_array(payload, dtype).reshape(dimensions, order="F" if is_fortran else "C")


def _buffers(value: Any, is_view: bool) -> tuple[int, list[Any], Shape | None] | None:
    """Its type in the envelope, its buffers, and its shape. None for a value that is packed. Raises Unpackable."""
    kind = type(value)
    if kind in (bytes, bytearray, memoryview):
        return _engine.VALUE_BYTES, [bytes(value)], None
    if kind is str:
        with contextlib.suppress(UnicodeEncodeError):
            return _engine.VALUE_TEXT, [value.encode()], None
    # A program that has such a value has imported its package.
    numpy, pyarrow = sys.modules.get("numpy"), sys.modules.get("pyarrow")
    if numpy and kind is numpy.ndarray:
        if not packing.is_plain_dtype(value.dtype) or value.ndim > _engine.MAX_DIMENSIONS:
            return _engine.VALUE_ARROW, records.records_parts(value), None
        is_fortran = value.flags.fnc
        flat = value.ravel("F" if is_fortran else "C").view(numpy.uint8)
        return _engine.VALUE_ARRAY, [flat], (packing.dtype_text(value.dtype), is_fortran, value.shape)
    if pyarrow and kind is pyarrow.Table:
        return _engine.VALUE_ARROW, [table_bytes(value)], None
    if is_view and value is not None:
        raise packing.Unpackable(value)
    return None


def _read_array(file: _engine.ValueFile, size: int, shape: Shape) -> Any:
    import numpy

    text, is_fortran, dimensions = shape
    dtype = packing.flat_array(b"", text).dtype
    if math.prod(dimensions) * dtype.itemsize != size:
        raise ValueError("the array's shape does not match its size")
    array = numpy.empty(dimensions, dtype, "F" if is_fortran else "C")
    file.readinto(array.ravel("K").view("u1"))
    return array


def _decoded(kind: int, data: bytes, at: int) -> Any:
    """Of a payload that is neither a pickle nor a plain array."""
    match kind:
        case _engine.VALUE_BYTES:
            return data[at:]
        case _engine.VALUE_TEXT:
            return str(memoryview(data)[at:], "utf-8")
        case _engine.VALUE_MSGPACK:
            return packing.unpack(data, at)
        case _engine.VALUE_ARROW if data.startswith(records.MAGIC, at):
            return records.records_in(memoryview(data)[at:]).copy("K")
        case _engine.VALUE_ARROW:
            return table_in(memoryview(data)[at:])
    return _engine.plain_value(data)


def _refusal(value: object, error: Exception) -> DataError:
    """For an error of `pickle.dumps`, whose text may show the value."""
    text = f"cannot store a {type(value).__qualname__}: pickling raised {type(error).__name__}"
    if isinstance(error, pickle.UnpicklingError):
        return pickles.Unreadable(f"{text}. Pickle cannot load it again")
    if isinstance(error, pickle.PicklingError):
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
    _verified: dict[bytes, tuple[int, int, bytes]] = field(default_factory=dict, init=False, repr=False, compare=False)
    """By key: the version in shared memory whose signature or checksum was right."""
    signer: _engine.Signer = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "signer", _engine.Signer(self.secrets, pickles.long_hmac))

    def encode(
        self, name: bytes, value: object, fresh_until_ms: int = 0, tags: Generations = (), fingerprint: bytes | None = None,
        is_view: bool = False,
    ) -> bytes:
        """Raises DataError."""
        try:
            if not self.checks_pickles and type(value) is bytearray and (self.secrets or self.is_private()):
                # The frameworks' own backends pickle every value.
                raise packing.Unpackable(value)
            if (not is_view and type(value) in _EVERYDAY) or (buffers := _buffers(value, is_view)) is None:
                return packing.stored(value, fresh_until_ms, tags, fingerprint)
            kind, payload, shape = buffers
        except packing.NotATree:
            (kind, payload), shape = self._graph(value), None
        except packing.Unpackable as error:
            kind, payload, shape = _engine.VALUE_PICKLE, self._pickled(value, error.item, is_view), None
        seal = pickles.BLANK_SEAL if kind == _engine.VALUE_PICKLE and self.secrets else None
        head = _engine.write_envelope(kind, fresh_until_ms, tags, shape, seal, fingerprint)
        if seal:
            seal = self.signer.seal(name, head, payload[0] if len(payload) == 1 else payload)
            head = _engine.write_envelope(kind, fresh_until_ms, tags, shape, seal, fingerprint)
        if len(payload) == 1 and len(payload[0]) < _engine.HUGE_BUFFER_BYTES:
            return b"".join((head, payload[0]))
        return _engine.join_buffers([head, *payload])

    def _graph(self, value: object) -> tuple[int, list[Any]]:
        """A pickle where that is allowed, because it is faster."""
        try:
            return _engine.VALUE_PICKLE, self._pickled(value, value)
        except DataError:
            if self.awaits_attachment and not self.secrets:
                raise
        try:
            return _engine.VALUE_MSGPACK, [packing.pack_graph(value)]
        except packing.Unpackable as error:
            return _engine.VALUE_PICKLE, self._pickled(value, error.item)

    def _pickled(self, value: object, item: object, is_view: bool = False) -> list[Any]:
        if not self.secrets and not self.is_private():
            raise (pickles.Unreadable if is_mock(item) else DataError)(
                f"{packing.place_of(item, value)} is a {type(item).__qualname__}, which needs pickle{' for a view' * is_view}, and "
                f"other users can write to this instance: {REMEDY}; or pass Cache(pickle=[key])"
            ) from None
        try:
            payload = objects.dump(value) if is_view else pickles.dump(value)
        except Exception as error:
            if _engine.is_interrupt(error) or isinstance(error, DataError):
                raise
            raise _refusal(value, error) from error
        if self.checks_pickles and not is_view:
            pickles.check_readable(payload, type(value), type(item))
        return payload

    def decode(self, name: bytes, data: bytes, file: _engine.ValueFile | None = None) -> Any:
        """Raises Refused, or any Exception for a payload that is corrupt or whose class is gone.

        With the `file` of a large value, `data` is only its start.
        """
        envelope, at = envelope_of(data)
        if file is not None:
            return self._decode_file(name, data[:at], envelope, file)
        if envelope.kind == _engine.VALUE_PICKLE:
            payload = memoryview(data)[at:]
            self._authenticate(name, data[:at], payload)
            return self._copied_object(payload) if payload[0] == objects.MAGIC[0] else pickle.loads(payload)
        if envelope.kind == _engine.VALUE_ARRAY and envelope.shape:
            return array_in(memoryview(data)[at:], envelope.shape).copy("K")
        return _decoded(envelope.kind, data, at)

    def _decode_file(self, name: bytes, head: bytes, envelope: Envelope, file: _engine.ValueFile) -> Any:
        if envelope.kind == _engine.VALUE_PICKLE:
            self._authenticate(name, head, file)
            file.seek(len(head))
            is_object = file.read(len(objects.MAGIC)) == objects.MAGIC
            file.seek(len(head))
            return self._copied_object(memoryview(file.read())) if is_object else pickle.load(file)
        file.seek(len(head))
        if envelope.kind == _engine.VALUE_ARRAY and envelope.shape:
            return _read_array(file, len(file) - len(head), envelope.shape)
        return _decoded(envelope.kind, file.read(), 0)

    def _authenticate(self, name: bytes, head: bytes, payload: memoryview | _engine.ValueFile) -> None:
        if self.secrets and not self.signer.is_sealed(name, head, payload):
            raise Refused("the pickle is not signed with any of this cache's keys")
        if not self.secrets and not self.is_private():
            raise Refused(f"the value is a pickle, and other users can write to this instance: {REMEDY}")

    def _copied_object(self, payload: memoryview) -> Any:
        if not self.secrets:
            objects.check(payload)
        return objects.load(payload, copies=True)

    def view(self, name: bytes, data: bytes | memoryview, stamp: int) -> Any:
        """As `Cache.view`. A memoryview is from shared memory. Raises NotViewable, or as `decode`."""
        envelope, at = envelope_of(data)
        payload = memoryview(data)[at:]
        if has_buffers(data, envelope, at):
            head = bytes(data[:at])
            # Over the network, the same stamp does not prove the same bytes.
            version, is_local = (stamp, len(data), head), isinstance(data, memoryview)
            if not is_local or self._verified.get(name) != version or not (self.secrets or self.is_private()):
                self._authenticate(name, head, payload)
                if not self.secrets:
                    objects.check(payload)
                if len(self._verified) >= VIEW_VERIFIED_KEYS_MAX:
                    self._verified.clear()
                if is_local:
                    self._verified[name] = version
            return objects.load(payload, copies=False)
        if envelope.kind in (_engine.VALUE_MSGPACK, _engine.VALUE_PICKLE):
            if bytes(payload[:2]) == _PACKED_NONE:
                return None
            raise NotViewable
        if envelope.kind == _engine.VALUE_ARRAY and envelope.shape:
            return array_in(payload, envelope.shape)
        return table_in(payload) if envelope.kind == _engine.VALUE_ARROW else payload

    def decode_in_place(self, name: bytes, data: bytes | memoryview, stamp: int) -> Any:
        """As `decode`, but arrays are those of `view`."""
        try:
            if type(value := self.view(name, data, stamp)) is not memoryview:
                return value
        except NotViewable:
            pass
        return self.decode(name, bytes(data))
