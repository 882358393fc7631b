"""`pyarrow.Table` values in Arrow's IPC stream format. Structured arrays share their envelope type."""

from types import SimpleNamespace
from typing import Any

from ..._engine import is_interrupt, join_buffers
from .packing import Unpackable
from .records import MAGIC, records_in


def _storage_type(kind: Any) -> Any:
    """A type with the same memory layout in which every date, time and decimal is valid."""
    import pyarrow
    from pyarrow import types

    def field(inner: Any) -> Any:
        return pyarrow.field(inner.name, _storage_type(inner.type))

    if isinstance(kind, pyarrow.BaseExtensionType):
        return _storage_type(kind.storage_type)
    if types.is_date64(kind) or types.is_time(kind) or types.is_decimal(kind):
        return pyarrow.binary(kind.byte_width)
    if types.is_struct(kind):
        return pyarrow.struct(list(map(field, kind)))
    if types.is_map(kind):
        return pyarrow.map_(_storage_type(kind.key_type), _storage_type(kind.item_type))
    if types.is_list(kind):
        return pyarrow.list_(field(kind.value_field))
    if types.is_large_list(kind):
        return pyarrow.large_list(field(kind.value_field))
    if types.is_fixed_size_list(kind):
        return pyarrow.list_(field(kind.value_field), kind.list_size)
    if types.is_dictionary(kind):
        return pyarrow.dictionary(kind.index_type, _storage_type(kind.value_type))
    return kind


def table_in(payload: Any) -> Any:
    """A table or structured array that uses this buffer. Offsets are checked: Arrow itself trusts them."""
    if (view := memoryview(payload))[: len(MAGIC)].tobytes() == MAGIC:
        return records_in(view)
    import pyarrow

    table = pyarrow.ipc.open_stream(pyarrow.py_buffer(payload)).read_all()
    try:
        table.validate(full=True)
    except pyarrow.ArrowInvalid:
        # Full validation also rejects harmless data, such as a date64 with a time of day.
        table.validate()
        for column in table.columns:
            for chunk in column.chunks:
                chunk.view(_storage_type(chunk.type)).validate(full=True)
    return table


def _stream_of(table: Any) -> bytes:
    import pyarrow

    parts: list[Any] = []
    with pyarrow.ipc.new_stream(SimpleNamespace(write=parts.append, closed=False), table.schema) as writer:
        writer.write_table(table)
    return join_buffers([memoryview(part).cast("B") for part in parts if len(part)])


def table_bytes(table: Any) -> Any:
    """A buffer that `table_in` accepts. Raises Unpackable."""
    import pyarrow

    try:
        payload = _stream_of(table)
        table_in(payload)
    except (pyarrow.ArrowException, OSError) as error:
        if is_interrupt(error):
            raise
        raise Unpackable(table) from error
    return payload
