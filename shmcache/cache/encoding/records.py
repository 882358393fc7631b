"""numpy arrays that an envelope cannot describe: structured and void dtypes, and very many dimensions.

    | 4e 50 59 80 | length (4) | msgpack: dtype, Fortran order, shape | zeros up to 16 | the array's bytes

The envelope's type is that of Arrow tables, whose payload also describes itself. Arrow reads the first four
bytes as a negative length, so such an array is a miss for earlier releases, never a wrong value.
"""

import struct
from typing import Any, Final

import msgpack

from . import packing

MAGIC: Final = b"NPY\x80"
_HEAD: Final = struct.Struct("<4sI")
_ALIGNMENT: Final = 16


def _description(dtype: Any) -> Any:
    """Text for a scalar, a list for a subarray, a dict for a structure. Raises Unpackable."""
    import numpy

    if dtype.metadata is not None or dtype.hasobject or not dtype.itemsize:
        raise packing.Unpackable(dtype)
    if dtype.subdtype is not None:
        return [_description(dtype.subdtype[0]), dtype.subdtype[1]]
    if dtype.names is None:
        is_opaque = dtype.type is numpy.void or (dtype.type.__module__ == "ml_dtypes" and dtype.isnative)
        if not is_opaque and not packing.is_plain_dtype(dtype):
            raise packing.Unpackable(dtype)
        return packing.dtype_text(dtype)
    fields = [dtype.fields[name] for name in dtype.names]
    titles = [field[2] if len(field) > 2 else None for field in fields]
    is_usual = dtype.type in (numpy.void, numpy.record)
    if not is_usual or not all(title is None or type(title) is str for title in titles):
        raise packing.Unpackable(dtype)
    return {
        "names": dtype.names,
        "formats": [_description(field[0]) for field in fields],
        "offsets": [field[1] for field in fields],
        "titles": titles,
        "itemsize": dtype.itemsize,
        "aligned": dtype.isalignedstruct,
        "record": dtype.type is numpy.record,
    }


def _dtype(description: Any) -> Any:
    import numpy

    if isinstance(description, str):
        return packing.dtype_of(description)
    if isinstance(description, list):
        return numpy.dtype((_dtype(description[0]), tuple(description[1])))
    is_record = description.pop("record")
    dtype = numpy.dtype(description | {"formats": list(map(_dtype, description["formats"]))})
    return numpy.dtype((numpy.record, dtype)) if is_record else dtype


def records_parts(array: Any) -> list[Any]:
    """Raises Unpackable."""
    is_fortran = array.flags.fnc
    try:
        fields = msgpack.packb([_description(array.dtype), is_fortran, array.shape])
    except packing.Unpackable, UnicodeEncodeError:
        raise packing.Unpackable(array) from None
    head = _HEAD.pack(MAGIC, len(fields)) + fields
    flat = array.ravel("F" if is_fortran else "C").view("u1")
    return [head, bytes(-len(head) % _ALIGNMENT), flat]


def records_in(payload: memoryview) -> Any:
    """An ndarray that uses this buffer. `frombuffer` refuses dtypes with pointers."""
    import numpy

    end = _HEAD.size + _HEAD.unpack_from(payload)[1]
    description, is_fortran, shape = msgpack.unpackb(payload[_HEAD.size : end])
    flat = numpy.frombuffer(payload[end + -end % _ALIGNMENT :], _dtype(description))
    return flat.reshape(shape, order="F" if is_fortran else "C")
