"""Python writes shared memory only through the engine, and no process sees half of a store."""

import os
import re
import signal
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from shmcache._engine import EngineError, Pages
from shmcache.protocol.connections.kernel import memfd_create
from shmcache.protocol.shm import cluster, persistence, replication
from shmcache.protocol.shm.names import cluster_name, persistence_name, replication_name
from shmcache.protocol.shm.regions import unlink_region
from tests.support.tiers import scaled

ROOT = Path(__file__).resolve().parents[2]
OTHER_STORES = {
    r"pack_into|mmap\.mmap\(|import mmap\b.*as|from mmap|memmap|\bshared_memory\b|from_address": {
        # Anonymous memory with a benchmark's results.
        "cli/bench/cache/crowds.py"
    },
    r"pwrite": {
        # Files on disk.
        "shmcache/observation/history.py",
        "shmcache/persistence/locking.py",
        # The private mark is a single byte, and its object may have no memory yet.
        "shmcache/protocol/shm/regions.py",
        "shmcache/server/supervisor/startup_data/privacy.py",
    },
}
VALUES = (0x0101010101010101, 0x0202020202020202)
READS = scaled(100_000, 20_000_000)


@pytest.mark.parametrize("pattern", OTHER_STORES)
def test_python_has_no_other_way_to_write_shared_memory(pattern):
    sources = [
        path for folder in ("shmcache", "cli", "replication") for path in (ROOT / folder).rglob("*.py")
    ]
    found = {
        path.resolve().relative_to(ROOT).as_posix()
        for path in sources
        if re.search(pattern, path.read_text())
    }
    assert found == OTHER_STORES[pattern]


@pytest.fixture
def descriptor() -> Iterator[int]:
    fd = memfd_create("shmcache-test-words")
    os.write(fd, bytes(range(27)))
    yield fd
    os.close(fd)


def test_a_write_changes_only_its_bytes(descriptor):
    pages, expected = Pages(descriptor, writable=True), bytearray(range(27))
    for start in range(28):
        for end in range(start, 28):
            expected[start:end] = data = os.urandom(end - start)
            pages.write(start, data)
            assert (pages[start:end], os.pread(descriptor, 99, 0)) == (data, expected)
    assert pages.load_column(0, 16, 2) == [int.from_bytes(expected[at : at + 8], "little") for at in (0, 16)]


def test_a_bad_access_is_an_error(descriptor):
    pages, read_only = Pages(descriptor, writable=True), Pages(descriptor)
    for access, message in (
        (lambda: pages.load(24), "outside"),
        (lambda: pages.load_column(0, 8, 4), "outside"),
        (lambda: pages.write(27, b"x"), "outside"),
        (lambda: pages.store(4, 1), "not aligned"),
        (lambda: read_only.store(0, 1), "read-only"),
        (lambda: read_only.write(0, b"x"), "read-only"),
    ):
        with pytest.raises(EngineError, match=message):
            access()
    with pytest.raises(TypeError):
        memoryview(pages)


def seen_while_written(write: Callable[[object], None], read: Callable[[], object], values) -> set[object]:
    """What this process reads while a child writes the values in turn."""
    write(values[0])
    parent = os.getpid()
    if not (child := os.fork()):
        try:
            while os.getppid() == parent:
                for value in values * 100:
                    write(value)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(1)
    try:
        seen = {read() for _ in range(READS)}
        while not seen >= set(values) and not os.waitid(
            os.P_PID, child, os.WEXITED | os.WNOHANG | os.WNOWAIT
        ):
            seen.add(read())
        return seen
    finally:
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)


@pytest.fixture
def regions():
    name = f"words{os.getpid()}"
    yield (
        cluster.ClusterRegion.take(name),
        replication.ReplicationRegion.take(name, 1),
        persistence.PersistenceRegion.take(name, 1),
    )
    for region_name in (cluster_name, replication_name, persistence_name):
        unlink_region(region_name(name))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_words_are_never_seen_cleared_or_mixed(regions):
    lease, acks, disk = regions
    acks.store(replication.Word.STANDBY_ROWS, replication.IN_CLUSTER | 1)

    def write(value):
        lease.store_lease(1, value)
        acks.store_ack(0, 0, value)
        disk.store_row(0, persistence.Row.DURABLE, value)

    readers = [
        lambda: lease.word(cluster.Word.LEASE_UNTIL_US),
        lambda: acks.acks(is_in_cluster=True).standby_position(0),
        lambda: disk.row(0, persistence.Row.DURABLE),
    ]
    for read in readers:
        assert seen_while_written(write, read, VALUES) == set(VALUES)


def test_a_text_that_is_being_written_is_not_returned(regions):
    disk, text = regions[2], persistence.Text.AOF_ERROR
    disk.store_text(text, "a" * 200)
    assert disk.text(text) == "a" * 160
    # The state that a writer leaves when it is killed half way.
    disk.store(persistence.Word.TEXT_SERIAL, disk.word(persistence.Word.TEXT_SERIAL) + 1)
    disk._map.write(text, b"b" * 80)
    assert disk.text(text) == ""
    disk.store_text(text, "c")
    assert disk.text(text) == "c"
