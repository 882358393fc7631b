"""An instance whose names in /dev/shm are removed goes on through the supervisor's descriptors."""

import contextlib
from pathlib import Path

from ...errors import ConfigError, InstanceExists, InstanceNotFound, ProtocolError
from ...protocol.shm import names
from ...protocol.shm.directory import DirectorySnapshot
from ...protocol.shm.held import HELD, NAMES_REMOVED
from ...protocol.shm.regions import open_region, owner_of
from ...protocol.wire.supervisor_requests import ask_supervisor

_SMALL = names.directory_name, names.persistence_name, names.replication_name, names.cluster_name


def hold_regions(snapshot: DirectorySnapshot) -> None:
    """Those that exist by now, and that no process of this run replaces."""
    wanted = [name(snapshot.instance) for name in (*_SMALL, names.users_name)]
    for shard in snapshot.shards:
        wanted += [shard.data_name, shard.hints_name, shard.log_name] if shard.generation else []
    for name in set(wanted) - HELD.paths().keys() if HELD.can_add else ():
        with contextlib.suppress(OSError, InstanceNotFound):
            HELD.add(name, open_region(name))


def remedy(pid: int) -> str:
    return f"stop it with `kill {pid}` and start it again; without --data-dir, only SAVE keeps its data"


def refuse_second_start(folder: Path, instance: str) -> None:
    """Two instances with the same socket paths would get each other's requests. Raises InstanceExists."""
    if owner_of(names.directory_name(instance)) is None:
        with contextlib.suppress(InstanceNotFound, ConfigError, ProtocolError):
            if pid := ask_supervisor(folder, instance, "unnamed")["pid"]:
                raise InstanceExists(f"{instance!r} is still running, but {NAMES_REMOVED}: {remedy(pid)}")
