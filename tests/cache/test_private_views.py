"""`view="private"`: a result behaves like a copy, and shares the pages that its caller does not write."""

import asyncio
import contextlib
import multiprocessing
import os
import resource
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import shmcache
from shmcache.cache import views
from shmcache.cache.encoding.values import Codec
from shmcache.errors import DataError
from tests.cache.test_views import block, churn, figures, holds, is_shared
from tests.support.instance import running_instance, wait_until

KEYS = [b"a secret for these tests"]


def opened(url, **options):
    return shmcache.Cache(url, pickle=KEYS, when_down="raise", timeout=20, **options)


@pytest.fixture
def signed(instance, prefix):
    with opened(instance.url, prefix=prefix) as cache:
        yield cache


@pytest.fixture(autouse=True)
def _map_small_values(monkeypatch):
    monkeypatch.setattr(views, "PRIVATE_VIEW_BYTES_MIN", 1 << 16)


def assert_independent(arrays):
    for array in arrays:
        assert holds(array, 0) and array.flags.aligned
        array[:] = -1


@pytest.mark.parametrize("items", [5, 5000, 25_000])
def test_no_write_reaches_another_caller(make, request, items):
    source, cache = {"n": block(0, items)}, make(pickle=KEYS, near=100)
    found = []
    for _ in range(3):
        found.append(cache.get_or_compute(("k", 1), lambda: source, view="private")["n"])
        found.append(cache.get_or_compute_many([1], lambda _: [source["n"]], view="private")[1])
        found.append(cache.view(("k", 1), private=True)["n"])
    assert (cache.stats()["loads"], cache.stats()["hits"]) == (2, 7)
    assert set(map(is_shared, found)) == {items > 5000 and "tcp" not in request.node.name}
    found.append(cache.get_or_compute("unstored", lambda: source, 0, view="private")["n"])
    read_only = cache.view(("k", 1))["n"]
    assert_independent([*found, source["n"]])
    assert holds(read_only, 0) and not read_only.flags.writeable and holds(cache.get(("k", 1))["n"], 0)


def test_each_type_of_value(make):
    cache = make(pickle=KEYS)
    for array in block(0).reshape(50, -1).T, block(0).astype("i1, f8"), np.array(2.5), np.zeros((0, 3)):
        cache.set("k", array, tags=["t"])
        np.testing.assert_array_equal(view := cache.view("k", private=True), array, strict=True)
        view[...] = 0
    cache.delete_tag("t")
    assert cache.view("k", private=True) is cache.view("never", private=True) is None
    cache.set("k", b"a" * 100_001)
    cache.view("k", private=True)[0] = 0
    assert cache.view("k", private=True) == b"a" * 100_001
    for key, value in enumerate([None, 5, "5", b"bytes", memoryview(b"bytes"), [1, (2,)]]):
        assert [cache.get_or_compute(key, lambda v=value: v, view="private") for _ in "12"] == [value] * 2
    cache.set("k", [1])
    with pytest.raises(DataError, match="use get"):
        cache.view("k", private=True)


def test_a_wrong_option_is_named_also_on_a_hit(cache):
    cache.set("k", block(0))
    for call in (
        lambda: cache.memoize(block, view="privat"),
        lambda: cache.get_or_compute("k", list, view="privat"),
        lambda: cache.get_or_compute_many([1], list, view=["privat"]),
        lambda: cache.set("k", 1, view="privat"),
        lambda: cache.view("k", private="privat"),
    ):
        with pytest.raises(DataError, match=r"(view|private) must be .*'privat'"):
            call()


@pytest.mark.parametrize("ttl", [100, 0])
def test_threads_that_wait_for_one_load_get_their_own_results(signed, ttl):
    def load():
        wait_until(lambda: signed.stats()["waits"] >= 2, 60)
        return [block(0)]

    with ThreadPoolExecutor(3) as pool:
        calls = [pool.submit(signed.get_or_compute, "k", load, ttl, view="private") for _ in range(3)]
    assert_independent([call.result()[0] for call in calls])
    assert signed.stats()["loads"] == 1


@pytest.mark.parametrize("kinds", [("private", "private"), (False, "private"), ("private", False)])
def test_a_task_may_write_before_its_waiter_runs(instance, prefix, kinds):
    async def main():
        async with shmcache.aio.Cache(instance.url, prefix=prefix, timeout=20) as cache:

            async def load():
                await asyncio.to_thread(wait_until, lambda: cache.stats()["waits"], 60)
                return block(0)

            async def call(view):
                assert_independent([await cache.get_or_compute("k", load, 0, view=view)])

            await asyncio.gather(*map(call, kinds))

    asyncio.run(main())


def test_stale_results_are_private(signed):
    signed.get_or_compute("k", lambda: block(0), 0.001, stale=100, background=True, view="private")
    wait_until(lambda: signed.view("k") is None)
    gate = threading.Event()
    stale = [
        signed.get_or_compute("k", gate.wait, 100, stale=100, background=True, view="private") for _ in "12"
    ]
    gate.set()
    assert all(map(is_shared, stale))
    assert_independent(stale)


def test_both_kinds_of_view_share_a_memoized_result(signed):
    private, read_only = signed.memoize(block, view="private"), signed.memoize(block, view=True)
    assert not read_only(0).flags.writeable
    assert_independent([private(0), private(0), private.refresh(0)])
    assert holds(read_only(0), 0) and signed.stats()["loads"] == 2


def test_a_result_without_a_pickle_is_copied_or_refused(signed):
    source = [block(0), lambda: None]
    assert_independent([signed.get_or_compute("k", lambda: source, view="private")[0], source[0]])
    with pytest.raises(DataError, match="cannot copy a lock"):
        signed.get_or_compute("k", threading.Lock, 0, view="private")


def test_only_shared_memory_is_verified_once(make, request, monkeypatch):
    cache, checks, authenticate = make(pickle=KEYS), [], Codec._authenticate
    monkeypatch.setattr(
        Codec, "_authenticate", lambda *arguments: checks.append(1) or authenticate(*arguments)
    )
    cache.set("k", [block(0)], view=True)
    assert_independent(cache.view("k", private=True)[0] for _ in range(3))
    assert len(checks) == (3 if "tcp" in request.node.name else 1)


def test_frames_and_tables_behave_as_copies(signed):
    def load():
        frame = pd.DataFrame({"n": block(0), "at": block(0).astype("M8[s]"), "text": "a"})
        frame = frame.assign(masked=frame["n"].astype("Int64"), kind=(frame["n"] % 3).astype("category"))
        return frame, pl.DataFrame({"n": block(0)}), pa.table({"n": block(0)})

    def edit(frame, polars_frame, table):
        frame.loc[0] = frame.loc[1]
        frame.loc[2, "masked"] = pd.NA
        frame["n"] += 1
        polars_frame[0, "n"] = 7
        return frame, polars_frame, table.sort_by([("n", "descending")])

    found = signed.get_or_compute("k", load, view="private")
    assert all(is_shared(one["n"]) for one in found)
    pairs = zip(edit(*found) + signed.view("k", private=True), edit(*load()) + load(), strict=True)
    assert all(one.equals(expected) for one, expected in pairs)
    signed.set("table", found[2])
    assert is_shared((table := signed.view("table", private=True))["n"]) and table.equals(load()[2])


@pytest.mark.slow
def test_scipy_and_scikit_learn_behave_as_on_a_copy(signed):
    from scipy import linalg, sparse
    from sklearn.linear_model import SGDClassifier

    square, labels = np.random.default_rng(0).random((100, 100)), np.arange(100) % 2

    def load():
        repeated = sparse.csr_array(([1.0, 2.0, 3.0], [1, 0, 1], [0, 3]))
        model = SGDClassifier(random_state=0).partial_fit(square, labels, [0, 1])
        return block(0), linalg.lu_factor(square), repeated, model

    def use(counts, factors, repeated, model):
        np.add.at(counts, [0, 0], 1)
        model.partial_fit(square, labels)
        return counts, linalg.lu_solve(factors, labels), repeated.sum(), model.coef_

    for _ in range(2):
        found = signed.get_or_compute("k", load, view="private")
        assert is_shared(found[3].coef_)
        for one, expected in zip(use(*found), use(*load()), strict=True):
            np.testing.assert_allclose(one, expected)


def test_what_is_derived_from_a_read_only_view_is_writable_on_a_hit(signed):
    signed.set("source", pd.DataFrame({"n": block(0), "x": 1.5}), view=True)

    def derive():
        frame = signed.view("source")
        return SimpleNamespace(frame=frame[["n"]], array=frame["n"].to_numpy())

    signed.set("plain", derive())
    signed.set("view", derive(), view=True)
    (memoized := signed.memoize(derive))()
    for hit in memoized(), signed.get("plain"), signed.get("view"), signed.view("view", private=True):
        hit.frame.loc[0, "n"] = 5
        assert_independent([hit.array])
    assert not signed.view("view").array.flags.writeable
    (frozen := block(0)).flags.writeable = False
    signed.set("frozen", SimpleNamespace(array=frozen))
    assert not signed.get("frozen").array.flags.writeable


def test_an_empty_read_only_array_becomes_writable(signed):
    empty = np.frombuffer(b"", ">f8").reshape(0, 3)
    for _ in range(2):
        (found,) = signed.get_or_compute("k", lambda: [empty], view="private")
        found += 1
        np.testing.assert_array_equal(found, empty, strict=True)


def test_views_beyond_the_limit_are_copies(signed, monkeypatch, caplog):
    monkeypatch.setattr(views, "PRIVATE_VIEWS_MAX", 50)
    signed.set("k", block(0))
    found = [signed.view("k", private=True) for _ in range(51)]
    assert is_shared(found[0]) and not is_shared(found[-1]) and "50 private views" in caplog.text
    assert_independent(found)
    found.clear()
    assert is_shared(signed.view("k", private=True))


def in_a_child(cache, inherited):
    assert_independent([inherited])
    resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/proc/self/fd")) + 50,) * 2)
    found = [cache.view("k", private=True) for _ in range(100)]
    assert is_shared(found[-1])
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0))
    assert_independent([cache.view("k", private=True), found[0]])


@pytest.mark.needs_server
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_writes_its_own_pages_and_needs_no_descriptors(signed):
    signed.set("k", block(0))
    view = signed.view("k", private=True)
    child = multiprocessing.get_context("fork").Process(target=in_a_child, args=(signed, view))
    child.start()
    child.join()
    assert child.exitcode == 0 and holds(view, 0)


@pytest.mark.slow
def test_written_and_unwritten_pages_outlive_their_key_cache_and_server():
    with running_instance(memory="8MB", ephemeral=False) as server, opened(server.url) as cache:
        cache.get_or_compute("dropped", lambda: block(0), view="private")
        wait_until(lambda: figures(cache)["viewed_bytes"] == 0)
        found = []
        for event in (
            cache.close,
            lambda: server.wait_healed(0, server.kill_worker(), 30),
            lambda: (server.stop(), server.start(workers=2, memory="16MB", ephemeral=True)),
            cache.clear,
        ):
            cache.set("k", block(len(found)))
            found.append(cache.view("k", private=True))
            found[-1][0] = -1
            cache.set("k", block(99))
            event()
            churn(cache)
    for number, view in enumerate(found):
        assert is_shared(view) and view[0] == -1 and holds(view[1:], number + 1)


def test_another_file_at_the_path_of_the_region_is_not_mapped():
    with running_instance(memory="8MB") as server, opened(server.url) as cache:
        cache.set("k", block(0))
        path = Path(cache.client.attachment.region_paths[0][0])
        moved = path.rename(f"{path}.moved")
        try:
            path.touch(0o600)
            os.truncate(path, moved.stat().st_size)
            assert_independent([cache.view("k", private=True)])
        finally:
            moved.rename(path)


READER = """
import re, sys, zlib, shmcache
def used():
    with open("/proc/self/smaps_rollup") as file:
        return sum(map(int, re.findall(r"Pss_(?:Anon|Shmem): +(\\d+)", file.read()))) * 1024
cache = shmcache.Cache(sys.argv[1], timeout=60)
cache.get("attach")
before, view = used(), cache.view("k", private=True)
view[0] = 0
print(zlib.crc32(view), flush=True)
input()
print(used() - before, flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
def test_eight_readers_hold_one_copy():
    size, pipes = 100_000_000, {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with (
        running_instance(memory="512MB") as server,
        opened(server.url) as cache,
        contextlib.ExitStack() as stack,
    ):
        cache.set("k", b"a" * size)
        command = [sys.executable, "-c", READER, server.url]
        readers = [stack.enter_context(subprocess.Popen(command, **pipes)) for _ in range(8)]
        assert len({int(reader.stdout.readline()) for reader in readers}) == 1
        for reader in readers:
            reader.stdin.write(b"\n")
        # The worker maps the value too, and so has a ninth of it.
        copies = sum(int(reader.stdout.readline()) for reader in readers) / size + 1 / 9
        assert 0.9 < copies < 1.2
