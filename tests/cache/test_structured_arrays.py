"""Arrays without Python objects need no pickle and can be viewed, whatever their dtype."""

import numpy as np
import pyarrow as pa
import pytest

from shmcache.cache.encoding.records import records_parts
from shmcache.errors import DataError

POINT = np.dtype([("x", "<f4"), ("id", ">i8"), ("name", "U3")])
DTYPES = [
    POINT,
    np.dtype([("a", "u1"), ("b", "f8")], align=True),
    np.dtype([("at", "M8[ns]"), ("inner", POINT, (2,)), ("grid", "i2", (2, 3)), ("raw", "V3")]),
    np.dtype({"names": ["b", "a"], "formats": ["u2", "u4"], "offsets": [2, 0], "itemsize": 9}),
    np.dtype([(("a title", "größe"), "f4")]),
    np.dtype([(f"column_{number}", "u1") for number in range(300)]),
    np.dtype((np.record, POINT)),
    np.dtype("V5"),
]


def filled(dtype, *shape):
    return np.frombuffer(bytes(range(1, 8)) * (dtype.itemsize * int(np.prod(shape))), dtype)[
        : int(np.prod(shape))
    ].reshape(shape)


def fields_of(array):
    """The bytes without padding, which numpy does not copy."""
    return [fields_of(array[name]) for name in array.dtype.names] if array.dtype.names else array.tobytes()


@pytest.mark.parametrize("dtype", DTYPES, ids=range(len(DTYPES)))
def test_get_and_view_return_an_equal_array(local, dtype):
    grid = filled(dtype, 4, 6)
    for array in (grid, np.asfortranarray(grid), grid[::2, 1::2], grid[:0], grid[0, :1].reshape(())):
        local.set("array", array)
        copy, view = local.get("array"), local.view("array")
        assert copy.flags.writeable and not view.flags.writeable
        for found in (copy, view):
            assert (repr(found.dtype), found.shape) == (repr(dtype), array.shape)
            assert fields_of(found) == fields_of(array)


def test_every_transport_views_it(cache):
    cache.set("array", array := filled(POINT, 3), tags=["tag"])
    assert fields_of(cache.view("array")) == fields_of(array)


def test_a_large_one_is_not_copied(local):
    local.set("array", filled(DTYPES[1], 10_000))
    first, second = local.view("array"), local.view("array")
    assert np.shares_memory(first, second) and first.flags.aligned


def test_more_dimensions_than_an_envelope_has(local):
    local.set("array", np.ones((1,) * 40))
    assert local.view("array").shape == (1,) * 40


@pytest.mark.needs_server
def test_objects_and_metadata_still_need_pickle(local):
    for dtype in ([("a", "i4"), ("b", "O")], [("a", np.dtype("i4", metadata={"unit": "m"}))]):
        with pytest.raises(DataError, match="needs pickle"):
            local.set("array", np.zeros(2, dtype))


def test_earlier_releases_cannot_take_it_for_a_table():
    with pytest.raises((pa.ArrowException, OSError)):
        pa.ipc.open_stream(b"".join(records_parts(filled(POINT, 3))))
