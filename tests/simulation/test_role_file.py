"""The file `ancestry` prevents no role change and no start, and its loss costs no data."""

import errno
import fcntl
import itertools

import pytest

from shmcache.persistence import birth
from shmcache.server.supervisor.startup_data import role as stored_role
from tests.simulation import network, survival
from tests.simulation.test_survival import deployed, leads_alone, saved, written


@pytest.mark.parametrize("fault", ["fails", "hangs"])
@pytest.mark.parametrize("command", ["promote", "switchover"])
def test_a_role_changes_on_a_broken_disk_and_is_stored_once_that_recovers(command, fault):
    world = deployed("ba")
    nodes = [*world.nodes.values()]
    for node in nodes:
        node.role_disk = fault
    assert world.succeeds(world.promote("b") if command == "promote" else world.switchover("a", "b"))
    keys = written(world, "b", "a")
    assert world.wait(lambda: all(node.status()["role_error"] for node in nodes))
    for node in nodes:
        node.role_disk = "works"
    assert world.wait(lambda: not any(node.status()["role_error"] for node in nodes))
    world.reboot("a", "b")
    assert [node.status()["role"] for node in world.nodes.values()] == ["replica", "primary"]
    leads_alone(world, "b", keys)


@pytest.mark.parametrize(("names", "damage"), [("a", "missing"), ("b", "corrupt"), ("ab", "corrupt")])
def test_a_corrupt_or_missing_file_stops_no_start_and_loses_no_write(names, damage):
    world = deployed("ba")
    world.isolate("a")
    world.promote("b")
    keys = written(world, "a") | written(world, "b")
    for name in names:
        world.power_off(name)
        path = world.down[name].host.data_dir / "ancestry"
        path.unlink() if damage == "missing" else path.write_bytes(path.read_bytes()[:-9])
        world.down[name].keeps_role = False
    assert not world.settle(), survival.report(world)
    assert keys <= {key for name, node in world.nodes.items() for key in node.keys() | saved(world, name)}
    assert len(world.writers()) == 1


@pytest.mark.parametrize(
    ("before", "after", "role"),
    [(1, 2, "primary"), (1, 1, "replica"), (None, None, "replica")],
    ids=["copied", "moved", "no generations"],
)
def test_a_copy_with_the_originals_inode_number_does_not_get_its_role(before, after, role, monkeypatch):
    def ioctl(fd, request, buffer):
        if generation is None:
            raise OSError(errno.ENOTTY, "not supported")
        return generation.to_bytes(len(buffer), "little")

    monkeypatch.setattr(fcntl, "ioctl", ioctl)
    monkeypatch.setattr(birth, "birth_ns", lambda _: 0)
    generation = before
    world = deployed("ba")
    world.switchover("a", "b")
    written(world, "b", "a")
    world.power_off("a")
    # The same directory starts at another address.
    generation, world.down["x"] = after, world.down.pop("a")
    world.start("x")
    assert world.nodes["x"].status()["role"] == role
    network.current.close()


@pytest.mark.parametrize("system", ["btrfs", "overlayfs"])
def test_the_birth_time_tells_a_copy_where_inodes_do_not(system, monkeypatch):
    """Fresh btrfs volumes repeat their inodes, and overlayfs changes them at each mount."""
    inodes = itertools.repeat(7) if system == "btrfs" else itertools.count(7)
    monkeypatch.setattr(stored_role, "_inode", lambda _: next(inodes))
    world = deployed("ba")
    world.switchover("a", "b")
    written(world, "b", "a")
    if system == "btrfs":
        world.copy("a", "x")
    else:
        world.power_off("a")
        world.down["x"] = world.down.pop("a")
        world.start("x")
    assert world.nodes["x"].status()["role"] == ("primary" if system == "btrfs" else "replica")
