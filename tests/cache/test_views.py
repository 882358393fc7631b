"""`Cache.view`: what it returns, and that a view keeps its content whatever happens to key, process and server."""

import contextlib
import ctypes
import multiprocessing
import os
import random
import signal
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest

import shmcache
from shmcache.cli.common.connection import ControlChannel
from shmcache.errors import CacheTimeout, DataError, OutOfMemory, Unavailable
from tests.chaos.fail_points import FailPoints
from tests.support.instance import running_instance, wait_until

ITEMS = 25_000


def block(number, items=ITEMS):
    return np.arange(number, number + items)


def holds(view, number):
    return np.array_equal(view, block(number, len(view)))


def is_shared(view):
    """Whether it lies in a data region, by the kernel's account."""
    address = np.asarray(view).ctypes.data
    spans = (line.split()[0].split("-") for line in Path("/proc/self/maps").read_text().splitlines() if ".data" in line or "memfd:shmcache" in line)
    return any(int(start, 16) <= address < int(end, 16) for start, end in spans)


def figures(cache):
    cache.client.ping()
    with ControlChannel(20) as channel:
        return channel.call(cache.client.attachment.directory.snapshot().shards[0].endpoints[0], "stats")


def churn(cache):
    """Write over all free memory of a small instance."""
    for number in range(50):
        cache.set(f"churn{number}", block(-1))


def viewed(cache, key, number, items=ITEMS):
    cache.set(key, block(number, items))
    view = cache.view(key)
    assert is_shared(view)
    return view


@pytest.fixture(scope="module")
def small_instance():
    with running_instance(memory="8MB") as found:
        yield found


@pytest.fixture
def small(small_instance):
    with shmcache.Cache(small_instance.url, when_down="raise", timeout=20) as cache:
        cache.set("probe", block(0))
        wait_until(lambda: figures(cache)["viewed_bytes"] == 0 and is_shared(cache.view("probe")))
        cache.clear()
        yield cache


def test_arrays_tables_and_bytes(make, request):
    cache, is_local = make(), "shm" in request.node.name
    cube = block(0, 24_000).reshape(20, 30, 40)
    for array in (block(1), cube, np.asfortranarray(cube), cube.astype("M8[s]"), block(1, 5), np.array(2.5), np.zeros((0, 3))):
        cache.set("key", array, tags=["tag"])
        view = make().view("key")
        np.testing.assert_array_equal(view, array, strict=True)
        assert is_shared(view) == (is_local and array.size > 5)
        with pytest.raises(ValueError, match="WRITEABLE"):
            view.flags.writeable = True
    table = pa.table({"number": block(0), "text": block(0).astype(str)})
    cache.set("key", table)
    view = cache.view("key")
    assert view.equals(table)
    assert is_shared(view["number"].chunk(0).to_numpy()) == is_local
    for value, stored in ((b"\xff" * 20_001, b"\xff" * 20_001), ("é" * 9000, "é".encode() * 9000), ("", b""), (12, b"12"), ("12", b"12")):
        cache.set(7, value)
        view = cache.view(7)
        assert (type(view), view.readonly, view) == (memoryview, True, stored)
        assert is_shared(view) == (is_local and len(stored) > 2)


def test_misses_and_other_types(cache):
    cache.set("tagged", block(0), tags=["tag"])
    assert holds(cache.view("tagged"), 0)
    cache.delete_tag("tag")
    assert cache.view("tagged") is None
    assert cache.view("never") is None
    assert (cache.stats()["hits"], cache.stats()["misses"]) == (1, 2)
    cache.get_or_compute("stale", lambda: block(0), 0.01, stale=600)
    wait_until(lambda: cache.view("stale") is None)
    cache.set("list", list(range(ITEMS)))
    with pytest.raises(DataError, match="use get"):
        cache.view("list")
    with pytest.raises(DataError):
        cache.view(None)


@pytest.mark.slow_after_first
@pytest.mark.parametrize("transaction", [False, True])
@pytest.mark.parametrize(
    "commands",
    [
        "SET k x", "DEL k", "PEXPIRE k 1", "FLUSHALL", "SETRANGE k 9000 xx", "SETBIT k 80063 1", "BITFIELD k SET u8 80056 9",
        "APPEND k x; SETRANGE k 9000 xx; APPEND k y", "RENAME k a-longer-name; SETRANGE a-longer-name 9000 xx",
        "EXPIRE k 100; DEL k", "MOVE k 1", "BITOP NOT k k",
    ],
)  # fmt: skip
def test_a_view_outlives_changes_of_its_key(small, commands, transaction):
    part = viewed(small, "k", 5)[10:]
    pipeline = small.client.pipeline(transaction)
    for command in commands.split(";"):
        pipeline.execute_command(*command.split())
    pipeline.execute()
    churn(small)
    assert holds(part, 15)


def test_eviction_passes_it_over_and_its_memory_comes_back(small):
    view, second = viewed(small, "k", 5), small.view("k")
    del second
    churn(small)
    assert "k" in small
    small.delete("k")
    small.close()
    churn(small)
    assert holds(view, 5)
    found = figures(small)
    assert (found["viewed_bytes"], found["set_aside_bytes"], found["viewers"]) == (49 * 4096, 49 * 4096, [[os.getpid(), 49 * 4096]])
    del view
    wait_until(lambda: figures(small)["set_aside_bytes"] == 0)


def test_over_the_bound_only_viewed_values_are_shared(small, small_instance):
    small.set("other", block(2))
    view = viewed(small, "large", 1, 600_000)
    assert not is_shared(small.view("other"))
    with shmcache.Cache(small_instance.url, timeout=20) as second:
        wait_until(lambda: not is_shared(second.view("other")))
        assert holds(second.view("other"), 2)
        assert is_shared(second.view("large"))
        with pytest.raises(OutOfMemory):
            small.set("large", block(3, 600_000))
        assert holds(small.get("large"), 1)
        del view
        small.set("large", block(3, 600_000))
        wait_until(lambda: is_shared(second.view("other")))


def test_views_beyond_the_places_are_copies():
    with running_instance() as instance, shmcache.Cache(instance.url, when_down="raise", timeout=20) as cache:
        cache.set_many({number: block(number, 2048) for number in range(505)})
        views = [cache.view(number) for number in range(505)]
        assert [is_shared(view) for view in views[503:]] == [True, False]
        assert all(holds(view, number) for number, view in enumerate(views))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("fork", [os.fork, ctypes.PyDLL(None).fork], ids=["python", "c"])
def test_parent_and_child_keep_their_own_views(small, fork):
    process = multiprocessing.get_context("fork").Process(target=forking, args=(small, fork))
    process.start()
    process.join()
    assert process.exitcode == 0


def forking(cache, fork):
    """In a process without threads, as a bare fork needs."""
    parents, childs, nobodys = (viewed(cache, number, number) for number in range(3))
    here, there = multiprocessing.Pipe()
    if (pid := fork()) == 0:
        try:
            del parents, nobodys
            while there.recv():
                there.send(holds(childs, 1))
        finally:
            os._exit(1)
    try:
        del childs, nobodys
        cache.clear()
        wait_until(lambda: figures(cache)["set_aside_bytes"] == 2 * 49 * 4096)
        churn(cache)
        here.send(True)
        assert here.recv()
        assert holds(parents, 0)
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    wait_until(lambda: figures(cache)["set_aside_bytes"] == 49 * 4096)


@pytest.mark.slow
def test_views_outlive_workers_and_servers():
    with running_instance(memory="8MB", ephemeral=False) as instance, shmcache.Cache(instance.url, when_down="raise", timeout=20) as cache:
        views = []
        for event in (
            lambda: instance.wait_healed(0, instance.kill_worker(), 30),
            lambda: (instance.kill(), instance.start()),
            lambda: (instance.stop(), instance.start(workers=2)),
            lambda: (instance.stop(), instance.start(cold=True, ephemeral=True)),
        ):
            for key in ("kept", "deleted"):
                views.append(viewed(cache, key, len(views)))
            cache.delete("deleted")
            event()
            assert cache.view("deleted") is None
            churn(cache)
            assert all(holds(view, number) for number, view in enumerate(views))
        last = viewed(cache, "kept", 99)
        with open(f"/dev/shm/shmcache.{instance.name}.0.data", "rb") as region:
            instance.stop()
            assert os.fstat(region.fileno()).st_blocks * 512 < 3 << 20
        assert holds(last, 99)
        assert not list(Path("/dev/shm").glob(f"shmcache.{instance.name}.*"))


def torturer(url, seed, is_over, shared):
    """Holds views, checks them, and changes the keys that the others view."""
    chance, cache, held = random.Random(seed), shmcache.Cache(url, when_down="raise", timeout=20), []
    while not is_over.is_set():
        key, dice = f"k{chance.randrange(12)}", chance.random()
        with contextlib.suppress(Unavailable, CacheTimeout, OutOfMemory):
            if dice < 0.5 and isinstance(view := cache.view(key), np.ndarray):
                held.append((view, view[:2].copy()))
                shared[seed] += type(view.base).__name__ == "View"
            elif dice < 0.8:
                cache.set(key if dice < 0.7 else f"filler{dice}", block(chance.randrange(1 << 40), chance.randrange(2100, 40_000)))
            elif dice < 0.95:
                # The first item, behind an envelope of 24 bytes.
                cache.client.setrange(key, 24, chance.randbytes(8))
            elif dice < 0.995:
                cache.delete(key)
            elif dice < 0.997:
                cache.clear()
            elif (pid := os.fork()) == 0:
                held.clear()
                os._exit(0)
            else:
                os.waitpid(pid, 0)
        if len(held) > 4:
            view, (first, second) = held.pop(chance.randrange(len(held)))
            assert view[0] == first
            assert holds(view[1:], second)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("seconds", [3, pytest.param(90, marks=[pytest.mark.long, pytest.mark.timeout(300)])])
def test_torture(tmp_path, seconds):
    points = FailPoints(tmp_path, ["RunUnlinked", "RunSetAside", "PinsAdopted", "LogPublished", "ValueOverwritten"])
    context = multiprocessing.get_context("fork")
    is_over, shared = context.Event(), context.RawArray("q", 3)
    with running_instance(memory="8MB", environment={"PYTHONPATH": str(tmp_path)}) as instance:
        processes = [context.Process(target=torturer, args=(instance.url, seed, is_over, shared)) for seed in range(3)]
        for process in processes:
            process.start()
        try:
            wait_until(lambda: min(shared) > 200, 60)
            points.attack(instance, seconds)
        finally:
            is_over.set()
            for process in processes:
                process.join()
        print(f"{sum(shared)} views; workers died at {dict(points.died_at())}")
        assert [process.exitcode for process in processes] == [0, 0, 0]
        with shmcache.Cache(instance.url, timeout=20) as cache:
            wait_until(lambda: figures(cache)["viewed_bytes"] == figures(cache)["set_aside_bytes"] == 0)
