"""A real instance on ext4 loses power.

The image of a mounted loop device lacks what is only in the page cache, as a disk does after a power cut.
"""

import os
import shutil
import signal
import tempfile
from pathlib import Path

import pytest

import shmcache
from tests.support.instance import running_instance, wait_until
from tests.support.owners import start_ticks
from tests.support.signals import suspend
from tests.support.small_disk import ext4_disk, new_ext4_image

_WRITTEN = {f"key{number}": b"value %03d" % number for number in range(50)}


def lost_keys(tmp_path, policy):
    image, copy = new_ext4_image(tmp_path / "image"), tmp_path / "copy"
    with (
        ext4_disk(image) as disk,
        running_instance(data_dir=disk.folder / "data", aof=policy, workers=2) as instance,
    ):
        with shmcache.connect(instance.url) as client:
            for key, value in _WRITTEN.items():
                client.set(key, value)
        (segment,) = disk.folder.glob("data/log/*.aof")
        wait_until(lambda: all(value in segment.read_bytes() for value in _WRITTEN.values()))
        # A running supervisor would replace the keeper, and the next keeper would sync the segment.
        suspend(instance.pid)
        children = instance.child_pids()
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        instance.kill()
        wait_until(lambda: not any(map(start_ticks, children)))
        shutil.copyfile(image, copy)
    with (
        ext4_disk(copy) as disk,
        running_instance(name=instance.name, data_dir=disk.folder / "data", aof=policy) as instance,
        shmcache.connect(instance.url) as client,
    ):
        return [key for key, value in _WRITTEN.items() if client.get(key) != value]


def test_aof_always_loses_nothing(tmp_path):
    assert lost_keys(tmp_path, "always") == []


@pytest.mark.slow
def test_the_cut_loses_writes_that_were_not_synced(tmp_path):
    """The control. It has several attempts, because the kernel may flush at any time."""
    assert any(lost_keys(Path(tempfile.mkdtemp(dir=tmp_path)), "no") for _ in range(5))
