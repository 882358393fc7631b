"""Large values take other paths: they are read as files, and sent without a further copy."""

import random

import msgpack
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import shmcache
from shmcache._engine import HUGE_BUFFER_BYTES
from shmcache.cache.encoding import packing
from shmcache.protocol.wire.codec import encode_commands
from tests.support.tiers import scaled

KEYS = [b"the newer secret of these tests", b"the older secret of these tests"]
on_load = []


class Trigger:
    def __reduce__(self):
        return fire, ()


def fire():
    while on_load:
        on_load.pop()()


@pytest.mark.slow_after_first
def test_each_type_comes_back_equal_and_writable(make):
    writer, cache = make(pickle=KEYS[1:]), make(pickle=KEYS)
    matrix = np.arange(300_000).reshape(500, -1)
    arrays = [matrix, matrix.T, matrix[::2], matrix.astype("datetime64[s]"), matrix.view("i4,i4")]
    for array in arrays:
        writer.set_many({"k": array, "nested": ["a", array, b"b" * 70_000]}, tags=["t"])
        for found in cache.get("k"), cache.get("nested")[1]:
            assert found.dtype == array.dtype and np.array_equal(found, array) and found.flags.writeable
    for value in pd.DataFrame(matrix), pd.DataFrame(matrix.T, copy=False), pa.table({"n": matrix.ravel()}):
        writer.set("k", value)
        assert cache.get("k").equals(value)
    for value in b"\xff" * 70_000, "é" * 70_000, [range(n) for n in range(20_000)]:
        writer.set("k", value)
        assert cache.get("k") == value
    assert make(pickle=KEYS[:1]).get("k") is None
    cache.delete_tag("t")
    assert cache.get("nested") is None


@pytest.mark.slow_after_first
def test_payloads_of_each_padding_are_sent(cache):
    data = random.Random(0).randbytes(HUGE_BUFFER_BYTES + 8)
    for cut in range(8):
        cache.set("huge", data[cut:], 100)
        assert cache.get("huge") == data[cut:]
    cache.delete("huge")
    assert cache.get_or_compute("huge", lambda: data) == cache.pop("huge")
    assert encode_commands([("SET", "k", data, "PX", 5)]) == msgpack.packb([("SET", "k", data, "PX", 5)])


def test_a_read_never_mixes_two_versions(instance, prefix):
    with shmcache.Cache(instance.url, prefix=prefix, pickle=KEYS, timeout=20) as cache:
        old, new = ([np.full(20_000, number), Trigger(), np.full(20_000, number)] for number in (1, 2))
        cache["k"] = old
        on_load.append(lambda: cache.set("k", new))
        first, _, last = cache["k"]
        assert {*first, *last} == {2}


leaves = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(2**63), 2**64 - 1),
    st.floats(),
    st.binary(),
    st.text(st.characters()),
    st.builds(msgpack.ExtType, st.integers(0, 99), st.binary()),
    st.builds(msgpack.Timestamp, st.integers(0, 2**40)),
)


@pytest.mark.slow
@settings(derandomize=True, database=None, deadline=None, max_examples=scaled(40, 100))
@given(
    st.recursive(leaves, lambda inner: st.lists(inner) | st.dictionaries(st.text() | st.binary(), inner)),
    st.data(),
)
def test_the_unpacker_agrees_with_msgpack(value, data):
    packed = msgpack.packb([value] * 20, unicode_errors="surrogatepass")
    assert repr(packing.unpack(packed)) == repr(msgpack.unpackb(packed, unicode_errors="surrogatepass"))
    for malformed in packed[: data.draw(st.integers(0, len(packed) - 1))], packed + b"\0":
        with pytest.raises(ValueError, match="malformed"):
            packing.unpack(malformed)


def test_the_unpacker_at_its_limits():
    rows = [{f"key{number}": -(2**number) for number in range(64)} | {"\ud800": 0.5}] * 3
    assert packing.unpack(msgpack.packb(rows, unicode_errors="surrogatepass", use_single_float=True)) == rows
    for malformed in b"\x91" * 100_000, b"\xdd\xff\xff\xff\xff", b"\xc6\xff\xff\xff\xff":
        with pytest.raises(ValueError, match="malformed"):
            packing.unpack(malformed)
