"""How arrays and frames give their memory to `objects.py`. pandas consists of numpy and Arrow arrays.

Stored pickles name this module and its `load_` functions, so they must keep their names and parameters.
"""

from collections.abc import Callable
from importlib.util import find_spec
from pickle import PickleBuffer
from typing import Any, Final

from ..._engine import is_interrupt
from ...errors import DataError

_SLACK_BYTES: Final = 4096
Reduced = tuple[Callable[..., Any], tuple[Any, ...]] | None
"""None leaves the object to its own pickle."""


def load_array(buffer: Any, dtype: Any, shape: tuple[int, ...], order: Any) -> Any:
    import numpy

    return numpy.frombuffer(buffer, dtype).reshape(shape, order=order)


def load_polars_series(array: Any, name: str) -> Any:
    import polars

    return polars.Series(name, array)


def load_polars_frame(columns: list[Any]) -> Any:
    import polars

    return polars.DataFrame({column.name: column for column in columns})


def _array(array: Any) -> Reduced:
    """numpy's own pickle copies datetimes and arrays with gaps."""
    if array.dtype.hasobject or array.dtype.kind not in "biufcmMSUV" or not array.nbytes:
        return None
    order = "F" if array.flags.fnc else "C"
    return load_array, (PickleBuffer(array.ravel(order).view("u1")), array.dtype, array.shape, order)


def _arrow_buffer(buffer: Any) -> Reduced:
    import pyarrow

    return (pyarrow.py_buffer, (PickleBuffer(buffer),)) if buffer.size else None


def _polars_series(series: Any) -> Reduced:
    """Through Arrow, because polars' own pickle is a copy."""
    if find_spec("pyarrow") is None:
        raise DataError("views of polars frames need pyarrow: pip install pyarrow")
    import polars
    import pyarrow

    if series.dtype == polars.Object or series.is_empty():
        return None
    try:
        array = series.rechunk().to_arrow(compat_level=polars.CompatLevel.newest())
        if array.get_total_buffer_size() > array.nbytes + _SLACK_BYTES:
            # The pickle of a slice would have all of its source.
            array = pyarrow.concat_arrays([array])
        is_same = load_polars_series(array, series.name).dtype == series.dtype
    except (Exception, polars.exceptions.PanicException) as error:
        if isinstance(error, Exception) and is_interrupt(error):
            raise
        return None
    return (load_polars_series, (array, series.name)) if is_same else None


def _polars_frame(frame: Any) -> Reduced:
    return (load_polars_frame, (frame.get_columns(),)) if frame.width else None


BY_TYPE: Final[dict[tuple[str, str], Callable[[Any], Reduced]]] = {
    ("numpy", "ndarray"): _array,
    ("pyarrow", "Buffer"): _arrow_buffer,
    ("polars", "Series"): _polars_series,
    ("polars", "DataFrame"): _polars_frame,
}
"""By module and name: a program that has such a value has imported its package."""
