"""The objects of the Redis port in /dev/shm."""

import os
from pathlib import Path
from types import SimpleNamespace

from shmcache.protocol.shm.names import permits_name, users_name
from shmcache.server.gateway.permits import remove_permits
from tests.support.instance import instance_folder, running_instance


def path_of(name):
    return Path(f"/dev/shm{name}")


def test_permits_that_got_no_memory_are_removed_without_a_page_fault():
    """In a full /dev/shm that would be SIGBUS."""
    with running_instance(resp="127.0.0.1:0") as instance:
        size = path_of(permits_name(instance.name, 0)).stat().st_size
        path = path_of(permits_name(instance.name, 1))
        with path.open("wb") as file:
            file.truncate(size)
            remove_permits(SimpleNamespace(instance=instance.name, number=1))
            assert not path.exists() and os.fstat(file.fileno()).st_blocks == 0


def test_a_stop_spares_the_objects_of_a_successor():
    with running_instance(resp="127.0.0.1:0", ephemeral=False) as instance:
        paths = [path_of(users_name(instance.name)), path_of(permits_name(instance.name, 0))]
        for path in paths:
            path.unlink()
            path.touch()
        instance.stop()
        assert all(path.exists() for path in paths)


def test_a_start_without_the_port_removes_the_counter_of_a_killed_server():
    with instance_folder() as instance:
        path_of(users_name(instance.name)).touch()
        instance.start().stop()
        assert not list(Path("/dev/shm").glob(f"shmcache.{instance.name}.*"))
