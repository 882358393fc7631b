"""What instances leave in /dev/shm, and how it goes."""

import os

import pytest

from shmcache import _engine
from shmcache.errors import InstanceNotFound
from shmcache.protocol.shm.names import REGION_KINDS, region_name
from shmcache.protocol.shm.regions import create_region, open_region, opened, unlink_region
from shmcache.server.supervisor.regions import list_objects, remove_regions

MB = 1 << 20


def test_memory_of_removed_regions_is_free_at_once() -> None:
    """An idle client still maps them: it is told that they are retired, and holds no memory but the first pages."""
    instance = f"regions-{os.getpid()}"
    names = [region_name(instance, 0, kind) for kind in REGION_KINDS]
    descriptors = [create_region(name, is_new=True) for name in names]
    try:
        data, hints, log = descriptors
        owner = _engine.Owner.create(data, hints, log, memory_bytes=16 * MB, log_bytes=4 * MB)
        reader = _engine.Reader([(data, hints)], bytes(2 * _engine.SLOT_COUNT))
        owner.command("SET", "key", b"v" * (9 * MB))
        assert reader.get(b"key") == b"v" * (9 * MB)
        owner.close()
        assert remove_regions(instance) > 13 * MB
        assert not list_objects(instance)
        assert sum(os.fstat(descriptor).st_blocks * 512 for descriptor in descriptors) < MB // 2
        for key in (b"key", b"missing"):
            with pytest.raises(_engine.Retired):
                reader.get(key)
    finally:
        for descriptor in descriptors:
            os.close(descriptor)
        remove_regions(instance)


def test_errors_of_objects_are_those_of_files() -> None:
    """Whoever opens one need not know by which library."""
    name = region_name(f"regions-{os.getpid()}", 1, "data")
    for missing in (open_region, unlink_region):
        with pytest.raises(FileNotFoundError, match=name):
            missing(name)
    with pytest.raises(InstanceNotFound, match="not here"), opened(name, "not here"):
        pass
    os.close(create_region(name, gid=os.getgid(), group_mode=0o660, is_new=True))
    try:
        with pytest.raises(FileExistsError, match=name):
            create_region(name, is_new=True)
        with opened(name) as fd:
            assert os.fstat(fd).st_mode & 0o777 == 0o660
    finally:
        unlink_region(name)
