"""The threads of a snapshot, over real regions and a disk that the test can hold up."""

import contextlib
import errno
import os
import threading
import time
import tracemalloc

import pytest

from shmcache import _engine
from shmcache.limits import BLOCK_COMPRESSED_BYTES_MAX
from shmcache.persistence.files import OS_FILES, OsFile
from shmcache.persistence.recovery import prepare_folder
from shmcache.persistence.snapshot_job import SnapshotJob
from shmcache.persistence.snapshots import FOLDER, SnapshotWriter, remove_snapshot, snapshot_numbers
from shmcache.persistence.walking import Walk
from tests.support.disk_lives import Life, Shards, read_back, span_key
from tests.support.instance import wait_until

MIB = 1 << 20
SHARDS = 3


@pytest.fixture
def shards():
    with contextlib.closing(Shards(SHARDS)) as made:
        for number in range(3000):
            write(made, f"key{number}", "v" * 100)
        yield made


def write(shards, key, value):
    shards.owners[shards.shard_of(key)].command("SET", key, value)


def before_blocks(monkeypatch, hook):
    """Call `hook` with each write of a block's records."""
    original = OsFile.write
    monkeypatch.setattr(
        OsFile, "write", lambda file, data: (len(data) > 1000 and hook(), original(file, data))
    )


def start(folder, shards, threads):
    prepare_folder(folder)
    writer = SnapshotWriter(OS_FILES, folder, 1, level=1, cipher=None)
    fields = {"instance": "test", "lineage": 1, "first_segment": 0}

    def open_tailer(shard):
        return _engine.LogTailer(shards.regions[shard].log, "snapshot")

    return contextlib.closing(SnapshotJob(Walk(writer, shards.reader, SHARDS, open_tailer, fields), threads))


def publish(job):
    job.publish()
    wait_until(lambda: job.walk.manifest or job.error, what="the snapshot ends")
    assert job.error is None


def assert_restores(folder, shards, **options):
    with contextlib.closing(Shards(2, **options)) as again:
        read_back(folder, again)
        assert again.digests(2) == shards.digests(2)


def test_shards_are_written_in_parallel_and_end_together(tmp_path, shards, monkeypatch):
    """Two threads meet in their writes. Writes to the finished shards still get in while the third waits."""
    both, third, blocks = threading.Barrier(2), threading.Event(), []

    def hook():
        blocks.append(None)
        both.wait(20) if len(blocks) <= 2 else third.wait(20)

    before_blocks(monkeypatch, hook)
    with start(tmp_path, shards, 2) as job:
        wait_until(lambda: job.walk.shard == 2, what="two shards are walked")
        assert 500 < job.walk.permille < 800
        for shard in range(SHARDS):
            write(shards, span_key(0, shard, SHARDS), "late")
        third.set()
        wait_until(lambda: job.is_written, what="the files are complete")
        assert job.walk.manifest is None
        publish(job)
        assert job.walk.permille == 1000
    assert_restores(tmp_path, shards)


def test_writes_go_on_while_the_disk_stalls_and_an_overrun_fails_the_snapshot(tmp_path, shards, monkeypatch):
    stalled, resumed = threading.Event(), threading.Event()
    before_blocks(monkeypatch, lambda: (stalled.set(), resumed.wait(20)))
    with start(tmp_path, shards, 1) as job:
        assert stalled.wait(20)
        for _ in range(20_000):
            write(shards, span_key(0, 0, SHARDS), "w" * 1000)
        resumed.set()
        wait_until(lambda: job.error, what="the snapshot fails")
        assert str(job.error) == "log overrun: writes to shard 0 outran the snapshot"
    assert not list((tmp_path / FOLDER).iterdir())


def test_a_full_disk_ends_all_threads_and_leaves_nothing(tmp_path, shards, monkeypatch):
    def refuse():
        raise OSError(errno.ENOSPC, "No space left on device")

    before_blocks(monkeypatch, refuse)
    descriptors = len(os.listdir("/proc/self/fd"))
    with start(tmp_path, shards, 2) as job:
        wait_until(lambda: job.error, what="the snapshot fails")
        assert job.error.errno == errno.ENOSPC
    assert not list((tmp_path / FOLDER).iterdir())
    assert len(os.listdir("/proc/self/fd")) <= descriptors


@pytest.mark.slow
def test_only_one_large_value_is_in_memory(tmp_path, monkeypatch):
    """On a slow disk, with a thread for each shard. One value compresses, the others do not."""
    size, memory = 3 * BLOCK_COMPRESSED_BYTES_MAX, {"memory_bytes": 256 * MIB}
    before_blocks(monkeypatch, lambda: time.sleep(0.1))
    with contextlib.closing(Shards(SHARDS, **memory)) as shards:
        for shard in range(SHARDS):
            write(shards, span_key(0, shard, SHARDS), os.urandom(size) if shard else bytes(size))
        tracemalloc.start()
        try:
            with start(tmp_path, shards, SHARDS) as job:
                publish(job)
            assert tracemalloc.get_traced_memory()[1] < size + BLOCK_COMPRESSED_BYTES_MAX + 4 * MIB
        finally:
            tracemalloc.stop()
        assert 2 * size < job.walk.manifest.bytes < 2 * size + MIB
        assert_restores(tmp_path, shards, **memory)


@pytest.mark.parametrize("is_ahead", [False, True])
def test_the_aof_does_not_continue_across_writes_that_only_a_snapshot_has(tmp_path, is_ahead):
    """A crash just after the snapshot, a cold start, and then the loss of that snapshot."""
    with contextlib.closing(Life(tmp_path, 0, "always", 1)) as life:
        life.command("SET", "deleted", 1)
        life.save()
        life.wait()
        life.save()
        life.command("DEL", "deleted")
        while snapshot_numbers(tmp_path) != [1, 2]:
            life.keeper.real.storage.snapshots.job.publish()
            life.keeper.step_threads() if is_ahead else life.keeper.turn()
    with contextlib.closing(Life(tmp_path, 0, "always", 1)) as life:
        life.command("SET", "later", 1)
        life.settle()
        digests = life.shards.digests(1)
    remove_snapshot(OS_FILES, tmp_path, 2)
    with contextlib.closing(Shards(1)) as again:
        read_back(tmp_path, again)
        assert again.digests(1) == digests
    assert snapshot_numbers(tmp_path) == ([1, 3] if is_ahead else [1])
