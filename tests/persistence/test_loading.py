"""The work and the memory of a start from disk, by counts."""

import re
import secrets
import tracemalloc
from contextlib import closing
from pathlib import Path

import pytest

from shmcache import _engine
from shmcache.errors import DamagedFile
from shmcache.limits import RESTORE_AHEAD_BYTES
from shmcache.persistence.blocks import BlockWriter
from shmcache.persistence.files import OS_FILES
from shmcache.persistence.recovery import expected_keys, find_restore, load, prepare_folder
from shmcache.persistence.segments import SegmentMeta, SegmentWriter, open_segment, segment_path
from shmcache.persistence.snapshots import Manifest, SnapshotWriter
from shmcache.server.worker.restore import IndexSizer
from tests.engine.regions import walk
from tests.engine.writers import Writers
from tests.support.disk_lives import Shards, slot_table

MB = 1 << 20


@pytest.fixture
def writers():
    with closing(Writers()) as made:
        yield made


def write_aof(folder, count, keys, keys_per_block, value_bytes=100):
    """Returns the shards that it is the log of."""
    shards = Shards(count, memory_bytes=2 * MB)
    tailers = [_engine.LogTailer(regions.log, "test") for regions in shards.regions]
    prepare_folder(folder)
    meta = SegmentMeta(1, 1, False, dict.fromkeys(range(count), 0))
    segment = SegmentWriter.create(OS_FILES, folder, meta, BlockWriter(secrets.token_bytes(16)))
    for number in range(1, keys + 1):
        shards.owners[shards.shard_of(str(number))].command("SET", number, bytes(value_bytes))
        if number % keys_per_block == 0:
            for shard, tailer in enumerate(tailers):
                if frame := tailer.poll_frame(MB, shards.reader, shard):
                    segment.append(shard, frame)
    segment.end()
    return closing(shards)


def write_snapshot(folder, reader, count, frame_bytes=MB):
    prepare_folder(folder)
    snapshot, files = SnapshotWriter(OS_FILES, folder, 1, level=0, cipher=None), []
    for shard in range(count):
        writer = snapshot.shard(shard)
        for records in walk(reader, frame_bytes, shard):
            writer.write(records, 0)
        files.append(writer.finish(0, 0, reader.shard_info(shard)["keys"]))
    snapshot.finish(Manifest(1, "test", 1, 0, 0, tuple(files), 0))


def bytes_read():
    return int(re.search(r"rchar: (\d+)", Path("/proc/self/io").read_text())[1])


def read_amplification(folder, source, count):
    """Load into so many shards. Returns how often each byte was read."""
    restore, before = find_restore(folder), bytes_read()
    with closing(Shards(count)) as target:
        for shard, owner in enumerate(target.owners):
            loaded = load(restore, shard, count, target.slots, owner.apply)
            assert loaded.read_bytes == loaded.total_bytes > 0
        read = bytes_read() - before
        assert target.digests(count) == source.digests(count)
    return read / sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


@pytest.mark.parametrize(("count", "most"), [(16, 2), (8, 2), (15, 3.5)])
def test_workers_skip_the_blocks_of_others(tmp_path, count, most):
    with write_aof(tmp_path, 16, 4000, 1000, value_bytes=900) as source:
        assert read_amplification(tmp_path, source, count) < most


@pytest.mark.slow_after_first
@pytest.mark.parametrize(("count", "most"), [(16, 1.1), (4, 1.1), (15, 2.1)])
def test_workers_skip_the_snapshot_files_of_others(tmp_path, count, most):
    with write_aof(tmp_path / "aof", 16, 4000, 4000) as source:
        write_snapshot(tmp_path / "data", source.reader, 16)
        assert read_amplification(tmp_path / "data", source, count) < most
    restore = find_restore(tmp_path / "data")
    keys = [expected_keys(restore, shard, count, slot_table(count)) for shard in range(count)]
    assert keys == pytest.approx([4000 / count] * count, rel=0.2)


def test_blocks_of_one_write_are_applied_together(tmp_path):
    with write_aof(tmp_path, 1, 5000, 1) as source, closing(Shards(1)) as target:
        loaded = load(find_restore(tmp_path), 0, 1, target.slots, target.owners[0].apply)
        assert target.digests(1) == source.digests(1)
    assert loaded.effective == 5000
    assert loaded.blocks <= 3


@pytest.mark.slow
def test_a_worker_finds_any_corrupt_byte_and_none_names_another_block(tmp_path):
    """A worker that skips a block relies on its header."""
    with write_aof(tmp_path, 3, 9, 1, value_bytes=8), open_segment(segment_path(tmp_path, 1)) as (_, reader):
        block = list(reader)[4]
    path, restore = segment_path(tmp_path, 1), find_restore(tmp_path)
    sound = path.read_bytes()
    for at in range(block.offset, block.end):
        flipped = sound[:at] + bytes([sound[at] ^ 1]) + sound[at + 1 :]
        for data in (flipped, sound[:at]):
            path.write_bytes(data)
            offsets = set()
            for shard in range(3):
                try:
                    load(restore, shard, 3, slot_table(3), len)
                except DamagedFile as damage:
                    offsets.add(damage.offset)
            assert offsets == {block.offset}, at


def test_the_index_grows_in_few_steps_without_a_count(tmp_path, writers):
    with write_aof(tmp_path, 1, 30_000, 1000, value_bytes=8) as source:
        natural = source.owners[0].stats()["buckets"]
        write_snapshot(tmp_path / "data", source.reader, 1, 1 << 10)
    owner, moved = writers().owner, []
    sizer = IndexSizer(owner, 0)

    def apply(records):
        before = owner.stats()["buckets"]
        effective = owner.apply(records)
        moved.append(owner.stats()["buckets"] - before)
        return effective

    load(find_restore(tmp_path / "data"), 0, 1, slot_table(1), apply, None, sizer.note)
    assert sum(moved) < natural / 3
    assert owner.stats()["buckets"] < natural * 1.5


@pytest.mark.slow_after_first
@pytest.mark.parametrize("value_bytes", [100_000, 40 * MB])
def test_reading_ahead_is_bounded(tmp_path, writers, value_bytes):
    source = writers(128 * MB)
    for number in range(80 * MB // value_bytes):
        source.command("SET", number, bytes(value_bytes))
    write_snapshot(tmp_path, source.regions.reader(), 1)
    restore = find_restore(tmp_path)
    tracemalloc.start()
    try:
        load(restore, 0, 1, slot_table(1), writers(128 * MB).owner.apply)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < RESTORE_AHEAD_BYTES + value_bytes + 3 * MB
