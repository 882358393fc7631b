"""How arrays and frames give their memory to `objects.py`. pandas consists of numpy and Arrow arrays.

Stored pickles name this module and its `load_` functions, so they must keep their names and parameters.
"""

import copyreg
import sys
from collections.abc import Callable
from importlib.util import find_spec
from operator import getitem
from pickle import PickleBuffer, Pickler
from typing import Any, Final

from ..._engine import is_interrupt
from ...errors import DataError

Reduced = tuple[Callable[..., Any], tuple[Any, ...]] | None
"""None leaves the object to its own pickle."""


def load_array(buffer: Any, dtype: Any, shape: tuple[int, ...], order: Any) -> Any:
    import numpy

    return numpy.frombuffer(buffer, dtype).reshape(shape, order=order)


def load_polars_series(array: Any, name: str, is_descending: bool | None = None) -> Any:
    import polars

    series = polars.Series(name, array)
    return series if is_descending is None else series.set_sorted(descending=is_descending)


def load_polars_frame(columns: list[Any]) -> Any:
    import polars

    return polars.DataFrame({column.name: column for column in columns})


def _array(array: Any) -> Reduced:
    """numpy's own pickle copies datetimes and arrays with gaps."""
    if array.dtype.hasobject or array.dtype.kind not in "biufcmMSUV" or not array.itemsize:
        return None
    if not array.size:
        return type(array), (array.shape, array.dtype)
    order = "F" if array.flags.fnc else "C"
    # Pickle would mark a read-only buffer as such for every reader.
    flat = array.ravel(order) if array.flags.writeable else array.flatten(order)
    return load_array, (PickleBuffer(flat.view("u1")), array.dtype, array.shape, order)


def _plain_array(array: Any) -> Any:
    """A read-only array that owns its memory is no view: the program has frozen it, and it stays so."""
    is_borrowed = not array.flags.writeable and not array.flags.owndata
    return (array.copy("K") if is_borrowed else array).__reduce_ex__(5)


class GenericsPickler(Pickler):
    """It also finds a generic Pydantic model such as `Page[Item]`, which no module has under its name."""

    def reducer_override(self, value: Any) -> Any:
        generic = vars(value).get("__pydantic_generic_metadata__") if isinstance(value, type) else None
        return (
            (getitem, (generic["origin"], generic["args"]))
            if generic and generic["origin"]
            else NotImplemented
        )


def dump_plain(value: object, file: Any, kind: type[Pickler] = Pickler) -> None:
    """As `pickle.dump`, but the arrays of a read-only view are writable when they are loaded."""
    pickler = kind(file, 5)
    if array_type := getattr(sys.modules.get("numpy"), "ndarray", None):
        pickler.dispatch_table = {array_type: _plain_array, **copyreg.dispatch_table}
    pickler.dump(value)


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
        level = polars.CompatLevel.newest()
        is_flat = series.dtype.is_numeric() or series.dtype.is_temporal()
        array = series.rechunk().to_arrow(compat_level=level) if is_flat else None
        if array is None or array.offset:
            # A slice or filter keeps the buffers of its source. Arrow's older layouts can be trimmed.
            trimmed = pyarrow.concat_arrays([series.to_arrow(compat_level=polars.CompatLevel.oldest())])
            array = polars.Series(trimmed).to_arrow(compat_level=level)
        is_same = load_polars_series(array, series.name).dtype == series.dtype
    except (Exception, polars.exceptions.PanicException) as error:
        if isinstance(error, Exception) and is_interrupt(error):
            raise
        return None
    order = False if series.flags["SORTED_ASC"] else series.flags["SORTED_DESC"] or None
    return (load_polars_series, (array, series.name, order)) if is_same else None


def _polars_frame(frame: Any) -> Reduced:
    return (load_polars_frame, (frame.get_columns(),)) if frame.width else None


BY_TYPE: Final[dict[tuple[str, str], Callable[[Any], Reduced]]] = {
    ("numpy", "ndarray"): _array,
    ("pyarrow", "Buffer"): _arrow_buffer,
    ("polars", "Series"): _polars_series,
    ("polars", "DataFrame"): _polars_frame,
}
"""By module and name: a program that has such a value has imported its package."""
