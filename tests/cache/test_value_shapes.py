"""Values with shared parts keep their shape and size, and whatever is stored can be read."""

import decimal
import io
import json
import pickle
import subprocess
import sys
import zoneinfo
from datetime import date, datetime
from pathlib import Path

import ml_dtypes
import msgpack
import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import shmcache
from shmcache import _engine
from shmcache.cache.backend import BackendCache
from shmcache.cache.encoding import packing
from shmcache.cache.encoding.values import Codec, Envelope, envelope_of
from shmcache.errors import DataError
from tests.cache.test_values import EVERYDAY, FIXTURE

CODECS = {"msgpack": Codec(()), "pickle": Codec((b"secret",))}
CONTAINERS = (list, dict, set, np.ndarray)


def shape_of(value):
    """A text that differs if contents differ, or if mutable parts are shared differently."""
    numbers, words, left = {}, [], [value]
    while left:
        item = left.pop()
        if isinstance(item, CONTAINERS):
            is_known = id(item) in numbers
            words.append(f"#{numbers.setdefault(id(item), len(numbers))}")
            if is_known:
                continue
        if type(item) in (list, tuple, dict):
            words.append(f"{type(item).__name__}{len(item)}")
            left += [*item, *item.values()] if type(item) is dict else item
        else:
            words.append(repr(item))
    return " ".join(words)


def rows():
    shared = {f"setting {number}": "x" * 50 for number in range(200)}
    return [{"id": number, "settings": shared} for number in range(500)]


def tree():
    root = {"children": []}
    root["children"] += [{"parent": root, "born": datetime(2026, 1, 1)} for _ in range(200)]
    return root


def nested(wrap, depth):
    value = []
    for _ in range(depth):
        value = wrap(value)
    return value


def cycle_through_a_tuple():
    value = ([],)
    value[0].append(value)
    return value


SHAPES = {
    "rows": rows,
    "tree": tree,
    "two": lambda: [[]] * 2,
    "sets": lambda: [{1}] * 2,
    "arrays": lambda: [np.arange(1000)] * 100,
    "in a shared tuple": lambda: [([1],)] * 2,
    "cycle through a tuple": cycle_through_a_tuple,
    "doubling": lambda: nested(lambda inner: [inner, inner], 16),
    "strings": lambda: ["x" * 10_000] * 100,
    "tuples": lambda: [tuple(range(1000))] * 100,
    "keys": lambda: [{(key, 1): number} for number, key in enumerate(["k" * 5000] * 100)],
}


@pytest.mark.parametrize("codec", CODECS.values(), ids=CODECS)
@pytest.mark.parametrize("build", SHAPES.values(), ids=SHAPES)
def test_shared_parts_stay_shared(codec, build):
    value = build()
    data = codec.encode(b"k", value)
    assert len(data) < 3 * len(pickle.dumps(value)) + 100
    assert shape_of(codec.decode(b"k", data)) == shape_of(value)


@pytest.mark.parametrize("codec", CODECS.values(), ids=CODECS)
@pytest.mark.parametrize("depth", [499, 500, 501, 511, 1023, 1024, 5000])
def test_deep_lists_are_read(codec, depth):
    value = nested(lambda inner: [inner], depth)
    assert shape_of(codec.decode(b"k", codec.encode(b"k", value))) == shape_of(value)


@settings(derandomize=True, database=None, deadline=None, max_examples=100)
@given(st.lists(st.tuples(st.sampled_from([list, dict, tuple]), st.lists(st.integers(0, 7), max_size=3))))
def test_random_graphs(plan):
    nodes = [[]]
    for kind, links in plan[:8]:
        nodes.append(tuple(nodes[link % len(nodes)] for link in links) if kind is tuple else kind())
    for node, (kind, links) in zip(nodes[1:], plan, strict=False):
        targets = [nodes[link % len(nodes)] for link in links]
        if kind is list:
            node.extend(targets)
        elif kind is dict:
            node.update(enumerate(targets))
    codec, value = CODECS["msgpack"], nodes[-1]
    assert shape_of(codec.decode(b"k", codec.encode(b"k", value))) == shape_of(value)


@pytest.mark.parametrize("codec", CODECS.values(), ids=CODECS)
def test_a_cycle_is_not_followed(codec, monkeypatch):
    calls, fields = [], packing._fields
    monkeypatch.setattr(packing, "_fields", lambda item: calls.append(item) or fields(item))
    value = [date.min]
    value.append(value)
    codec.encode(b"k", value)
    assert len(calls) <= 2


def test_shapes_are_kept_on_every_way(cache):
    cache.set("k", tree())
    assert shape_of(cache.get("k")) == shape_of(tree())
    assert shape_of(cache.get_or_compute("other", rows)) == shape_of(cache.get("other"))


def test_trees_keep_the_format_of_earlier_releases():
    label, pair = "a label that is long enough to be tracked", (1, 2)
    value = [{"label": label, "pair": pair, "own": []} for _ in range(100)]
    assert len(msgpack.unpackb(packing.pack(value, expands=False))) == 100
    assert envelope_of(CODECS["pickle"].encode(b"k", value))[0].kind == _engine.VALUE_MSGPACK


@pytest.mark.parametrize("size", [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536])
def test_values_are_packed_as_msgpack_packs_them(size):
    numbers = [sign * 2**bits + step for bits in range(64) for sign in (1, -1) for step in (0, 1)]
    others = [
        None,
        True,
        1.5,
        "\udc80ä",
        bytearray(b"a"),
        memoryview(b"b"),
        msgpack.ExtType(5, b"c"),
        2**64 - 1,
    ]
    value = ["x" * size, bytes(size), [0] * size, dict.fromkeys(range(size)), numbers, others]
    assert packing.pack(value, expands=False) == msgpack.packb(value, unicode_errors="surrogatepass")


def test_values_are_written_as_version_1_has_them():
    stored = [bytes.fromhex(text) for text in json.loads(FIXTURE.read_text())]
    pairs = [
        (value, data) for value, data in zip(EVERYDAY, stored, strict=False) if type(value) is not pa.Table
    ]
    assert [Codec(()).encode(b"k", value) for value, _ in pairs] == [data for _, data in pairs]


@pytest.mark.parametrize("value", [[date.min, 1], {1: date.min, 2: 2}], ids=["list", "dict"])
def test_a_container_that_changes_meanwhile(value):
    with pytest.raises(RuntimeError, match="changed"):
        _engine.pack_value(value, lambda _: value.clear() or b"\xc0", None, False)


def test_the_graph_format_is_fixed():
    value = packing.unpack(bytes.fromhex("c1 93 9301 9101 9101 9302 a161 9100 9201 9100"))
    assert value[0] is value[1] and value[0]["a"] is value


def test_a_graph_with_bottomless_tuples_is_refused():
    chain = [[4], *([4, [number]] for number in range(2000)), [3, [2000]], [1, [2001]]]
    with pytest.raises(ValueError, match="too deeply"):
        packing.unpack(b"\xc1" + msgpack.packb(chain))


def test_a_graph_names_the_part_that_needs_pickle():
    with pytest.raises(DataError, match=r"value\[2\] is a range"):
        CODECS["msgpack"].encode(b"k", [*[[]] * 2, range(3)])


DATE = pa.array([1600000000123, None], pa.date64())
COLUMNS = {
    "date64": DATE,
    "time32": pa.array([100_000], pa.int32()).view(pa.time32("s")),
    "time64": pa.array([-1]).view(pa.time64("us")),
    "decimal": pa.array([decimal.Decimal(12345)]).view(pa.decimal128(2)),
    "list": pa.ListArray.from_arrays([0, 2], DATE),
    "large list": pa.LargeListArray.from_arrays([0, 2], DATE),
    "fixed list": pa.FixedSizeListArray.from_arrays(DATE, 2),
    "struct": pa.StructArray.from_arrays([DATE, pa.array(["a", "b"])], ["day", "name"]),
    "map": pa.MapArray.from_arrays([0, 2], pa.array(["a", "b"]), DATE),
    "dictionary": pa.DictionaryArray.from_arrays([0, 0], DATE),
}


@pytest.mark.parametrize("column", COLUMNS.values(), ids=COLUMNS)
def test_tables_that_fail_full_validation_are_read(local, column):
    local["k"] = table = pa.table({"column": column})
    assert local["k"].equals(table) and local.view("k").equals(table)


def test_a_table_that_cannot_be_checked_needs_pickle():
    table = pa.table({"text": pa.array([b"\xff"]).view(pa.string())})
    with pytest.raises(DataError, match="needs pickle"):
        CODECS["msgpack"].encode(b"k", table)
    assert CODECS["pickle"].decode(b"k", CODECS["pickle"].encode(b"k", table)).equals(table)


def test_bad_indices_next_to_an_unusual_date_are_still_refused(local, client, prefix):
    column = pa.DictionaryArray.from_arrays([0, 99], DATE, safe=False)
    table, sink = pa.table({"day": DATE, "bad": column}), io.BytesIO()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)
    client.set(prefix + "k", _engine.write_envelope(*Envelope(_engine.VALUE_ARROW)) + sink.getvalue())
    assert (local.get("k"), local.stats()["refused"]) == (None, 1)


def test_all_ml_dtypes_are_read():
    kinds = [one for one in vars(ml_dtypes).values() if isinstance(one, type) and issubclass(one, np.generic)]
    codec = CODECS["pickle"]
    assert len(kinds) > 10
    for array in (np.ones((2, 3), kind) for kind in kinds):
        for value in (array, array.T, [array], array[0, 0]):
            assert repr(codec.decode(b"k", codec.encode(b"k", value))) == repr(value)


@pytest.mark.slow
@pytest.mark.needs_server
def test_a_reader_imports_ml_dtypes_by_itself(local, instance, prefix):
    local["k"] = np.ones(3, ml_dtypes.float8_e5m2)
    program = f"import shmcache; print(shmcache.Cache({instance.url!r}).view({prefix + 'k'!r}).dtype)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "float8_e5m2\n"


class RowError(Exception):
    """Pickle calls `RowError(message)` to load it."""

    def __init__(self, table, row):
        super().__init__(f"{table} has no row {row}")


def test_a_pickle_that_cannot_be_loaded_is_refused(instance, prefix):
    with shmcache.Cache(instance.url, prefix=prefix, pickle="secret") as cache:
        cache.set("k", [range(3)])
        with pytest.raises(DataError, match="cannot load it again"):
            cache.set("k", [RowError("users", 7)])
        assert cache.get_or_compute("other", lambda: RowError("users", 7)) and cache.stats()["dropped"] == 1
    with BackendCache(instance.url, prefix=prefix, pickle="secret") as backend:
        assert (backend.store({"k": RowError("users", 7)}, None), backend.get("k")) == (set(), None)


def test_a_time_zone_from_a_file_is_refused():
    path = next(path for folder in zoneinfo.TZPATH if (path := Path(folder, "UTC")).exists())
    zone = zoneinfo.ZoneInfo.from_file(io.BytesIO(path.read_bytes()), key="Our/Office")
    with pytest.raises(DataError):
        CODECS["msgpack"].encode(b"k", datetime(2026, 1, 1, tzinfo=zone))
