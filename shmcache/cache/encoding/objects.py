"""Pickles whose arrays can be used in place (docs/internals/values.md).

    | ff 56 57 01 | CRC-32C of the rest (4) | count (8) | each length (8) | pickle | buffer | buffer ...

The pickle and each buffer are padded to 64 bytes. A large entry ends at a page's end, so that aligns them.
The first byte is no pickle opcode, so earlier releases miss such a value.
"""

import copy
import io
import pickle
import struct
import sys
from typing import Any, Final

from ..._engine import checksum_buffers, is_interrupt, join_buffers
from ...errors import DataError
from ...limits import VIEW_BUFFERS_MAX
from . import pickles, reducers

MAGIC: Final = b"\xffVW\x01"
_HEAD: Final = struct.Struct("<4sIQ")
_CHECKED_FROM: Final = 8
_ALIGNMENT: Final = 64


class _Pickler(pickle.Pickler):
    """Only the buffers of `reducers` go out of band. Other types might write to theirs."""

    def __init__(self, file: io.BytesIO, buffers: list[memoryview]) -> None:
        offered: dict[int, pickle.PickleBuffer] = {}

        def is_in_band(buffer: pickle.PickleBuffer) -> bool:
            if id(buffer) not in offered or len(buffers) == VIEW_BUFFERS_MAX:
                return True
            buffers.append(buffer.raw())
            return False

        super().__init__(file, 5, buffer_callback=is_in_band)
        self._offered = offered
        self._reducers = {
            getattr(sys.modules.get(module), name, None): reducer
            for (module, name), reducer in reducers.BY_TYPE.items()
        }

    def reducer_override(self, item: object) -> Any:
        if (reducer := self._reducers.get(type(item))) is None or (reduced := reducer(item)) is None:
            return NotImplemented
        self._offered |= {id(one): one for one in reduced[1] if type(one) is pickle.PickleBuffer}
        return reduced


def _sections(value: object) -> list[memoryview]:
    file, buffers = io.BytesIO(), list[memoryview]()
    _Pickler(file, buffers).dump(value)
    return [memoryview(file.getvalue()), *(buffer.toreadonly() for buffer in buffers)]


def _load(sections: list[Any]) -> Any:
    return pickle.loads(sections[0], buffers=sections[1:])


def dump(value: object) -> list[Any]:
    """The parts of the payload. Raises what pickle raises, also if it cannot load the value again."""
    sections = _sections(value)
    try:
        _load(sections)
    except Exception as error:
        if is_interrupt(error):
            raise
        # A class needs writable arrays to restore its state.
        sections = [memoryview(join_buffers(pickles.dump(value)))]
        try:
            _load(sections)
        except Exception as again:
            if is_interrupt(again):
                raise
            raise pickle.UnpicklingError(again) from again
    parts: list[Any] = [struct.pack(f"<{1 + len(sections)}Q", len(sections), *map(len, sections))]
    for section in sections:
        parts += section, bytes(-len(section) % _ALIGNMENT)
    return [MAGIC + checksum_buffers(parts).to_bytes(4, "little"), *parts]


def check(payload: memoryview) -> None:
    """Raises ValueError."""
    if checksum_buffers([payload[_CHECKED_FROM:].toreadonly()]) != _HEAD.unpack_from(payload)[1]:
        raise ValueError("the value's checksum is wrong")


def load(payload: memoryview, *, copies: bool) -> Any:
    """For a trusted payload. Unless it `copies` them, the value's arrays use the payload's memory."""
    magic, _, count = _HEAD.unpack_from(payload)
    if magic != MAGIC:
        raise ValueError("the value has an unknown format")
    at, sections = _HEAD.size + 8 * count, list[Any]()
    for length in struct.unpack_from(f"<{count}Q", payload, _HEAD.size):
        sections.append(payload[at : at + length])
        at += length + -length % _ALIGNMENT
    if at != len(payload):
        raise ValueError("the lengths of the value's buffers do not add up")
    if copies and count > 1:
        import numpy

        sections[1:] = [numpy.frombuffer(section, "u1").copy() for section in sections[1:]]
    return _load(sections)


def private_copy(value: Any) -> Any:
    """A writable copy that shares nothing with the value. Raises DataError."""
    if type(value) is memoryview:
        return bytes(value)
    try:
        return _load(list(map(bytearray, _sections(value))))
    except Exception as error:
        if is_interrupt(error):
            raise
    try:
        # A load may return what pickle cannot name, such as an object of a local class.
        return copy.deepcopy(value)
    except Exception as error:
        if is_interrupt(error):
            raise
        raise DataError(
            f'view="private" cannot copy a {type(value).__qualname__}: {type(error).__name__}'
        ) from error


def read_only(value: Any) -> Any:
    """What a view of the value would be, in the value's own memory; the value itself if it has none."""
    try:
        return _load(sections) if len(sections := _sections(value)) > 1 else value
    except Exception as error:
        if is_interrupt(error):
            raise
        return value
