"""`view=True`: frames and other objects whose arrays stay in shared memory."""

import asyncio
import gc
import os
import pickle
import signal
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import numpy as np
import pandas as pd
import polars as pl
import polars.testing
import pyarrow as pa
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from hypothesis.extra import pandas as frames
from polars.testing import parametric

import shmcache
from shmcache.cache.encoding import objects
from shmcache.cache.encoding.values import Codec, envelope_of
from shmcache.errors import DataError
from tests.cache.test_views import block, churn, figures, holds, is_shared
from tests.support.instance import running_instance, wait_until
from tests.support.releases import LATEST, cases, output, release_python
from tests.support.tiers import scaled

KEYS = [b"a secret for these tests"]
FIXTURE = Path(__file__).parents[1] / "fixtures" / "object-view-1.bin"
quick = settings(
    derandomize=True,
    database=None,
    deadline=None,
    max_examples=scaled(25, 60),
    suppress_health_check=list(HealthCheck),
)
restored = []


@dataclass
class Model:
    weights: np.ndarray

    def __setstate__(self, state):
        restored.append(1)
        self.__dict__ = state


class Sorted(Model):
    def __setstate__(self, state):
        self.weights = state["weights"]
        self.weights.sort()


class Tensor(Model):
    """Like a type that ignores the read-only flag of its buffer."""

    def __reduce_ex__(self, protocol):
        return np.frombuffer, (pickle.PickleBuffer(self.weights), self.weights.dtype)


def columns(number=0):
    return {"n": block(number), "at": block(number).astype("datetime64[ns]")}


def through_a_view(value):
    codec = Codec(tuple(KEYS))
    data = codec.encode(b"k", value, is_view=True)
    return codec.view(b"k", data, 1), codec.decode(b"k", data)


@pytest.fixture
def signed(instance, prefix):
    with shmcache.Cache(instance.url, prefix=prefix, pickle=KEYS, when_down="raise", timeout=20) as cache:
        yield cache


@pytest.mark.slow_after_first
@pytest.mark.parametrize("kind", [dict, pd.DataFrame, pl.DataFrame])
def test_every_call_returns_a_view_also_the_first_of_a_cache(make, request, kind):
    make(pickle=KEYS).set("set", kind(columns()), 100, tags=["t"], view=True)
    views = [make(pickle=KEYS).view("set")]
    for _ in "computed", "hit":
        cache = make(pickle=KEYS)
        views.append(cache.get_or_compute(("k", 1), lambda: kind(columns()), view=True))
        views.append(cache.get_or_compute_many([1], lambda _: [kind(columns())], view=True)[1])
    assert cache.stats()["loads"] == 0 and cache.stats()["hits"] == 2
    for view in views:
        assert type(view) is kind
        for name, expected in columns().items():
            array = np.asarray(view[name])
            assert np.array_equal(array, expected) and not array.flags.writeable
            assert is_shared(array) == ("tcp" not in request.node.name)
            assert not is_shared(array) or array.ctypes.data % 64 == 0
    assert not is_shared(cache.get("set")["n"])
    cache.delete_tag("t")
    assert cache.view("set") is None


def test_a_caller_cannot_change_what_others_see(signed):
    load = signed.memoize(view=True)(lambda: pd.DataFrame(columns()))
    frame = load()
    with pytest.raises(ValueError, match="read-only"):
        frame.loc[0, "n"] = 5
    frame["more"] = 1
    copy = signed.get(load.key())
    copy.loc[0, "n"] = 5
    pd.testing.assert_frame_equal(load(), pd.DataFrame(columns()))
    assert load.cache_info()[:2] == (1, 1) and is_shared(load.refresh()["n"])


def test_a_result_that_is_not_stored_is_read_only_too(signed):
    source = columns()
    assert not signed.get_or_compute("k", lambda: source, 0, view=True)["n"].flags.writeable
    assert source["n"].flags.writeable


@pytest.mark.parametrize("value", [None, 5, "5", "text", b"bytes", [1, (2,)]])
def test_results_keep_their_types(make, value):
    cache = make(pickle=KEYS)
    assert [repr(cache.get_or_compute("k", lambda: value, view=True)) for _ in range(2)] == [repr(value)] * 2
    assert cache.stats()["loads"] == 1


def test_adding_the_option_replaces_a_plain_result(signed):
    assert not is_shared(signed.memoize(columns)()["n"])
    assert is_shared(signed.memoize(columns, view=True)()["n"])
    assert signed.memoize(columns)()["n"].flags.writeable and signed.stats()["loads"] == 2


def test_waiters_and_coroutines_get_views(signed):
    @signed.memoize(view=True)
    async def load():
        await asyncio.sleep(0.1)
        return columns()

    with ThreadPoolExecutor(3) as pool:
        views = list(pool.map(lambda _: asyncio.run(load()), range(3)))
    assert all(is_shared(view["n"]) for view in views) and signed.stats()["loads"] == 1


def test_stale_and_touched_values_stay_views(signed):
    signed.get_or_compute("k", columns, 0.001, stale=100, background=True, view=True)
    wait_until(lambda: signed.view("k") is None)
    stale = signed.get_or_compute("k", lambda: columns(1), 100, stale=100, background=True, view=True)["n"]
    assert is_shared(stale) and holds(stale, 0)
    wait_until(lambda: signed.touch("k", 100))
    assert is_shared(signed.view("k")["n"]) and holds(signed.view("k")["n"], 1)


def test_types_that_write_to_their_buffers_get_copies(signed):
    for kind, shares in (Model, True), (Sorted, False), (Tensor, False):
        signed.set("k", kind(block(0)), view=True)
        weights = getattr(view := signed.view("k"), "weights", view)
        assert holds(weights, 0) and is_shared(weights) == shares


def test_arrays_beyond_the_limit_are_copies(signed, monkeypatch):
    monkeypatch.setattr(objects, "VIEW_BUFFERS_MAX", 2)
    signed.set("k", [block(number) for number in range(3)], view=True)
    assert [is_shared(one) for one in signed.view("k")] == [True, True, False]
    assert holds(signed.view("k")[2], 2)


def test_without_pickle_only_arrays_have_views():
    assert holds(Codec(()).view(b"k", Codec(()).encode(b"k", block(0), is_view=True), 1), 0)
    with pytest.raises(DataError, match="needs pickle for a view"):
        Codec(()).encode(b"k", columns(), is_view=True)


def test_the_signature_is_verified_once_for_each_version(signed, monkeypatch):
    checks, authenticate = [], Codec._authenticate
    monkeypatch.setattr(
        Codec, "_authenticate", lambda *arguments: checks.append(1) or authenticate(*arguments)
    )
    for number in 1, 2:
        signed.set("k", columns(number), view=True)
        assert all(holds(signed.view("k")["n"], number) for _ in range(3)) and len(checks) == number


@pytest.mark.slow
@pytest.mark.parametrize("keys", [KEYS, ()])
def test_a_changed_value_is_never_unpickled(keys):
    with shmcache.Cache("memory://", pickle=keys) as cache:
        cache.set("k", Model(block(0)), view=True)
        data = cache.client.get("k")
        for at in *range(envelope_of(data)[1], 400, 3), len(data) - 1:
            cache.client.set("k", data)
            assert holds(cache.view("k").weights, 0)
            restored.clear()
            cache.client.setrange("k", at, bytes([data[at] ^ 1]))
            assert cache.get("k") is None
            assert cache.get_or_compute("k", str, 0, view=True) == "" and not restored


def test_a_forged_or_moved_value_is_never_unpickled(make, client, prefix):
    cache = make(pickle=KEYS)
    cache.set("k", Model(block(0)), view=True)
    make(pickle=[b"the secret of somebody else"]).set("forged", Model(block(0)), view=True)
    client.set(f"{prefix}moved", client.get(f"{prefix}k"))
    restored.clear()
    assert cache.view("forged") is cache.view("moved") is None and not restored
    assert cache.stats()["refused"] == 2


@pytest.mark.filterwarnings("ignore:.*fork")
def test_views_outlive_overwrites_eviction_a_fork_and_the_worker():
    with (
        running_instance(memory="8MB") as server,
        shmcache.Cache(server.url, pickle=KEYS, timeout=20) as cache,
    ):
        load = cache.memoize(view=True)(lambda: (pd.DataFrame(columns(1)), pl.DataFrame(columns(1))))
        arrays = [np.asarray(frame["n"]) for frame in load()]
        assert all(map(is_shared, arrays))
        gate, opener = os.pipe()
        if not (child := os.fork()):
            os.close(opener)
            os.read(gate, 1)
            os._exit(not all(holds(array, 1) for array in arrays))
        try:
            arrays.clear()
            cache.set(load.key(), columns(2), view=True)
            churn(cache)
            os.kill(cache.client.attachment.targets[0].worker[0], signal.SIGKILL)
            churn(cache)
        finally:
            os.close(opener)
            os.close(gate)
            status = os.waitpid(child, 0)[1]
        assert status == 0
        wait_until(lambda: figures(cache)["viewed_bytes"] == 0)


DTYPES = ["bool", "int8", "uint64", "float32", "complex128", "datetime64[ns]", "timedelta64[ns]"]


@pytest.mark.slow
@quick
@given(frames.data_frames([frames.column(name, dtype=name) for name in DTYPES]), st.sampled_from([1, -1, 2]))
def test_pandas_frames_equal_their_pickles(frame, step):
    numbers = frame["int8"]
    frame = frame.assign(
        text=numbers.astype(str),
        objects=numbers.astype(object),
        category=numbers.astype("category"),
        masked=numbers.astype("Int64").where(frame["bool"]),
        arrow=numbers.astype("int64[pyarrow]"),
        zoned=frame["datetime64[ns]"].dt.tz_localize(UTC),
    ).iloc[::step]
    for value in frame, frame.set_index(["text", "int8"]):
        for found in through_a_view(value):
            pd.testing.assert_frame_equal(found, pickle.loads(pickle.dumps(value)), check_exact=True)


@pytest.mark.slow
@quick
@given(parametric.dataframes(min_cols=0, allow_null=True), st.integers(0, 1))
def test_polars_frames_come_back_equal(frame, skipped):
    for found in through_a_view(frame[skipped:]):
        polars.testing.assert_frame_equal(found, frame[skipped:], check_exact=True)


def stored_in_the_fixture():
    frame = pl.DataFrame({"": ["a", None], "at": [datetime(2020, 1, 2), None], "price": [Decimal("1.5")] * 2})
    return np.arange(6).reshape(2, 3).T, np.array([1], "datetime64[s]"), pa.py_buffer(b"arrow"), frame


def test_the_first_version_of_the_format_is_read():
    found = Codec(tuple(KEYS)).view(b"k", FIXTURE.read_bytes(), 1)
    *arrays, buffer, frame = stored_in_the_fixture()
    assert repr(found[:2]) == repr(tuple(arrays)) and found[2] == buffer
    polars.testing.assert_frame_equal(found[3], frame)


@pytest.mark.timeout(1200)
@pytest.mark.needs_server
@pytest.mark.parametrize("release", cases(LATEST))
def test_the_previous_release_reads_views(signed, instance, prefix, release):
    signed.set("view", columns(), view=True)
    program = """if True:
        import sys, shmcache
        cache = shmcache.Cache(sys.argv[1], prefix=sys.argv[2], pickle=[sys.argv[3].encode()])
        print(cache.view("view")["n"].sum())
    """
    printed = output(release_python(release), program, instance.url, prefix, KEYS[0].decode())
    assert printed.strip() == str(block(0).sum())


def test_a_polars_subset_is_stored_without_its_source():
    numbers = pl.int_range(50_000, eager=True)
    frame = pl.DataFrame({"n": numbers, "text": numbers.cast(str) + " is a long string"})
    frame = frame.with_columns(list=pl.concat_list("text"), gaps=pl.when(pl.col("n") % 2 == 0).then("n"))
    for subset in frame.head(10), frame.tail(10), frame.filter(pl.col("n") % 5000 == 0):
        assert len(Codec(tuple(KEYS)).encode(b"k", subset, is_view=True)) < 5000
        assert through_a_view(subset)[0]["n"].flags == subset["n"].flags


def test_a_copy_beyond_the_bound_is_logged_and_a_refused_view_keeps_no_pin(caplog):
    with running_instance(memory="16MB") as server, shmcache.Cache(server.url, pickle=KEYS) as cache:
        views = [cache.get_or_compute(key, lambda: [block(0, 600_000)], view=True) for key in "ab"]
        assert [is_shared(view[0]) for view in views] == [True, False] and "private copy" in caplog.text
        views.clear()
        cache.client.setrange("a", 1000, "changed")
        gc.disable()
        try:
            wait_until(lambda: figures(cache)["viewed_bytes"] == 0 and is_shared(cache.view("b")[0]))
            assert cache.view("a") is None and figures(cache)["viewed_bytes"] == 0
        finally:
            gc.enable()
