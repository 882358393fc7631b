"""A frame decompresses to its declared size, in bounded memory, or is refused."""

import os
import subprocess
import sys
import tracemalloc

import pytest

from shmcache.limits import BLOCK_COMPRESSED_BYTES_MAX
from shmcache.persistence.blocks import _compressed
from shmcache.protocol.zstd_frames import decompress, zstd

MB = 1 << 20


@pytest.mark.parametrize("size", [1, 2 * MB - 1, 2 * MB, 4 * MB, 5 * MB + 1])
def test_only_one_complete_frame_of_the_size_is_accepted(size):
    data = (os.urandom(1000) * (size // 1000 + 1))[:size]
    frame = zstd.compress(data)
    assert decompress(memoryview(frame), size) == data
    wrong = [(frame, size - 1), (frame, size + 1), (frame[:-1], size), (frame + b"x", size), (b"", size)]
    for arguments in (*wrong, (frame * 2, size)):
        with pytest.raises(zstd.ZstdError):
            decompress(*arguments)


@pytest.mark.parametrize("claimed", [MB, 3 * MB])
def test_a_frame_that_lies_about_its_size_takes_no_more_memory(claimed):
    size = 64 * MB
    frame = zstd.compress(bytes(size), 1).replace(size.to_bytes(4, "little"), claimed.to_bytes(4, "little"))
    assert zstd.get_frame_info(frame).decompressed_size == claimed
    tracemalloc.start()
    try:
        with pytest.raises(zstd.ZstdError):
            decompress(frame, claimed)
        assert tracemalloc.get_traced_memory()[1] < 16 * MB
    finally:
        tracemalloc.stop()


def test_a_large_value_is_in_memory_once():
    size = 3 * BLOCK_COMPRESSED_BYTES_MAX
    frame = _compressed(b"v" * size, -3)
    tracemalloc.start()
    try:
        assert decompress(frame, size).count(b"v") == size
        assert tracemalloc.get_traced_memory()[1] < size + 8 * MB
    finally:
        tracemalloc.stop()


@pytest.mark.slow
def test_a_python_without_zstd_gets_one_line(tmp_path):
    (tmp_path / "_zstd.py").write_text("raise ImportError")
    command = [sys.executable, "-m", "shmcache", "snapshot", "export", tmp_path / "a.zst", "no-such"]
    done = subprocess.run(command, env=os.environ | {"PYTHONPATH": str(tmp_path)}, capture_output=True)
    assert done.stderr.startswith(b"shmcache: this Python was built without zstd")
